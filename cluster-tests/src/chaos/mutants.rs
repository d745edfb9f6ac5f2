//! Mutants: bugs planted in the node on purpose, to prove that the checkers detect them. Each comes
//! with the plan that must expose it, and the guarantees of which at least one must be reported as
//! violated (docs/dev/chaos.md).
//!
//! A mutant's code is compiled only with the feature `mutants`, and runs only while its fail point
//! `mutant::NAME` is on. The same plan must pass without the mutant, which shows that the violation
//! comes from the bug and not from the faults.

use super::check::Promise;
use super::plan::{DiskFault, Fault, LinkFault, Plan, Planted, Shape, Step, Target, Workload};

/// Maximum number of seeds tried before a mutant counts as undetected.
pub const SEEDS_MAX: u64 = 20;

/// A planted bug.
pub struct Mutant {
    pub name: &'static str,
    /// A description of the bug.
    pub bug: &'static str,
    /// The index of the only node of cluster `a` on which the planted bug is enabled, or `None` to
    /// enable it on all nodes.
    on: Option<usize>,
    /// The fail point's actions, in the syntax of the `fail` crate.
    actions: &'static str,
    pub(super) found_by: FoundBy,
}

/// The test that must detect a mutant.
pub(super) enum FoundBy {
    /// A chaos run whose fault schedule is set up by the function must violate one of these
    /// guarantees.
    Plan(&'static [Promise], fn(&mut Plan)),
    /// The scenario `name` must fail with an error that contains `symptom`. Any other failure, such
    /// as a timeout on a busy machine, does not count.
    Scenario { name: &'static str, symptom: &'static str },
}

impl Mutant {
    /// The fail point setting that enables this bug in the nodes.
    pub(super) fn planted(&self) -> Planted {
        Planted {
            point: format!("mutant::{}", self.name),
            actions: self.actions.to_owned(),
            on: self.on,
        }
    }

    /// Builds the plan for `seed`, adjusted by `shape`. The bug is enabled if `planted` is set.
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
        // Shift the faults by a seed-dependent offset, to vary the interleaving.
        plan.steps.iter_mut().for_each(|step| step.at_ms += seed * 137 % 700);
        plan.planted = planted.then(|| self.planted());
        plan
    }
}

/// Adds a step that injects `fault` 300 ms into the fault phase.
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
        bug: "a node confirms its vote before the vote is on disk",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P9], |plan| {
            // Let failed elections raise the terms first. Otherwise the first election after the
            // restart reaches the old term again, and no sample shows a lower one.
            plan.faults_ms = 13_000;
            fault(plan, 11_000, Fault::Partition { shape: Shape::All });
            plan.steps.push(Step { at_ms: 10_000, for_ms: 2_000, fault: Fault::KillAll });
        }),
    },
    Mutant {
        name: "stale-reads",
        bug: "a follower answers linearizable reads from its local state",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P6], |plan| {
            // Make the followers lag instead of partitioning them, because a partitioned follower
            // would notice that its state is stale.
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
        bug: "a resumed session has lost its QoS 2 packet IDs",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P2], |plan| {
            fault(plan, 3_000, Fault::Unanswered { target: Target::Follower(0) })
        }),
    },
    Mutant {
        name: "resync-keeps-routes",
        bug: "a node's full route resync keeps its obsolete routes",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P5], |plan| {
            plan.workloads.push(Workload::Routes);
            fault(plan, 500, Fault::Kill { target: Target::Follower(0), torn: false });
        }),
    },
    Mutant {
        name: "link-resends",
        bug: "a link resends acknowledged messages on each new connection",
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
        bug: "a link does not reconnect after it loses its connection",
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
        bug: "a message received over a link is forwarded over the next link",
        on: None,
        // Without a count, the messages circle until the recorder is full.
        actions: "1000*return",
        found_by: FoundBy::Plan(&[Promise::P8], |plan| {
            plan.workloads = vec![Workload::Link];
            plan.remote_nodes = 1;
        }),
    },
    Mutant {
        name: "expiry-by-wall-clock",
        bug: "sessions expire early after the wall clock is changed",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario { name: "R17", symptom: "session expired" },
    },
    Mutant {
        name: "init-anew",
        bug: "`--init` creates a new cluster in a data directory that already has one",
        on: Some(0),
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P10], |plan| {
            // Use a single node. One that has peers exits as soon as they reach it, which is before
            // its second cluster ID can be sampled.
            plan.nodes = 1;
            fault(plan, 500, Fault::KillAll);
        }),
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
        bug: "a message is acknowledged although the disk is full",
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
        bug: "one publish in twenty is refused although its quota is not exceeded",
        on: None,
        actions: "5%return",
        found_by: FoundBy::Plan(&[Promise::P13], |plan| plan.faults_ms = 6_000),
    },
    Mutant {
        name: "reordered",
        bug: "the messages of a frame from another node are delivered in reverse order",
        on: None,
        actions: "return",
        found_by: FoundBy::Plan(&[Promise::P3], |plan| {
            // Reset a follower's connections, so that messages queue up and several are then sent
            // in one frame.
            fault(plan, 2_500, Fault::Reset { target: Target::Follower(0) })
        }),
    },
    Mutant {
        name: "descriptors-leak",
        bug: "each closed connection leaks a file descriptor",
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
        found_by: FoundBy::Scenario { name: "H1", symptom: "message is lost" },
    },
    Mutant {
        name: "old-server-answers",
        bug: "a deposed primary acknowledges messages that its mirrors have not confirmed",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario { name: "H1", symptom: "message is lost" },
    },
    Mutant {
        name: "purged-early",
        bug: "old journal records are purged before their replacements are confirmed",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario { name: "H2", symptom: "records were purged" },
    },
    Mutant {
        name: "lost-tail-counts",
        bug: "a reopened journal copy counts as complete",
        on: None,
        actions: "return",
        found_by: FoundBy::Scenario { name: "H3", symptom: "message is lost" },
    },
];
