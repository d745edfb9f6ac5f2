//! State shared by all threads of a chaos run.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::grid::Grid;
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
pub struct Arena {
    pub plan: Plan,
    pub grid: Grid,
    pub recorder: Recorder,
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
        let (healed, activity, drain, done) = Default::default();
        Self { plan, grid, recorder: Recorder::default(), healed, activity, drain, done }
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

    /// Whether the test clients may reconnect to another node now, which can move their sessions. A
    /// move loses the messages that peers have queued for the old node (docs/guarantees.md, known
    /// gaps), so short chaos runs allow it only between faults.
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
