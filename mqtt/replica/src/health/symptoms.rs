//! The symptoms of a slow node, and their recent history.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// How bad a symptom is, in percent of the limit at which clients begin to fail.
pub(super) type Level = u32;
pub(super) const LIMIT: Level = 100;

/// The number of samples that are kept, one for each second.
pub(super) const WINDOW: usize = 10;
/// A symptom lasts if it shows in this many of them.
const LASTING: usize = 7;
/// Others still count a node as healthy if it has a symptom in fewer than this many.
const NOTICEABLE: usize = 3;

/// A result of this node's work that can be too slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Symptom {
    /// The time of a write to the Raft log, or of the disk probe, with its sync.
    Sync(Duration),
    /// The time of a write to a journal, or to a copy of one.
    Journal(Duration),
    /// The time between two periodic checks of a worker.
    Worker(Duration),
    /// The time that the CPU probe took.
    Cpu(Duration),
    /// How long committed entries have waited to be applied.
    Lag(Duration),
    /// A majority cannot connect to this node.
    Unreachable,
    /// The time of a change of the replicated state, such as a claim, or of the Raft probe.
    Proposal(Duration),
    NoLease,
}

impl Symptom {
    pub(super) fn level(self) -> Level {
        let (time, limit_ms) = match self {
            Self::Sync(time) | Self::Cpu(time) => (time, 500),
            Self::Lag(time) => (time, 1_000),
            Self::Worker(time) => (time, 2_000),
            Self::Journal(time) | Self::Proposal(time) => (time, 3_000),
            Self::Unreachable | Self::NoLease => return LIMIT * 3,
        };
        Level::try_from(time.as_millis() * u128::from(LIMIT) / limit_ms).unwrap_or(Level::MAX)
    }

    /// Whether it calls for probes. A journal write also takes long if it has many messages, so the
    /// disk probe tells whether the disk is the cause.
    pub(super) fn is_suspicious(self) -> bool {
        let judged = if let Self::Journal(time) = self { Self::Sync(time) } else { self };
        judged.level() >= LIMIT
    }

    /// Whether a slow leader or a slow majority causes it too.
    pub(super) fn is_shared(self) -> bool {
        matches!(self, Self::Proposal(_) | Self::NoLease)
    }
}

impl fmt::Display for Symptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, time) = match self {
            Self::Sync(time) => ("a sync of its disk takes", time),
            Self::Journal(time) => ("a write to a session journal takes", time),
            Self::Worker(time) => ("it is short of CPU: a worker is busy for", time),
            Self::Cpu(time) => ("it is short of CPU: its probe takes", time),
            Self::Lag(time) => ("it applies the Raft log late by", time),
            Self::Proposal(time) => ("a change of the cluster's state takes", time),
            Self::Unreachable => return f.write_str("a majority cannot reach its cluster port"),
            Self::NoLease => return f.write_str("it gets no lease from a leader"),
        };
        write!(f, "{what} {:.1} s", time.as_secs_f64())
    }
}

/// The worst symptom of each of the latest samples, oldest first.
#[derive(Debug, Default)]
pub(super) struct Recent(VecDeque<Option<Symptom>>);

impl Recent {
    pub(super) fn push(&mut self, symptoms: impl Iterator<Item = Symptom>) {
        if self.0.len() == WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(symptoms.max_by_key(|it| it.level()));
    }

    /// Whether the latest sample is beyond its limit.
    pub(super) fn is_slow(&self) -> bool {
        self.0.back().copied().flatten().is_some_and(|it| it.level() >= LIMIT)
    }

    /// Whether any sample is.
    pub(super) fn was_slow(&self) -> bool {
        self.worst(1).is_some_and(|it| it.level() >= LIMIT)
    }

    /// The symptom that has been beyond its limit most of the time, if there is one.
    pub(super) fn lasting(&self) -> Option<Symptom> {
        self.worst(LASTING).filter(|it| it.level() >= LIMIT)
    }

    /// The level by which others judge this node.
    pub(super) fn noticeable(&self) -> Level {
        self.worst(NOTICEABLE).map_or(0, Symptom::level)
    }

    fn worst(&self, rank: usize) -> Option<Symptom> {
        let mut all = Vec::from_iter(self.0.iter().flatten().copied());
        all.sort_by_key(|it| std::cmp::Reverse(it.level()));
        all.get(rank - 1).copied()
    }
}
