//! Derives the plan of a run from a seed: its faults, their timing and targets, and the workloads.
//!
//! A plan is data (`plan.json`) that can be printed, stored and run again. A replay repeats the
//! plan, but not the interleaving of threads and packets.

mod draw;
mod link;
mod menu;
#[cfg(test)]
mod tests;

use std::fmt;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::promise::{Promise, Violation};
use draw::{Menu, draw, during_resize, last_of};
pub use link::{LINKED_FILTER, LinkKind};
pub use menu::{BANDWIDTH, Departure, DiskFault, Fault, LinkFault, Lost, Shape, Target};

/// `--long` runs the seeds from 1 to this number. Together they cover every group of faults except
/// N7 and N18.
pub const LONG_SEEDS: u64 = 10;
/// Version of `plan.json`.
pub const VERSION: u32 = 1;
/// The link bandwidth fault that all plans use, which models a slow cellular connection.
const SLOW_LINE: Fault = Fault::Bandwidth { bytes_per_s: 20_000 };
/// The time that a long plan reserves for its growth, and again for its shrinkage.
const RESIZE_MS: u64 = 8_000;

/// A fault with its start time, relative to the start of the fault phase, and its duration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub at_ms: u64,
    pub for_ms: u64,
    pub fault: Fault,
}

/// A pattern of client activity that runs during the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    Seq,
    Retained,
    Shared,
    Link,
    Routes,
    Config,
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.prefix().trim_end_matches('-'))
    }
}

impl Workload {
    /// The prefix of the names of this workload's clients in the history.
    #[must_use]
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Seq => "seq-",
            Self::Retained => "retained-",
            Self::Shared => "shared-",
            Self::Link => "link-",
            Self::Routes => "routes-",
            Self::Config => "config-",
        }
    }

    /// Minimum number of successful operations for the workload to count as exercised.
    #[must_use]
    pub fn least(self) -> usize {
        match self {
            Self::Seq => 100,
            Self::Link => 50,
            _ => 20,
        }
    }
}

/// An exemption: matching violations are reported with `reason`, but do not fail the run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exemption {
    pub promise: Promise,
    /// A substring that the violation's text must contain.
    pub contains: String,
    pub reason: String,
}

impl Exemption {
    pub(crate) fn covers(&self, violation: &Violation) -> bool {
        violation.promise == self.promise && violation.text.contains(&self.contains)
    }
}

/// The complete description of a chaos run: its clusters, workloads and faults, and the known
/// violations that do not fail it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub version: u32,
    pub seed: u64,
    /// Whether this is a `short` or a `long` plan.
    pub mode: Mode,
    /// Number of nodes in cluster `a`.
    pub nodes: usize,
    /// Number of nodes in cluster `b`, which is linked to `a` in both directions. 0 means no link.
    pub remote_nodes: usize,
    #[serde(default)]
    pub link: LinkKind,
    /// The nodes' durability setting: `memory`, `local` or `local+fsync`.
    pub durability: String,
    /// Limit of queued messages per session. Memory and the on-disk store can each hold this many.
    #[serde(default = "queue")]
    pub queue: u32,
    /// Sets `session.copies = 1`: the homes of an unreachable node are adopted without their
    /// queues, and messages for it are spooled.
    #[serde(default)]
    pub without_copies: bool,
    /// Sets `session.home_size = 1` and `session.balance_delay = 1s`, so that the few persistent
    /// clients fill several homes per node, and the balancer moves them during the run.
    #[serde(default)]
    pub small_homes: bool,
    pub workloads: Vec<Workload>,
    /// Prefix of all topics. Empty unless the clusters are external (`--target`).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub below: String,
    /// Whether subscribers switch nodes during the fault phase.
    pub moves: bool,
    /// Duration of the load before the first fault.
    pub warm_ms: u64,
    pub faults_ms: u64,
    /// Duration of the load after the faults have ended.
    pub after_ms: u64,
    pub steps: Vec<Step>,
    pub ok_per_phase_min: u64,
    pub lease_ms: u64,
    /// How many times slower this machine is than the reference machine, measured when the run
    /// begins. It scales the time limits for recovery (P12) and acknowledgements (P13).
    #[serde(default = "one")]
    pub slowness: f64,
    #[serde(default)]
    pub not_claimed: Vec<Exemption>,
    /// Faults that were skipped because this machine cannot inject them, each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// A bug that is deliberately enabled in the nodes, and that this run's checks must detect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted: Option<Planted>,
}

/// A planted bug: a fail point that is enabled when the nodes start (see `mutants`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Planted {
    pub point: String,
    pub actions: String,
    /// The index of the only node of cluster `a` that has the bug, or `None` for all nodes.
    pub on: Option<usize>,
}

fn one() -> f64 {
    1.0
}

/// The default limit of messages per session queue, large enough for all messages of a chaos run.
fn queue() -> u32 {
    100_000
}

/// The length of a plan, which also determines the kinds of faults that it uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    Short,
    Long,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            version: VERSION,
            seed: 0,
            mode: Mode::Short,
            nodes: 3,
            remote_nodes: 1,
            link: LinkKind::Cluster,
            durability: "local".into(),
            queue: queue(),
            without_copies: false,
            small_homes: false,
            workloads: vec![
                Workload::Seq,
                Workload::Retained,
                Workload::Shared,
                Workload::Link,
                Workload::Routes,
                Workload::Config,
            ],
            below: String::new(),
            moves: true,
            warm_ms: 4_000,
            faults_ms: 20_000,
            after_ms: 6_000,
            steps: Vec::new(),
            ok_per_phase_min: 30,
            lease_ms: 3_000,
            slowness: 1.0,
            not_claimed: not_claimed(),
            left_out: Vec::new(),
            planted: None,
        }
    }
}

impl Plan {
    /// A plan whose only fault is a bandwidth limit on the links, for `for_ms`.
    #[must_use]
    pub fn slow_line(for_ms: u64) -> Self {
        let mut plan = Self {
            workloads: vec![Workload::Link],
            faults_ms: for_ms,
            steps: vec![Step { at_ms: 0, for_ms, fault: SLOW_LINE }],
            ..Self::default()
        };
        plan.adjust_exemptions();
        plan
    }

    /// Name of the output folder for a run of this plan.
    #[must_use]
    pub fn folder(&self) -> String {
        let name = match self.steps[..] {
            [Step { fault: Fault::Bandwidth { .. }, .. }] => "slow-line".to_owned(),
            _ => self.seed.to_string(),
        };
        match self.link {
            LinkKind::Cluster => name,
            LinkKind::Mqtt => format!("{name}-mqtt"),
            LinkKind::Site => format!("{name}-site"),
        }
    }

    /// Whether any step limits the bandwidth of the links.
    #[must_use]
    pub fn limits_bandwidth(&self) -> bool {
        self.steps.iter().any(|step| matches!(step.fault, Fault::Bandwidth { .. }))
    }

    /// Turns the plan's slow-connection and half-open-connection faults into packet loss (N7). If
    /// it has neither, turns its first fault into packet loss. For runs with `--netns`.
    #[must_use]
    pub fn with_packet_loss(mut self) -> Self {
        let percent = 1 + u8::try_from(self.seed % 30).unwrap_or(0);
        let mut found = false;
        for step in &mut self.steps {
            if let Fault::Slow { target, .. } | Fault::HalfOpen { target } = step.fault {
                step.fault = Fault::Loss { target, percent };
                found = true;
            }
        }
        if let Some(first) = self.steps.first_mut().filter(|_| !found) {
            first.fault = Fault::Loss { target: Target::Leader, percent };
        }
        self
    }

    /// Removes the clock faults, and lists them in `left_out` with the reason `why`.
    pub(super) fn skip_clock_faults(&mut self, why: &str) {
        let clocks = |step: &Step| matches!(step.fault, Fault::Clock { .. });
        let left_out = self.steps.extract_if(.., |step| clocks(step));
        self.left_out.extend(left_out.map(|step| format!("{}: {why}", step.fault)));
    }

    /// Adapts the plan to a binary that has one home per node, and lists the faults that need more
    /// in `left_out`.
    pub(super) fn skip_balancing(&mut self) {
        self.small_homes = false;
        let left_out = self.steps.extract_if(.., |step| step.fault.resizes());
        let why = "the binary does not balance homes";
        self.left_out.extend(left_out.map(|step| format!("{}: {why}", step.fault)));
    }

    /// Whether the plan runs against external clusters (`--target`).
    #[must_use]
    pub fn is_external(&self) -> bool {
        !self.below.is_empty()
    }

    /// The label of this kind of run in the summary table.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self.mode {
            _ if self.is_external() => "target",
            Mode::Short => "short",
            Mode::Long => "long",
        }
    }

    /// Whether nodes run with a wall clock that the suite sets (N10).
    #[must_use]
    pub fn sets_clocks(&self) -> bool {
        self.steps.iter().any(|step| matches!(step.fault, Fault::Clock { .. }))
    }

    /// Tolerates QoS 1 duplicates caused by a home's move if homes can move, and no QoS 2
    /// duplicates if sessions are replicated.
    pub(crate) fn adjust_exemptions(&mut self) {
        if !self.without_copies {
            // Stop tolerating QoS 2 duplicates, because replicated sessions must never cause one.
            self.not_claimed.retain(|excuse| excuse.promise != Promise::P2);
        }
        if !self.without_copies || self.small_homes {
            self.not_claimed.push(Exemption {
                promise: Promise::P1,
                contains: "unanswered while a home moved".into(),
                reason: "the next server of a home is sent again what the last one left unanswered"
                    .into(),
            });
        }
    }

    /// Generates a plan deterministically from `seed`.
    #[must_use]
    pub fn of_seed(seed: u64, mode: Mode) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut plan = Self { seed, mode, small_homes: true, ..Self::default() };
        if mode == Mode::Long {
            plan.faults_ms = 60_000;
            plan.after_ms = 15_000;
            plan.remote_nodes = 3;
            plan.durability =
                (*["local", "local", "local+fsync"].choose(&mut random).unwrap_or(&"local")).into();
        }
        plan.without_copies = mode == Mode::Long && seed.is_multiple_of(5);
        plan.adjust_exemptions();
        // A session can lose messages if it leaves a node that then dies (a known gap,
        // docs/guarantees.md). A short plan therefore either moves sessions or kills processes.
        let menu = match mode {
            Mode::Long => Menu::Whole,
            Mode::Short if seed.is_multiple_of(2) => Menu::Processes,
            Mode::Short => Menu::Network,
        };
        plan.moves = menu != Menu::Processes;
        let mut at_ms = 0;
        while at_ms + 3_000 < plan.faults_ms {
            let for_ms = random.random_range(1_500..4_500_u64).min(plan.faults_ms - at_ms - 500);
            let fault = draw(&mut random, menu);
            plan.steps.push(Step { at_ms, for_ms, fault });
            // A third of the faults overlap the previous one.
            at_ms += if random.random_ratio(1, 3) { for_ms / 2 } else { for_ms + 1_500 };
        }
        if mode == Mode::Long {
            plan.steps.push(Step { at_ms: plan.faults_ms, for_ms: 4_000, fault: last_of(seed) });
            plan.faults_ms += 5_000;
            // Add a bandwidth limit that overlaps the random faults. Append it last, so that it
            // does not change their step numbers.
            plan.steps.push(Step { at_ms: 25_000, for_ms: 10_000, fault: SLOW_LINE });
            plan.add_resizing();
        }
        plan
    }

    /// Appends a growth and a shrinkage, most of them overlapped by another fault.
    fn add_resizing(&mut self) {
        let how = match self.seed % 3 {
            _ if self.without_copies => Departure::Leaves,
            0 => Departure::Leaves,
            1 => Departure::Killed,
            _ => Departure::Removed,
        };
        // Aim at the first moves, which follow the join and the balancer's delay, and at the start
        // of the shrinkage.
        let growth = (Fault::Grow, during_resize(self.seed), 1_500 + self.seed % 4 * 300);
        let shrinkage =
            (Fault::Shrink { how }, during_resize(self.seed % 7 + 3), self.seed % 4 * 50);
        for (fault, overlapping, after_ms) in [growth, shrinkage] {
            let at_ms = self.faults_ms;
            self.steps.push(Step { at_ms, for_ms: RESIZE_MS, fault });
            let later = |fault| Step { at_ms: at_ms + after_ms, for_ms: 3_000, fault };
            self.steps.extend(overlapping.map(later));
            self.faults_ms += RESIZE_MS;
        }
    }
}

/// The known violations of guarantees that by default do not fail a run, each with its reason
/// (docs/guarantees.md).
fn not_claimed() -> Vec<Exemption> {
    let taken_over = "the late batch of an owner that was out of reach may repeat what the new one \
                      has delivered";
    let restarted = "the receiver of a peer queue keeps its place in memory only: what was under \
                     way when a node died may come twice";
    let excuse = |promise, contains: &str, reason: &str| Exemption {
        promise,
        contains: contains.to_owned(),
        reason: reason.to_owned(),
    };
    let mut all = Vec::new();
    for promise in [Promise::P1, Promise::P2, Promise::P7, Promise::P8] {
        all.push(excuse(promise, "after a take-over from an owner out of reach", taken_over));
        all.push(excuse(promise, "across the restart of a node", restarted));
    }
    let repeated = "a QoS 2 publish that was refused after it was routed is known to a session's worker \
                    only: not to the next one when the session moves";
    all.push(excuse(
        Promise::P2,
        "repeated by its publisher to a session that had come back",
        repeated,
    ));
    let overtaken = "what the remote's node had taken over a link when it died or stood still comes \
                     after what the link then gave to another node";
    all.push(excuse(Promise::P7, "after the death or pause of a node", overtaken));
    all
}
