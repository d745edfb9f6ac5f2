//! The free space of a node's disk, shared by everything that writes to it (decision 50).
//!
//! Backlogs may not use the last part of the disk, the *reserve*. It is left for the writes that
//! free space or keep the cluster running: acknowledgements, cleaning and Raft. They stop earlier,
//! first those of links and then the largest queues, so that other clients can go on. This module only
//! keeps the account. Each writer asks it before it accepts a message.
//!
//! The account also carries the node's [`Ledger`], because all owners of backlogs share it (decision 94).

mod mirrored;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64};

use parking_lot::{Mutex, MutexGuard};
use spanmq_queue::room::{DiskFacts, Ledger, Outlook, Owner, PerTier, Report, Verdict};

pub use mirrored::MirroredJournal;

/// The bounds of the automatic reserve. A small disk gets less than the lower one.
const RESERVE_BYTES: (u64, u64) = (64 << 20, 1 << 30);
/// The disk is measured again whenever this fraction of the reserve has been written.
const SAMPLES_PER_RESERVE: u64 = 32;

/// The bounds of [`DiskSpace::queue_bytes_max`] while it applies, as powers of two.
const QUEUE_BITS: (f64, f64) = (12.0, 30.0);

/// How much of a disk is free, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    /// At least twice the reserve.
    #[default]
    Ample,
    /// Less than twice the reserve.
    Tight,
    /// Only the reserve.
    Low,
    /// Less than half of the reserve.
    Critical,
}

impl Room {
    /// The inverse of `room as u8`. These numbers are sent between nodes.
    #[must_use]
    pub fn from_number(number: u8) -> Self {
        match number {
            0 => Self::Ample,
            1 => Self::Tight,
            2 => Self::Low,
            _ => Self::Critical,
        }
    }

    /// The state after a measurement. To leave `Low`, an eighth more than the reserve must be free,
    /// so that the state does not change with every message.
    fn after(self, free: u64, reserve: u64) -> Self {
        let margin = if self >= Self::Low { reserve / 8 } else { 0 };
        match free {
            _ if free < reserve / 2 => Self::Critical,
            _ if free < reserve.saturating_add(margin) => Self::Low,
            _ if free < reserve.saturating_mul(2) => Self::Tight,
            _ => Self::Ample,
        }
    }
}

/// Who may use a part of the reserve, with that part in sixteenths. Link buffers stop first, so that
/// there is still space for what the remote sends. Otherwise two clusters could wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    LinkBuffer = 1,
    /// A retained value, or a message for an almost empty queue.
    Small = 2,
    /// A message that soon leaves again, or that frees space at a linked cluster.
    Passing = 4,
}

/// One measurement of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    pub capacity: u64,
    pub free: u64,
}

impl DiskUsage {
    fn automatic_reserve(self) -> u64 {
        (self.capacity / 50).clamp(RESERVE_BYTES.0, RESERVE_BYTES.1).min(self.capacity / 4)
    }
}

type Probe = Box<dyn Fn() -> Option<DiskUsage> + Send + Sync>;

/// The account of one disk. Cheap to clone. The default is a disk that never fills.
#[derive(Debug, Clone)]
pub struct DiskSpace(Arc<Account>);

#[derive(derive_more::Debug)]
struct Account {
    #[debug(skip)]
    probe: Probe,
    configured: Option<u64>,
    room: AtomicU8,
    /// Free bytes beyond the reserve; negative if part of the reserve is used.
    spare: AtomicI64,
    owed: AtomicI64,
    /// The live data of all journals, including the copies of other nodes' journals.
    queued: AtomicI64,
    /// The reserve without `snapshot_bytes`. Never zero, because it determines the size of files.
    base: AtomicU64,
    snapshot_bytes: AtomicU64,
    journals: AtomicU64,
    unmeasured: AtomicU64,
    refusals: AtomicU64,
    capacity: AtomicU64,
    backlog_percent: AtomicU8,
    /// The size of their files.
    occupied: AtomicI64,
    /// The sum of `occupied` and the free bytes at the last measurement. Writes and cleaning keep it.
    available: AtomicI64,
    /// The unused part of the links' shares.
    kept_for_links: AtomicI64,
    is_crowded: AtomicBool,
    ledger: Mutex<Ledger>,
}

impl Default for DiskSpace {
    fn default() -> Self {
        Self::new(None, || None)
    }
}

impl DiskSpace {
    /// Measures the disk at once, because it may be full at the start. Without `reserve`, its size
    /// follows from the disk's capacity. With a reserve of zero, no message is refused in advance.
    pub fn new(
        reserve: Option<u64>,
        probe: impl Fn() -> Option<DiskUsage> + Send + Sync + 'static,
    ) -> Self {
        let space = Self(Arc::new(Account {
            probe: Box::new(probe),
            configured: reserve,
            room: AtomicU8::new(Room::Ample as u8),
            spare: AtomicI64::new(i64::MAX),
            owed: AtomicI64::new(0),
            queued: AtomicI64::new(0),
            base: AtomicU64::new(RESERVE_BYTES.1),
            snapshot_bytes: AtomicU64::new(0),
            journals: AtomicU64::new(1),
            unmeasured: AtomicU64::new(0),
            refusals: AtomicU64::new(0),
            capacity: AtomicU64::new(u64::MAX),
            backlog_percent: AtomicU8::new(50),
            occupied: AtomicI64::new(0),
            available: AtomicI64::new(i64::MAX),
            kept_for_links: AtomicI64::new(0),
            is_crowded: AtomicBool::new(false),
            ledger: Mutex::default(),
        }));
        space.measure();
        space
    }

    /// Asks the file system, and updates the account. `None` if it gives no answer.
    pub fn measure(&self) -> Option<DiskUsage> {
        let account = &*self.0;
        account.unmeasured.store(0, Relaxed);
        let usage = (account.probe)().filter(|usage| usage.capacity > 0)?;
        account.capacity.store(usage.capacity, Relaxed);
        let available = signed(usage.free).saturating_add(account.occupied.load(Relaxed));
        account.available.store(available, Relaxed);
        let base = account.configured.filter(|bytes| *bytes > 0);
        account.base.store(base.unwrap_or_else(|| usage.automatic_reserve()).max(1), Relaxed);
        let reserve = self.reserve();
        if reserve > 0 {
            let room = self.room().after(usage.free, reserve);
            let spare = signed(usage.free) - signed(reserve);
            account.room.store(room as u8, Relaxed);
            account.spare.store(spare, Relaxed);
        }
        Some(usage)
    }

    /// Reports a write. A fast writer can use up a small reserve between two periodic
    /// measurements, so this measures again after a fraction of it.
    pub fn wrote(&self, bytes: u64) {
        let unmeasured = self.0.unmeasured.fetch_add(bytes, Relaxed) + bytes;
        if unmeasured >= self.0.base.load(Relaxed) / SAMPLES_PER_RESERVE {
            self.measure();
        }
    }

    /// Changes the bytes that accepted messages still need beyond the reserve: writes that wait in
    /// memory, and the records of their future delivery.
    pub fn owe(&self, change: i64) {
        self.0.owed.fetch_add(change, Relaxed);
    }

    /// Changes the bytes of live data in the journals.
    pub fn queue(&self, change: i64) {
        self.0.queued.fetch_add(change, Relaxed);
    }

    /// Changes the bytes that the journals take on the disk.
    pub fn occupy(&self, change: i64) {
        self.0.occupied.fetch_add(change, Relaxed);
    }

    /// The free bytes beyond the reserve and the links' shares.
    #[inline]
    fn spare_for_sessions(&self) -> i64 {
        self.spare().saturating_sub(self.0.kept_for_links.load(Relaxed))
    }

    #[inline]
    fn spare(&self) -> i64 {
        self.0.spare.load(Relaxed).saturating_sub(self.0.owed.load(Relaxed))
    }

    /// The space above the reserve that large queues leave to small ones. It grows with the journals,
    /// because cleaning must copy their live data to free what was delivered behind it.
    #[inline]
    fn headroom(&self) -> i64 {
        signed(self.0.base.load(Relaxed) / 2).max(self.0.queued.load(Relaxed) / 16)
    }

    /// The bytes by which the link buffers may still grow, together.
    #[must_use]
    pub fn room_for_links(&self) -> u64 {
        self.spare_above(signed(self.reserve()).max(self.headroom().saturating_mul(2)))
    }

    /// Like [`Self::room_for_links`], for a buffer whose share others have taken.
    #[must_use]
    pub fn room_for_small_links(&self) -> u64 {
        self.spare_above(self.headroom())
    }

    /// Like [`Self::room_for_links`], for a buffer below the share that sessions cannot take.
    #[must_use]
    pub fn room_above_reserve(&self) -> u64 {
        self.spare_above(0)
    }

    /// The space for all backlogs, if the link buffers have `link_bytes` outside of the journals.
    #[must_use]
    pub fn space_for_backlogs(&self, link_bytes: u64) -> u64 {
        link_bytes.saturating_add_signed(self.spare().saturating_add(self.0.queued.load(Relaxed)))
    }

    /// Sets the bytes that the queues of sessions must leave free for link buffers.
    pub fn keep_for_links(&self, bytes: u64) {
        self.0.kept_for_links.store(signed(bytes), Relaxed);
    }

    /// The value of [`Self::keep_for_links`].
    #[must_use]
    pub fn kept_for_links(&self) -> u64 {
        self.0.kept_for_links.load(Relaxed).cast_unsigned()
    }

    fn spare_above(&self, kept: i64) -> u64 {
        let spare = self.spare().saturating_sub(signed(self.0.unmeasured.load(Relaxed)));
        spare.saturating_sub(kept).max(0).cast_unsigned()
    }

    /// Whether [`Self::queue_bytes_max`] applies.
    #[must_use]
    #[inline]
    pub fn is_scarce(&self) -> bool {
        self.spare_for_sessions() < self.headroom() || self.room() >= Room::Low
    }

    /// The size up to which a session's queue may grow. It falls as the disk approaches its reserve, so
    /// the largest queues are refused first.
    #[must_use]
    pub fn queue_bytes_max(&self) -> u64 {
        let left = self.spare_for_sessions() as f64 / self.headroom().max(1) as f64;
        match left {
            _ if self.left_for(Writer::Small) == 0 => 0,
            1.0.. => u64::MAX,
            _ => (QUEUE_BITS.0 + left.max(0.0) * (QUEUE_BITS.1 - QUEUE_BITS.0)).exp2() as u64,
        }
    }

    /// Whether the disk is down to its reserve, so that only a [`Writer`] may add messages.
    #[must_use]
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.spare() < 0 || self.room() >= Room::Low
    }

    /// The bytes that `writer` may still use, including its part of the reserve.
    #[must_use]
    pub fn left_for(&self, writer: Writer) -> u64 {
        let part = signed(self.0.base.load(Relaxed) / 16 * writer as u64);
        self.spare().saturating_add(part).max(0).cast_unsigned()
    }

    /// The result of the last measurement.
    #[must_use]
    #[inline]
    pub fn room(&self) -> Room {
        Room::from_number(self.0.room.load(Relaxed))
    }

    /// The bytes that new messages may not use.
    #[must_use]
    pub fn reserve(&self) -> u64 {
        match self.0.configured {
            Some(0) => 0,
            _ => self.0.base.load(Relaxed).saturating_add(self.0.snapshot_bytes.load(Relaxed)),
        }
    }

    /// Enlarges the reserve by the next Raft snapshot, which is written before the last is deleted.
    pub fn set_snapshot_bytes(&self, bytes: u64) {
        self.0.snapshot_bytes.store(bytes, Relaxed);
    }

    /// The part of the reserve that cleaning may use for data that is in two files for a moment.
    #[must_use]
    pub fn cleaning_bytes(&self) -> u64 {
        self.0.base.load(Relaxed) / 4
    }

    /// The number of session journals on this disk, including the copies of other nodes' journals.
    #[must_use]
    pub fn journals(&self) -> u64 {
        self.0.journals.load(Relaxed)
    }

    /// Sets [`Self::journals`].
    pub fn set_journals(&self, count: usize) {
        self.0.journals.store(count.max(1) as u64, Relaxed);
    }

    /// Counts messages that were refused to protect a reserve.
    pub fn count_refusals(&self, count: usize) {
        self.0.refusals.fetch_add(count as u64, Relaxed);
    }

    /// The sum of [`Self::count_refusals`].
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.0.refusals.load(Relaxed)
    }
}

impl DiskSpace {
    /// Sets the part of the disk up to which backlogs may grow beyond their base size.
    pub fn set_backlog_percent(&self, percent: u8) {
        self.0.backlog_percent.store(percent.min(100), Relaxed);
    }

    /// The node's backlogs.
    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.ledger.lock()
    }

    /// Calls [`Ledger::settle`] with the present state of the disk.
    #[must_use]
    pub fn settle(&self, owner: Owner, report: Report) -> (Vec<Verdict>, PerTier<Outlook>) {
        let (verdicts, outlook) = self.ledger().settle((owner, report), self.facts());
        self.0.is_crowded.store(outlook.disk.is_crowded(), Relaxed);
        (verdicts, outlook)
    }

    /// How much of the room for the node's own backlogs is used.
    #[must_use]
    pub fn outlook(&self) -> PerTier<Outlook> {
        self.ledger().own_outlook(self.facts())
    }

    /// Whether backlogs beyond their base size have left no space for lazy cleaning.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.0.is_crowded.load(Relaxed)
    }

    fn facts(&self) -> DiskFacts {
        let account = &*self.0;
        // Link buffers stop at twice the reserve, and each journal has a file that it cannot free.
        let kept = self.reserve().saturating_mul(2).saturating_add(self.cleaning_bytes());
        let promised = account.owed.load(Relaxed) + account.kept_for_links.load(Relaxed);
        let percent = u64::from(account.backlog_percent.load(Relaxed));
        DiskFacts {
            journal_bytes: account.queued.load(Relaxed).max(0).cast_unsigned(),
            available_bytes: (account.available.load(Relaxed).saturating_sub(signed(kept)))
                .saturating_sub(promised),
            bytes_max: account.capacity.load(Relaxed) / 100 * percent,
        }
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
