//! Background monitors of a running node: its memory usage (L10), and the clock used for session
//! expiry.

use std::sync::Arc;
use std::time::Duration;

use mimalloc::sys::mi_option_purge_delay;
use parking_lot::Mutex;
use spanmq_access::Scratch;
use spanmq_config::Config;
use spanmq_mqtt::KeptClock;
use spanmq_mqtt::config::MemoryGauge;
use spanmq_mqtt::metrics::Metrics;
use spanmq_queue::pressure::{Pressure, Reading};
use spanmq_raft::RaftNode;
use spanmq_segment::DiskSpace;
use spanmq_supervisor::{Supervisor, restarting};

use crate::process::{machine_memory, needed_memory};

/// Interval between checks that the persisted expiry clock is still accurate.
const CLOCK_PERIOD: Duration = Duration::from_secs(10);
/// Interval between memory usage samples.
const MEMORY_PERIOD: Duration = Duration::from_secs(1);
/// From this percentage of the threshold, freed memory is released before each sample.
const NEAR_PERCENT: u64 = 75;
/// With less than this left below the threshold, the allocator returns each freed page at once.
const TIGHT_BYTES: u64 = 128 << 20;

/// Resumes the expiry clock from the previous run. Call it before Raft starts to set that clock.
pub(crate) fn resume_clock(config: &Config) -> KeptClock {
    KeptClock::resume(config.node.data_dir.join("clock"))
}

/// Keeps saving the expiry clock for the next run. A step is saved at once, because after a reboot
/// it would count as the age of all that was stored before it.
pub(crate) fn persist_clock(clock: KeptClock, raft: &RaftNode, supervisor: &Supervisor) {
    let (clock, raft) = (Arc::new(Mutex::new(clock)), raft.clone());
    supervisor.spawn("clock", move || {
        let (clock, raft) = (clock.clone(), raft.clone());
        async move {
            loop {
                let clock = clock.clone();
                // Ignore a panic of the task: it is already logged, and the next iteration retries.
                let _ = spanmq_host::spawn_blocking(move || clock.lock().note()).await;
                let _ = tokio::time::timeout(CLOCK_PERIOD, raft.clock_stepped()).await;
            }
        }
    });
}

/// The bytes of memory that this node may use.
pub(crate) fn memory_limit(config: &Config) -> u64 {
    config.limits.memory.finite().map(|size| size.0).or_else(machine_memory).unwrap_or(u64::MAX)
}

/// The memory limit, which changes when a running container is resized.
struct Limit {
    bytes: u64,
    last_reading: u64,
}

impl Limit {
    fn new(bytes: u64) -> Self {
        Self { bytes, last_reading: bytes }
    }

    /// Notes a reading, and returns whether the limit has changed. A higher one counts only when it is
    /// read twice: a failure to open the cgroup's file yields the machine's memory.
    fn follow(&mut self, reading: Option<u64>) -> bool {
        let Some(reading) = reading else { return false };
        let bytes = reading.min(std::mem::replace(&mut self.last_reading, reading));
        std::mem::replace(&mut self.bytes, bytes) != bytes
    }
}

/// Tells the broker's budgets and the room for backlogs how much memory there is. Call it before the
/// broker starts.
pub(crate) fn limit_memory(config: &Config, gauge: &MemoryGauge, space: &DiskSpace) {
    let total = memory_limit(config);
    gauge.set_limit(total);
    let mark = total / 100 * u64::from(config.limits.memory_high_percent);
    space.ledger().measure_memory(needed_memory().unwrap_or(0), mark, total);
}

/// Monitors memory usage. Above the threshold, publishes and clients without queued messages are
/// refused until usage is low again.
pub(crate) fn watch_memory(
    config: &Config,
    gauge: MemoryGauge,
    space: DiskSpace,
    metrics: Arc<Metrics>,
) {
    let is_configured = config.limits.memory.finite().is_some();
    let high_percent = u64::from(config.limits.memory_high_percent);
    let purge_delay_ms = mimalloc::option_get(mi_option_purge_delay);
    actix_rt::spawn(restarting("memory", move || {
        let (gauge, space, metrics) = (gauge.clone(), space.clone(), metrics.clone());
        async move {
            let mut limit = Limit::new(gauge.limit().unwrap_or(u64::MAX));
            let mut pressure = Pressure::default();
            loop {
                actix_rt::time::sleep(MEMORY_PERIOD).await;
                if !is_configured && limit.follow(machine_memory()) {
                    tracing::info!(bytes = limit.bytes, "the memory limit has changed");
                    gauge.set_limit(limit.bytes);
                }
                let (total, mark) = (limit.bytes, limit.bytes / 100 * high_percent);
                // Near the threshold, force the allocator to return freed memory to the system. It
                // keeps that for seconds, and for as long as it is idle.
                let in_sockets = gauge.kernel_socket_bytes();
                let needed_memory = || Some(needed_memory()? + in_sockets);
                let is_near = needed_memory().is_some_and(|it| it > mark / 100 * NEAR_PERCENT);
                mimalloc::collect(is_near);
                let for_passwords = Scratch::total_bytes();
                let Some(used) = needed_memory() else { continue };
                // A page that is reused before it is returned stays resident, however little is in it.
                let is_tight = used.saturating_add(TIGHT_BYTES) > mark;
                mimalloc::option_set(
                    mi_option_purge_delay,
                    if is_tight { 0 } else { purge_delay_ms },
                );
                // Password checks may use the memory above the threshold: refusing publishes would not free it.
                let for_passwords = for_passwords.max(Scratch::total_bytes()).min(total - mark);
                let resident = used.saturating_sub(for_passwords);
                let held = metrics.session_bytes() + space.ledger().memory_bytes();
                let reading = Reading { resident, held, threshold: mark, limit: total };
                // Surpluses and the queues of slow clean subscribers give way before anybody is refused.
                pressure.update(reading, |used| space.ledger().measure_memory(used, mark, total));
                let high = pressure.is_high;
                if high != gauge.is_high() {
                    tracing::warn!(used, mark, high, "memory usage crossed its threshold");
                }
                gauge.set(high);
                gauge.set_excess(pressure.excess);
                gauge.set_margins(is_near, used > mark.midpoint(total));
            }
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_limit_applies_at_once_and_a_higher_one_when_read_twice() {
        let mut limit = Limit::new(512);
        for (reading, is_changed, bytes) in [
            (Some(512), false, 512),
            (Some(96), true, 96),
            (None, false, 96),
            (Some(8_000), false, 96),
            (Some(96), false, 96),
            (Some(256), false, 96),
            (Some(256), true, 256),
        ] {
            assert_eq!((limit.follow(reading), limit.bytes), (is_changed, bytes), "{reading:?}");
        }
    }
}
