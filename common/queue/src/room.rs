//! Decides which backlogs give way when a node's room ends (decision 94).
//!
//! A backlog is a session's queue, a link's buffer or a spool. It may always reach its *base size*, subject
//! to the disk's reserve. What it holds beyond that is its *surplus*, and all surpluses share the node's
//! *room* on disk and in memory. The owners of backlogs report them to one [`Ledger`], and carry out the
//! verdicts on their own.

mod clean;
mod copies;

use std::collections::BTreeMap;
use std::sync::Arc;

use clean::Measured;
pub use copies::{Copies, JournalUse, MirrorLimit};

/// The surplus in memory may take one part in this many of the node's limit.
const MEMORY_SHARE: u64 = 4;
/// The percentages of the memory threshold at which the surplus stops growing, and at which it shrinks.
/// Without the gap, freed memory that stays resident would cause one cut after another.
const MEMORY_PERCENT: (u64, u64) = (85, 92);
/// The largest backlogs stop growing this far before the end of the room, or a 64th of it before.
const MARGIN_BYTES_MAX: u64 = 4 << 20;
/// A backlog that yields whole is ended below its base size only if it takes this much memory.
pub const ENDS_FROM_BYTES: u64 = 256 << 10;

/// One value for the disk, and one for memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PerTier<T> {
    pub disk: T,
    pub memory: T,
}

/// The bytes that a backlog takes of the disk or of memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Taken {
    pub bytes: u64,
    /// The part of `bytes` beyond the base size.
    pub surplus: u64,
}

/// How a backlog gives up its surplus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Yields {
    Oldest,
    /// It ends, because its client would not notice a gap.
    Whole,
    /// It only stops growing, because its policy keeps the messages that it has.
    Never,
}

/// A session's queue, a link's buffer or a spool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backlog {
    pub taken: PerTier<Taken>,
    pub yields: Yields,
}

/// What one backlog must do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Whether it may not grow beyond its base size, so that its overflow policy applies.
    pub is_held: bool,
    /// The bytes that it must give up now. Only one that yields whole gives more than its surplus.
    pub cut: PerTier<u64>,
}

/// Who reports backlogs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    Worker(u16),
    Link(Arc<str>),
    /// The queue towards this home.
    Spool(u64),
}

/// The backlogs of one owner. Those below their base size may be left out, unless they yield whole
/// and take [`ENDS_FROM_BYTES`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    pub backlogs: Vec<Backlog>,
    /// The bytes that it has on disk outside of the journals.
    pub file_bytes: u64,
    /// The bytes that it has given up, and that the journals still count.
    pub leaving_bytes: u64,
    /// For each backlog, the home whose journal has it, so that its mirrors limit it too. May be empty.
    pub homes: Vec<u64>,
}

/// What is known about the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskFacts {
    /// The live data of the journals and their copies. A message for many sessions counts once.
    pub journal_bytes: u64,
    /// The space that the journals have or could get before any writer is stopped. Can be negative.
    pub available_bytes: i64,
    /// The configured part of the disk.
    pub bytes_max: u64,
}

/// How much of the room on disk or in memory is used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outlook {
    pub room: u64,
    /// On disk, all backlogs count. In memory, their surplus does, and what must end below its base size.
    pub used: u64,
    pub surplus: u64,
    /// The size of the largest backlog.
    pub largest: u64,
}

impl Outlook {
    /// The bytes by which the backlogs may still grow, together.
    #[must_use]
    pub const fn left(self) -> u64 {
        self.room.saturating_sub(self.used)
    }

    /// The distance from the end of the room at which the largest backlogs are held.
    #[must_use]
    pub fn margin(self) -> u64 {
        (self.room / 64).min(MARGIN_BYTES_MAX)
    }
}

/// The latest reports of a node's backlogs.
#[derive(Debug)]
pub struct Ledger {
    reports: BTreeMap<Owner, Report>,
    memory_room: u64,
    measured: Option<Measured>,
    pub copies: Copies,
}

impl Default for Ledger {
    fn default() -> Self {
        let (reports, copies) = Default::default();
        Self { reports, memory_room: u64::MAX, measured: None, copies }
    }
}

impl Ledger {
    /// Replaces the report of `owner`, and returns a verdict for each of its backlogs.
    ///
    /// Cost: one pass over all reported backlogs while there is room, and about a hundred otherwise.
    pub fn settle(
        &mut self,
        (owner, report): (Owner, Report),
        disk: DiskFacts,
    ) -> (Vec<Verdict>, PerTier<Outlook>) {
        self.reports.insert(owner.clone(), report);
        let mut outlook = self.outlook(disk);
        let on_disk = Levels::new(outlook.disk, &self.backlogs().map(on_disk));
        let in_memory = Levels::new(outlook.memory, &self.backlogs().map(in_memory));
        let verdict = |Backlog { taken, yields }: &Backlog| Verdict {
            is_held: *yields != Yields::Whole
                && (on_disk.holds(taken.disk) || in_memory.holds(taken.memory)),
            cut: PerTier {
                disk: cut_to(on_disk.cut, (taken.disk, *yields)),
                memory: cut_to(in_memory.cut, (taken.memory, *yields)),
            },
        };
        let mut verdicts = Vec::from_iter(self.reports[&owner].backlogs.iter().map(verdict));
        self.copies.restrict(&self.reports[&owner], &mut verdicts, &mut outlook.disk);
        self.end_largest(&owner, outlook.memory.used - outlook.memory.surplus, &mut verdicts);
        (verdicts, outlook)
    }

    /// Forgets the owners that no longer exist.
    pub fn retain(&mut self, exists: impl Fn(&Owner) -> bool) {
        self.reports.retain(|owner, _| exists(owner));
    }

    /// How much of the room is used, according to the latest reports.
    #[must_use]
    pub fn outlook(&self, disk: DiskFacts) -> PerTier<Outlook> {
        let sum = |of: fn(&Report) -> u64| self.reports.values().map(of).sum::<u64>();
        let files = sum(|it| it.file_bytes);
        let used = disk.journal_bytes.saturating_sub(sum(|it| it.leaving_bytes)) + files;
        // The last third is for delivered messages that wait for cleaning.
        let fitting = files.saturating_add_signed(disk.available_bytes) / 3 * 2;
        let room = fitting.min(disk.bytes_max);
        let of = |tier: fn(&Backlog) -> (Taken, Yields)| {
            self.backlogs().map(tier).fold(Outlook::default(), |all, (it, _)| Outlook {
                surplus: all.surplus + it.surplus,
                largest: all.largest.max(it.bytes),
                ..all
            })
        };
        let memory = of(in_memory);
        let (surplus_max, lacking) =
            self.measured.map_or((u64::MAX, 0), |it| it.estimate(self.below_base()));
        let memory_room = self.memory_room.min(surplus_max);
        PerTier {
            disk: Outlook { room, used, ..of(on_disk) },
            memory: Outlook { room: memory_room, used: memory.surplus + lacking, ..memory },
        }
    }

    /// Sets the room in memory from a measurement: the node has `used` bytes of its `limit`, and refuses
    /// work above `threshold`. Returns the memory that backlogs can still give up before that.
    pub fn measure_memory(&mut self, used: u64, threshold: u64, limit: u64) -> u64 {
        let held: u64 = self.backlogs().map(|it| it.taken.memory.surplus).sum();
        let (stop, shrink) = MEMORY_PERCENT;
        let [stop, shrink] = [stop, shrink].map(|percent| threshold / 100 * percent);
        // A queue needs three quarters more for a moment when its client returns, and must not be cut then.
        let peak = used.saturating_add(held / 4 * 3);
        let room = match used {
            _ if peak < stop => held.saturating_add((stop - peak) / 7 * 4),
            _ if used <= shrink => self.memory_room.min(held.saturating_add(shrink - used)),
            _ => self.memory_room.min(held).saturating_sub(used - shrink),
        };
        self.memory_room = room.min(limit / MEMORY_SHARE);
        let surplus: u64 = self.backlogs().map(|it| cut_to(0, in_memory(it))).sum();
        let below_base = self.below_base();
        let rest = used.saturating_sub(below_base);
        self.measured = Some(Measured {
            below_base,
            surplus_max: shrink.saturating_add(held).saturating_sub(used),
            below_base_max: threshold.checked_sub(rest.saturating_sub(surplus)),
            tolerated: limit.saturating_sub(threshold) / 8,
        });
        surplus + below_base
    }

    /// The memory of the surpluses, and of the backlogs that would end for lack of it.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.backlogs().map(|it| it.taken.memory.surplus).sum::<u64>() + self.below_base()
    }

    fn backlogs(&self) -> impl Iterator<Item = &Backlog> + Clone {
        self.reports.values().flat_map(|it| &it.backlogs).chain(self.copies.backlogs())
    }
}

const fn on_disk(backlog: &Backlog) -> (Taken, Yields) {
    (backlog.taken.disk, backlog.yields)
}

const fn in_memory(backlog: &Backlog) -> (Taken, Yields) {
    (backlog.taken.memory, backlog.yields)
}

/// The sizes above which backlogs are held and cut, on disk or in memory.
struct Levels {
    hold: u64,
    cut: u64,
}

impl Levels {
    fn new(outlook: Outlook, all: &(impl Iterator<Item = (Taken, Yields)> + Clone)) -> Self {
        let Some(beyond) = outlook.used.checked_sub(outlook.room - outlook.margin()) else {
            return Self { hold: u64::MAX, cut: u64::MAX };
        };
        // A backlog that never yields is held like any other, or it would push all others out.
        let as_if_yielding = all.clone().map(|(taken, _)| (taken, Yields::Oldest));
        let hold = level(beyond + 1, outlook.largest, &as_if_yielding);
        let cut = level(outlook.used.saturating_sub(outlook.room), outlook.largest, all);
        Self { hold: cut.and(hold).unwrap_or(0), cut: cut.unwrap_or(0) }
    }

    const fn holds(&self, taken: Taken) -> bool {
        taken.bytes > self.hold
    }
}

/// The highest size to which the backlogs must be cut to free `bytes`. `None` if they cannot.
fn level(
    bytes: u64,
    largest: u64,
    all: &(impl Iterator<Item = (Taken, Yields)> + Clone),
) -> Option<u64> {
    let frees = |level| all.clone().map(|it| cut_to(level, it)).sum::<u64>() >= bytes;
    let (mut low, mut high) = frees(0).then_some((0, largest))?;
    while low < high {
        let middle = high - (high - low) / 2;
        if frees(middle) { low = middle } else { high = middle - 1 }
    }
    Some(low)
}

/// The bytes that a backlog gives up if none may be larger than `level`.
fn cut_to(level: u64, (taken, yields): (Taken, Yields)) -> u64 {
    match yields {
        Yields::Oldest => taken.bytes.saturating_sub(level).min(taken.surplus),
        Yields::Whole if taken.bytes > level => taken.surplus,
        Yields::Whole | Yields::Never => 0,
    }
}

#[cfg(test)]
mod tests;
