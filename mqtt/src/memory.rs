//! The state of the node's memory (L10), and its budgets for queued messages that are also on disk
//! (decision 51), for unsent output (decision 74), and for filters and topics (decision 90). All homes
//! and workers share them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The queues of offline sessions may keep one part in this many of the node's memory.
const OFFLINE_SHARE: u64 = 32;
/// The same for messages that were just read back from disk and are not acknowledged yet.
const LOADED_SHARE: u64 = 32;
/// One read for a session takes at most one part in this many of that budget.
const READ_SHARE: u64 = 32;
/// The unsent output of all connections may take one part in this many of the node's memory.
const SOCKETS_SHARE: u64 = 4;
/// The sockets that have room for a burst may take one part in this many of the node's memory.
const BURSTS_SHARE: u64 = 16;
/// The unsent bytes that the kernel may take for such a socket: Linux's default maximum.
pub(crate) const BURST_BYTES: u32 = 4 << 20;
/// The size of one read above the high-water mark. A read always has at least one message.
const READ_BYTES_WHILE_HIGH: u64 = 4 << 10;
/// The subscriptions of one session may take one part in this many of the node's memory.
const SUBSCRIPTIONS_SHARE: u64 = 8;
/// The subscriptions of a session may always take this much: about 150 ordinary filters.
const SUBSCRIPTION_BYTES_MIN: u64 = 64 << 10;
/// The [`spanmq_topic::excess_bytes`] of all filters may be one part in this many of the node's memory,
/// and so may those of all retained topics.
const LONG_TEXT_SHARE: u64 = 32;

/// What the memory monitor has found, and the budgets that follow from the node's limit.
#[derive(Debug, Clone, Default)]
pub struct MemoryGauge(Arc<State>);

#[derive(Debug, Default)]
struct State {
    /// Zero until it is set.
    limit: AtomicU64,
    is_near: AtomicBool,
    excess: AtomicU64,
    is_high: AtomicBool,
    is_critical: AtomicBool,
    checks_above_limit: AtomicU64,
    offline: Arc<Budget>,
    loaded: Arc<Budget>,
    sockets: Arc<Budget>,
    /// The part of `sockets` that is in the kernel.
    kernel: Arc<Budget>,
    /// The room that sockets have reserved for bursts. What they use of it counts in `sockets` too.
    bursts: Arc<Budget>,
    long_filters: Arc<Budget>,
}

impl MemoryGauge {
    /// Sets the memory that the node may use. Until then, the budgets have no limit.
    pub fn set_limit(&self, bytes: u64) {
        self.0.limit.store(bytes, Relaxed);
        self.0.offline.bytes_max.store(bytes / OFFLINE_SHARE, Relaxed);
        self.0.loaded.bytes_max.store(bytes / LOADED_SHARE, Relaxed);
        self.0.sockets.bytes_max.store(bytes / SOCKETS_SHARE, Relaxed);
        self.0.bursts.bytes_max.store(bytes / BURSTS_SHARE, Relaxed);
        self.0.long_filters.bytes_max.store(bytes / LONG_TEXT_SHARE, Relaxed);
    }

    /// The memory that the node may use now, if that is known.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        Some(self.0.limit.load(Relaxed)).filter(|bytes| (1..u64::MAX).contains(bytes))
    }

    /// Records one memory check, and counts it if usage is above the high-water mark.
    pub fn set(&self, high: bool) {
        self.0.is_high.store(high, Relaxed);
        self.0.checks_above_limit.fetch_add(u64::from(high), Relaxed);
    }

    /// Records whether usage has nearly reached the high-water mark, and whether it is closer to the
    /// limit than to that mark.
    pub fn set_margins(&self, near: bool, critical: bool) {
        self.0.is_near.store(near, Relaxed);
        self.0.is_critical.store(critical, Relaxed);
    }

    /// Records by how many bytes usage is above the level at which an overload would end.
    pub fn set_excess(&self, bytes: u64) {
        self.0.excess.store(bytes, Relaxed);
    }

    pub(crate) fn excess(&self) -> u64 {
        self.0.excess.load(Relaxed)
    }

    /// Number of checks that found memory above the high-water mark.
    #[must_use]
    pub fn checks_above_limit(&self) -> u64 {
        self.0.checks_above_limit.load(Relaxed)
    }

    /// Whether memory was above the high-water mark at the last check.
    #[must_use]
    pub fn is_high(&self) -> bool {
        self.0.is_high.load(Relaxed)
    }

    /// The output of all connections that their clients have not received yet.
    #[must_use]
    pub fn socket_bytes(&self) -> u64 {
        self.0.sockets.bytes.load(Relaxed)
    }

    /// The part of [`Self::socket_bytes`] that is in the kernel. A container's limit includes it, but the
    /// resident memory of the process does not.
    #[must_use]
    pub fn kernel_socket_bytes(&self) -> u64 {
        self.0.kernel.bytes.load(Relaxed)
    }

    /// Whether unsent output exceeds its share of the memory.
    pub(crate) fn are_sockets_full(&self) -> bool {
        self.0.sockets.is_spent()
    }

    /// Reserves [`BURST_BYTES`] for one socket, if the memory allows that.
    pub(crate) fn reserve_burst(&self) -> Option<Charge> {
        if self.are_sockets_full() || self.is_near() {
            return None;
        }
        let mut charge = Charge::new(&self.0.bursts);
        charge.set(BURST_BYTES.into());
        (!self.0.bursts.is_spent()).then_some(charge)
    }

    pub(crate) fn is_near(&self) -> bool {
        self.0.is_near.load(Relaxed)
    }

    pub(crate) fn is_critical(&self) -> bool {
        self.0.is_critical.load(Relaxed)
    }

    /// The budget for the queues of offline sessions.
    pub(crate) fn offline(&self) -> &Arc<Budget> {
        &self.0.offline
    }

    /// The budget for messages that were read back from disk.
    pub(crate) fn loaded(&self) -> &Arc<Budget> {
        &self.0.loaded
    }

    /// The budget for the excess bytes of long filters.
    pub(crate) fn long_filters(&self) -> &Arc<Budget> {
        &self.0.long_filters
    }

    /// How much memory a session's subscriptions may take together with a new one, which may be long.
    pub(crate) fn subscription_bytes_max(&self, is_long: bool) -> u64 {
        let is_scarce = self.is_high() || is_long && self.0.long_filters.is_spent();
        let share = self.limit().unwrap_or(u64::MAX) / SUBSCRIPTIONS_SHARE;
        SUBSCRIPTION_BYTES_MIN.max(if is_scarce { 0 } else { share })
    }

    /// The limit on the excess bytes of all retained topics.
    pub(crate) fn long_topic_bytes_max(&self) -> u64 {
        self.limit().unwrap_or(u64::MAX) / LONG_TEXT_SHARE
    }

    /// How many bytes of its queue a session may read back at once.
    pub(crate) fn read_bytes(&self) -> u64 {
        match self.is_high() {
            true => READ_BYTES_WHILE_HIGH,
            false => self.0.loaded.bytes_max.load(Relaxed) / READ_SHARE,
        }
    }
}

/// One connection's part of the budget for unsent output.
#[derive(Debug, Default)]
pub(crate) struct Unsent(Option<Box<[Charge; 2]>>);

impl Unsent {
    /// Notes that only the kernel still has output.
    #[inline]
    pub(crate) fn drained(&mut self) {
        if let Some([all, kernel]) = self.0.as_deref_mut() {
            all.set(kernel.bytes);
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |charges| charges[0].bytes)
    }

    /// Sets the bytes in the connection's write buffer, and those in the kernel.
    pub(crate) fn set(&mut self, gauge: &MemoryGauge, buffered: u64, kernel: u64) {
        if buffered + kernel == 0 {
            return self.0 = None;
        }
        let new = || Box::new([&gauge.0.sockets, &gauge.0.kernel].map(Charge::new));
        let [all, in_kernel] = &mut **self.0.get_or_insert_with(new);
        all.set(buffered + kernel);
        in_kernel.set(kernel);
    }
}

/// A number of bytes that sessions share.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes: AtomicU64,
    bytes_max: AtomicU64,
}

impl Default for Budget {
    fn default() -> Self {
        Self { bytes: 0.into(), bytes_max: u64::MAX.into() }
    }
}

impl Budget {
    pub(crate) fn is_spent(&self) -> bool {
        self.bytes.load(Relaxed) > self.bytes_max.load(Relaxed)
    }
}

/// One session's part of a [`Budget`]. Dropping it returns the bytes.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: u64,
}

impl Charge {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self { budget: budget.clone(), bytes: 0 }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn set(&mut self, bytes: u64) {
        // The wrapped difference also subtracts.
        self.budget.bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_for_bursts_is_limited_by_its_share_and_by_scarce_memory() {
        let gauge = MemoryGauge::default();
        gauge.set_limit(u64::from(BURST_BYTES) * BURSTS_SHARE);
        let first = gauge.reserve_burst();
        assert!(first.is_some() && gauge.reserve_burst().is_none());
        drop(first);
        assert!(gauge.reserve_burst().is_some());
        gauge.set_margins(true, false);
        assert!(gauge.reserve_burst().is_none());
    }

    #[test]
    fn budget_recovers_when_a_charge_shrinks_or_is_dropped() {
        let gauge = MemoryGauge::default();
        gauge.set_limit(100 * OFFLINE_SHARE);
        let (mut first, mut second) = (Charge::new(gauge.offline()), Charge::new(gauge.offline()));
        first.set(60);
        second.set(60);
        assert!(gauge.offline().is_spent() && !gauge.loaded().is_spent());
        second.set(40);
        assert!(!gauge.offline().is_spent());
        second.set(100);
        drop(first);
        assert!(!gauge.offline().is_spent());
    }
}
