//! The requests that wait for a journal's task, and what the task reports about itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_segment::DiskSpace;
use tokio::sync::{Notify, oneshot};

use super::home::HomeJournal;
use super::journal::loads::Load;
use super::journal::{Flags, Journal};
use super::records::StoreBatch;

/// Interval for retrying a failed journal while no other writes arrive.
const RETRY: Duration = Duration::from_secs(1);

pub(super) enum Request {
    Write(StoreBatch),
    Load(Load),
    Inspect(Box<dyn FnOnce(&Journal) + Send>),
    /// Ends the task. It drops the enclosed sender once it has closed the journal files, which wakes
    /// the caller.
    Stop(Option<oneshot::Sender<()>>),
}

/// The queue is bounded indirectly: publishers wait for their acknowledgements, within the Receive
/// Maximum.
#[derive(Default)]
pub(super) struct Queue {
    pending: Mutex<Pending>,
    arrived: Notify,
    pub(super) flags: Arc<Flags>,
    /// The records to write last.
    pub(super) handover: Mutex<Vec<Vec<u8>>>,
    pub(super) home: Arc<HomeJournal>,
    pub(super) space: DiskSpace,
}

#[derive(Default)]
struct Pending {
    requests: Vec<Request>,
    /// Whether the task looks for requests without being notified.
    is_busy: bool,
}

impl Queue {
    pub(super) fn new(home: Arc<HomeJournal>, space: DiskSpace) -> Self {
        Self { home, space, ..Self::default() }
    }

    pub(super) fn send(&self, request: Request) {
        let mut pending = self.pending.lock();
        if self.flags.stopped.fetch_or(matches!(request, Request::Stop(_)), Ordering::Relaxed) {
            return;
        }
        pending.requests.push(request);
        if !std::mem::replace(&mut pending.is_busy, true) {
            drop(pending);
            self.arrived.notify_one();
        }
    }

    /// Ends a round, waits for requests and moves them to `into`. It returns after `limit` even
    /// without a request, or after `RETRY` while writes are failing, so that the write is retried.
    pub(super) async fn take(&self, into: &mut Vec<Request>, limit: Option<Duration>) {
        let limit = if self.flags.failing.load(Ordering::Relaxed) { Some(RETRY) } else { limit };
        match limit {
            // Let the other journals take their turns.
            Some(Duration::ZERO) => tokio::task::yield_now().await,
            _ if !self.rest() => tokio::task::yield_now().await,
            Some(limit) => drop(tokio::time::timeout(limit, self.arrived.notified()).await),
            None => self.arrived.notified().await,
        }
        let mut pending = self.pending.lock();
        pending.is_busy = true;
        std::mem::swap(&mut pending.requests, into);
    }

    /// Marks the task as idle, unless requests are waiting.
    fn rest(&self) -> bool {
        let mut pending = self.pending.lock();
        pending.is_busy = !pending.requests.is_empty();
        !pending.is_busy
    }
}
