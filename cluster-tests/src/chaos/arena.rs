//! State shared by all threads of a chaos run.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use super::grid::Grid;
use super::guest::Guest;
use super::plan::{Mode, Plan};
use super::recorder::Recorder;

/// Time that the queues between nodes need to empty after a fault ends.
const FLUSHED: Duration = Duration::from_millis(700);

/// The number of active faults, and when the last one ended.
#[derive(Default)]
struct FaultActivity {
    faults: u32,
    cleared: Option<Instant>,
}

/// The state that all threads of a chaos run share: fault schedule, nodes, history recorder and
/// current phase.
#[derive(Default)]
pub struct Arena {
    pub plan: Plan,
    pub grid: Grid,
    pub recorder: Recorder,
    /// The node that a growth has added, until the next shrinkage.
    pub(super) added: Mutex<Option<Guest>>,
    /// Set once the links run and the load phase begins.
    loaded: AtomicBool,
    /// How often the devices were told to crash.
    device_crashes: AtomicU32,
    consumers_away: AtomicBool,
    /// Set while the publisher of large messages must send at its full rate.
    surge: AtomicBool,
    /// Set if the cluster needs an operator, so that the rest of the run would only time out.
    stuck: AtomicBool,
    /// Set once all faults have ended: sessions stop moving and subscriptions stop changing.
    healed: AtomicBool,
    activity: Mutex<FaultActivity>,
    /// Set when publishers must stop sending new messages.
    drain: AtomicBool,
    /// Set when all threads must exit.
    done: AtomicBool,
}

impl Arena {
    #[must_use]
    pub fn new(plan: Plan, grid: Grid) -> Self {
        Self { plan, grid, ..Self::default() }
    }

    pub(super) fn set_loaded(&self) {
        self.loaded.store(true, Ordering::Relaxed);
    }

    /// Blocks until the load phase begins, or the run ends.
    pub(super) fn wait_for_load(&self) {
        while !self.loaded.load(Ordering::Relaxed) && !self.done() {
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub(super) fn crash_devices(&self) {
        self.device_crashes.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn device_crashes(&self) -> u32 {
        self.device_crashes.load(Ordering::Relaxed)
    }

    pub(super) fn set_consumers_away(&self, are_away: bool) {
        self.consumers_away.store(are_away, Ordering::Relaxed);
    }

    pub(super) fn consumers_away(&self) -> bool {
        self.consumers_away.load(Ordering::Relaxed)
    }

    pub(super) fn set_surge(&self, is_on: bool) {
        self.surge.store(is_on, Ordering::Relaxed);
    }

    pub(super) fn surge(&self) -> bool {
        self.surge.load(Ordering::Relaxed)
    }

    pub(super) fn set_stuck(&self) {
        self.stuck.store(true, Ordering::Relaxed);
    }

    pub(super) fn stuck(&self) -> bool {
        self.stuck.load(Ordering::Relaxed)
    }

    /// Records the start (`begins`) or the end of a fault.
    ///
    /// # Panics
    /// If another thread panicked while holding the lock.
    pub fn fault(&self, begins: bool) {
        let mut activity = self.activity.lock().expect("the fault lock is not poisoned");
        if begins {
            activity.faults += 1;
        } else {
            activity.faults = activity.faults.saturating_sub(1);
            activity.cleared = Some(Instant::now());
        }
    }

    /// Whether the subscribers may reconnect to another node now. Short runs allow it only between
    /// faults.
    ///
    /// # Panics
    /// See [`Arena::fault`].
    #[must_use]
    pub fn may_move(&self) -> bool {
        let activity = self.activity.lock().expect("the fault lock is not poisoned");
        let flushed = activity.cleared.is_none_or(|at| at.elapsed() > FLUSHED);
        !self.healed() && (self.plan.mode == Mode::Long || activity.faults == 0 && flushed)
    }

    #[must_use]
    pub fn healed(&self) -> bool {
        self.healed.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn drain(&self) -> bool {
        self.drain.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn done(&self) -> bool {
        self.done.load(Ordering::Relaxed)
    }

    pub fn set_healed(&self) {
        self.healed.store(true, Ordering::Relaxed);
    }

    pub fn set_drain(&self) {
        self.drain.store(true, Ordering::Relaxed);
    }

    pub fn set_done(&self) {
        self.done.store(true, Ordering::Relaxed);
    }

    /// The name that the history uses for the node with index `place`, such as `a/n1`.
    #[must_use]
    pub fn name(&self, place: usize) -> &str {
        &self.grid.places[place].name
    }
}
