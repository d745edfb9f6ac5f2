//! The state that the tasks of a link's `region` settings share with the rest of this node.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::stand_in::PathFailures;
use spanmq_queue::FifoMap;
use spanmq_region::{Claims, Partner, RegionAlarm, Unsent, UnsyncedStatus};
use spanmq_state::region::Departure;
use tokio::sync::{Notify, oneshot};

/// The number of clients whose departure is remembered after their session has ended.
const DEPARTURES_MAX: usize = 100_000;

#[derive(Default)]
pub(crate) struct RegionTasks {
    /// `None` while the link is disabled, or has no `region` settings.
    pub(crate) running: Mutex<Option<Box<Running>>>,
    pub(crate) has_claims: Notify,
    pub(crate) has_logins: Notify,
}

pub(crate) struct Running {
    /// Tells this run of the task from the next.
    pub(crate) id: u64,
    pub(crate) started: Instant,
    pub(crate) partner: Partner,
    /// Since when the other region is unreachable.
    pub(crate) failing_since: Option<Instant>,
    pub(crate) claims: Claims<oneshot::Sender<()>>,
    /// The names of the changed logins, if this cluster is their source.
    pub(crate) logins: Unsent<Arc<str>>,
    /// Why the other region does not store them.
    pub(crate) logins_problem: Option<Reason>,
    pub(crate) path_failures: PathFailures,
    pub(crate) alarm: RegionAlarm,
    pub(crate) unsynced: UnsyncedStatus,
    /// By the hash of the client ID. `None` if the client has returned.
    pub(crate) departures: FifoMap<u64, Option<Departure>, DEPARTURES_MAX>,
}

impl Running {
    pub(crate) fn new(started: Instant) -> Self {
        let (partner, claims, logins, logins_problem, alarm, unsynced, departures) =
            Default::default();
        let (id, failing_since) = (rand::random(), None);
        Self {
            id,
            started,
            partner,
            failing_since,
            claims,
            logins,
            logins_problem,
            path_failures: PathFailures::default(),
            alarm,
            unsynced,
            departures,
        }
    }
}

impl RegionTasks {
    pub(crate) fn with<T>(&self, visit: impl FnOnce(&mut Running) -> T) -> Option<T> {
        self.running.lock().as_deref_mut().map(visit)
    }
}
