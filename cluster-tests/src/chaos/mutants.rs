//! Bugs that are planted into the node on purpose, each with the plan that must find it and the
//! promises of which one must be told as broken (docs/dev/chaos.md). A checker that never caught anything
//! proves nothing.
//!
//! The code of a mutant stands behind the feature `mutants` and acts only when its fail point
//! `mutant::NAME` is on. The same plan without it must pass: only then the checker has seen the bug
//! and not the weather.

use super::check::Promise;
use super::plan::{DiskFault, Fault, LinkFault, Plan, Planted, Step, Target, Workload};

/// Seeds within which a mutant must be caught.
pub const SEEDS_MAX: u64 = 20;

/// A planted bug.
pub struct Mutant {
    pub name: &'static str,
    /// What is wrong in it.
    pub bug: &'static str,
    /// On one node of cluster `a` only, or on all.
    on: Option<usize>,
    /// In the grammar of the crate `fail`.
    actions: &'static str,
    pub(super) found_by: FoundBy,
}

/// What must notice the bug.
pub(super) enum FoundBy {
    /// One of these promises is told as broken in a plan of this shape.
    Plan(&'static [Promise], fn(&mut Plan)),
    /// The fixed scenario fails.
    Scenario(&'static str),
}

impl Mutant {
    /// The bug as nodes take it.
    pub(super) fn planted(&self) -> Planted {
        Planted {
            point: format!("mutant::{}", self.name),
            actions: self.actions.to_owned(),
            on: self.on,
        }
    }

    /// The plan of a seed in this shape, with the bug or without.
    pub(super) fn plan(&self, shape: fn(&mut Plan), seed: u64, planted: bool) -> Plan {
        let mut plan = Plan {
            seed,
            remote_nodes: 0,
            workloads: vec![Workload::Seq],
            moves: false,
            warm_ms: 1_500,
            faults_ms: 4_000,
            after_ms: 1_500,
            ok_per_phase_min: 10,
            ..Plan::default()
        };
        shape(&mut plan);
        plan.claim_for_copies();
        // Another moment for each seed: it is the interleaving that differs.
        plan.steps.iter_mut().for_each(|step| step.at_ms += seed * 137 % 700);
        plan.planted = planted.then(|| self.planted());
        plan
    }
}

/// One step, soon after the beginning.
fn fault(plan: &mut Plan, for_ms: u64, fault: Fault) {
    plan.steps.push(Step { at_ms: 300, for_ms, fault });
}

/// All mutants.
pub static MUTANTS: [Mutant; 19] = [
    Mutant {
        name: "ack-before-write",
        bug: "a publish is acknowledged before the session journal is written",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P1], |plan| {
            plan.faults_ms = 9_000;
            fault(plan, 800, Fault::KillAll);
            plan.steps.push(Step { at_ms: 4_500, for_ms: 800, fault: Fault::KillAll });
        }),
    },
    Mutant {
        name: "vote-not-stored",
        bug: "a node answers for its vote before that is on disk",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P9], |plan| fault(plan, 500, Fault::KillAll)),
    },
    Mutant {
        name: "stale-reads",
        bug: "a follower answers linearizable reads by itself",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P6], |plan| {
            // A node that is cut off says itself that it is; one that lags does not know.
            plan.workloads.push(Workload::Config);
            plan.faults_ms = 9_000;
            for (at_ms, follower) in [(0, 0), (4_500, 1)] {
                let fault = Fault::Lag { target: Target::Follower(follower) };
                plan.steps.push(Step { at_ms, for_ms: 4_000, fault });
            }
        }),
    },
    Mutant {
        name: "qos2-forgotten",
        bug: "a session that is resumed has forgotten its QoS 2 packet ids",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P2], |plan| {
            fault(plan, 3_000, Fault::Unanswered { target: Target::Follower(0) })
        }),
    },
    Mutant {
        name: "resync-keeps-routes",
        bug: "what a node does not want any more stays when it announces all its routes anew",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P5], |plan| {
            plan.workloads.push(Workload::Routes);
            fault(plan, 500, Fault::Kill { target: Target::Follower(0), torn: false });
        }),
    },
    Mutant {
        name: "link-resends",
        bug: "a link begins each connection with messages that were acknowledged",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P7], |plan| {
            plan.workloads = vec![Workload::Link];
            (plan.remote_nodes, plan.warm_ms, plan.faults_ms) = (2, 8_000, 3_000);
            fault(plan, 1_500, Fault::Link { what: LinkFault::Reset });
        }),
    },
    Mutant {
        name: "reconnect-given-up",
        bug: "a link that has lost its connection does not come back",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P12], |plan| {
            plan.workloads = vec![Workload::Link];
            plan.remote_nodes = 1;
            fault(plan, 1_500, Fault::Link { what: LinkFault::Reset });
        }),
    },
    Mutant {
        name: "forwarded-again",
        bug: "a message that came over a link goes on over the next one",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P8], |plan| {
            plan.workloads = vec![Workload::Link];
            plan.remote_nodes = 1;
        }),
    },
    Mutant {
        name: "expiry-by-wall-clock",
        bug: "sessions end by a wall clock that somebody has set",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario("R17"),
    },
    Mutant {
        name: "init-anew",
        bug: "`--init` makes a new cluster in a data directory that has one",
        on: Some(0),
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P10], |plan| fault(plan, 500, Fault::KillAll)),
    },
    Mutant {
        name: "retained-clear-skipped",
        bug: "one node does not remove retained messages",
        on: Some(1),
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P4], |plan| plan.workloads = vec![Workload::Retained]),
    },
    Mutant {
        name: "full-disk-ignored",
        bug: "what found no room on the disk is acknowledged all the same",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P11], |plan| {
            plan.without_copies = true;
            let (target, what) = (Target::Follower(0), DiskFault::Full);
            fault(plan, 3_000, Fault::Disk { target, what });
        }),
    },
    Mutant {
        name: "refused-without-need",
        bug: "one publish in twenty is refused for a quota that is not used up",
        on: None,
        actions: "5%return",
        found_by: FoundBy::Plan(&[Promise::P13], |plan| plan.faults_ms = 6_000),
    },
    Mutant {
        name: "reordered",
        bug: "messages that come from another node in one piece are taken last first",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P3], |plan| {
            // What was not sent while the connection was down comes in one piece.
            fault(plan, 2_500, Fault::Reset { target: Target::Follower(0) })
        }),
    },
    Mutant {
        name: "descriptors-leak",
        bug: "each connection that ends leaves a file descriptor open",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::Health], |plan| {
            fault(plan, 3_000, Fault::Storm { clients: 500 })
        }),
    },
    Mutant {
        name: "ack-before-copies",
        bug: "a publish is acknowledged before the mirrors have it",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario("H1"),
    },
    Mutant {
        name: "old-server-answers",
        bug: "a deposed server acknowledges what was waiting for its mirrors",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario("H1"),
    },
    Mutant {
        name: "purged-early",
        bug: "old records go before those that replace them are confirmed",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario("H2"),
    },
    Mutant {
        name: "lost-tail-counts",
        bug: "a copy that was opened again counts as complete",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario("H3"),
    },
];
