//! Derives the plan of a run from a seed: its clusters and their settings, its workloads, and its
//! faults.
//!
//! A plan is data (`plan.json`) that can be printed, stored and run again. A replay repeats the
//! plan, but not the interleaving of threads and packets.

mod draw;
mod features;
mod link;
mod menu;
mod presets;
mod room;
mod shrink;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use features::{
    CAP_BYTES_PER_S, Feature, SMALL_BUFFER_BYTES, SMALL_DISK_BYTES, SMALL_MEMORY_BYTES,
};
pub(super) use link::Class;
pub use link::{DEVICE_FILTER, LINKED_FILTER, LinkKind, MOVER, ONE_WAY_FILTER};
pub(super) use menu::label;
pub use menu::{
    BANDWIDTH, Departure, DiskFault, Fault, LinkFault, Lost, RemoteFault, Shape, Target,
};
pub use room::{Holder, Room};

/// `--long` runs the seeds from 1 to this number.
pub const LONG_SEEDS: u64 = 10;
/// Version of `plan.json`.
pub const VERSION: u32 = 1;
/// The link bandwidth fault that all plans use, which models a slow cellular connection.
const SLOW_LINE: Fault = Fault::Bandwidth { bytes_per_s: 20_000 };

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
    /// Devices with a retained will, a retained status and retained values.
    Devices,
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
            Self::Devices => "devices-",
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

/// The complete description of a chaos run: its clusters, workloads and faults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub version: u32,
    /// The name of the run and of its folder. If it is empty, the seed is used.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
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
    /// `mqtt.shared_subscription_strategy`, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<String>,
    #[serde(default)]
    pub features: BTreeSet<Feature>,
    pub workloads: Vec<Workload>,
    /// Number of fast publishers, each with one online and one offline subscriber.
    #[serde(default)]
    pub streams: usize,
    /// Backlogs that outgrow the nodes' room before the first fault. They bring their own small disks and
    /// memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<Room>,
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
    /// Set when the run begins if the nodes are not a testing build. Their Raft state and route
    /// tables (P5, P9, P10) cannot be checked then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub release_build: bool,
    /// What was skipped because this machine or binary cannot do it, each with the reason.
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

/// The length of a plan.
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
            name: String::new(),
            strategy: None,
            features: BTreeSet::new(),
            streams: 0,
            room: None,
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
            release_build: false,
            left_out: Vec::new(),
            planted: None,
        }
    }
}

impl Plan {
    /// Name of the output folder for a run of this plan.
    #[must_use]
    pub fn folder(&self) -> String {
        if self.name.is_empty() { self.seed.to_string() } else { self.name.clone() }
    }

    /// All faults, including those that happen inside another.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.steps.iter().flat_map(|step| std::iter::once(&step.fault).chain(step.fault.inner()))
    }

    #[must_use]
    pub fn injects(&self, fault: &Fault) -> bool {
        self.faults().any(|planned| planned == fault)
    }

    /// Extends the fault phase by one fault.
    fn append(&mut self, for_ms: u64, fault: Fault) {
        self.steps.push(Step { at_ms: self.faults_ms, for_ms, fault });
        self.faults_ms += for_ms;
    }

    fn retain_faults(&mut self, keep: impl Fn(&Fault) -> bool) {
        self.steps.retain(|step| keep(&step.fault));
        self.steps.iter_mut().for_each(|step| step.fault.retain_inner(&keep));
    }

    /// Whether any step limits the bandwidth of the links.
    #[must_use]
    pub fn limits_bandwidth(&self) -> bool {
        self.faults().any(|it| matches!(it, Fault::Bandwidth { .. } | Fault::ClassBacklog { .. }))
    }

    /// Turns the plan's slow-connection and half-open-connection faults into packet loss (N7). If
    /// it has neither, begins with packet loss. For runs with `--netns`.
    #[must_use]
    pub fn with_packet_loss(mut self) -> Self {
        let percent = 1 + u8::try_from(self.seed % 30).unwrap_or(0);
        // See `Plan::allows`.
        self.features.remove(&Feature::NewIds);
        let mut found = false;
        for step in &mut self.steps {
            if let Fault::Slow { target, .. } | Fault::HalfOpen { target } = step.fault {
                step.fault = Fault::Loss { target, percent };
                found = true;
            }
        }
        if !found {
            let fault = Fault::Loss { target: Target::Leader, percent };
            self.steps.push(Step { at_ms: 0, for_ms: 4_000, fault });
        }
        self
    }

    /// Removes the faults that `skipped` selects, and lists them in `left_out` with the reason.
    pub(super) fn skip_faults(&mut self, why: &str, skipped: impl Fn(&Fault) -> bool) {
        let left_out = self.faults().filter(|it| skipped(it)).map(|it| format!("{it}: {why}"));
        self.left_out.extend(left_out.collect::<Vec<_>>());
        self.retain_faults(|fault| !skipped(fault));
    }

    /// Turns `feature` off, and lists it in `left_out` with the reason.
    pub(super) fn skip_feature(&mut self, why: &str, feature: Feature) {
        self.features.remove(&feature);
        self.left_out.push(format!("{}: {why}", label(&feature)));
        self.normalize();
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
        self.steps.iter().any(|step| step.fault.sets_clock())
    }
}
