//! Streams the subscriptions of all persistent sessions in the cluster to the link actors that
//! announce them to remotes (W-12): first a snapshot of the session directory, then each change as
//! soon as this node applies it.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use spanmq_linking::ports::InterestStream;
use spanmq_linking::ports::{DurableEvent, DurableSubscription};
use spanmq_raft::{RaftNode, StateNotification};
use spanmq_state::Event;
use spanmq_supervisor::Supervisor;
use tokio::sync::Notify;

/// Number of sessions read per lock acquisition. Writers of the replicated state wait meanwhile.
const PAGE: usize = 4_096;

/// Distributes changes in the subscriptions of persistent sessions to one stream per link.
pub(crate) struct DurableHub {
    raft: RaftNode,
    streams: Mutex<Vec<Weak<Stream>>>,
}

#[derive(Default)]
struct Stream {
    pending: Mutex<Pending>,
    changed: Notify,
}

/// The subscription changes that a link has not read yet. Their number is bounded by the number of
/// subscriptions, because a newer change to a subscription replaces an older one.
#[derive(Default)]
struct Pending {
    /// The stream needs a fresh snapshot of the session directory.
    needs_snapshot: bool,
    changes: HashMap<DurableSubscription, bool>,
}

impl DurableHub {
    pub(crate) fn start(raft: &RaftNode, supervisor: &Supervisor) -> Arc<Self> {
        let hub = Arc::new(Self { raft: raft.clone(), streams: Mutex::default() });
        let followed = hub.clone();
        supervisor.spawn("persistent subscriptions", move || followed.clone().run());
        hub
    }

    async fn run(self: Arc<Self>) {
        let mut events = self.raft.events(|it| matches!(it, Event::PersistentSubscribed { .. }));
        // Give every link a fresh snapshot, because events may have been missed during a restart of
        // this task.
        self.resync();
        loop {
            match events.next().await {
                StateNotification::Events(events) => self.broadcast(&events),
                StateNotification::Missed => self.resync(),
            }
        }
    }

    /// Makes every link's stream of subscription changes start over with a fresh snapshot of the
    /// directory.
    fn resync(&self) {
        self.each(|pending| *pending = Pending { needs_snapshot: true, changes: HashMap::new() });
    }

    fn broadcast(&self, events: &[Event]) {
        let changes = events.iter().filter_map(|event| {
            let Event::PersistentSubscribed { client_id, filter, present } = event else {
                return None;
            };
            let filter = filter.parse().ok()?;
            Some((DurableSubscription { session: client_id.clone(), filter }, *present))
        });
        let changes: Vec<_> = changes.collect();
        if !changes.is_empty() {
            self.each(|pending| pending.changes.extend(changes.iter().cloned()));
        }
    }

    fn each(&self, change: impl Fn(&mut Pending)) {
        self.streams.lock().retain(|stream| {
            let Some(stream) = stream.upgrade() else { return false };
            change(&mut stream.pending.lock());
            stream.changed.notify_one();
            true
        });
    }

    pub(crate) fn follow(self: &Arc<Self>) -> Box<dyn InterestStream<DurableSubscription>> {
        let stream = Arc::new(Stream::default());
        stream.pending.lock().needs_snapshot = true;
        self.streams.lock().push(Arc::downgrade(&stream));
        Box::new(Follower { hub: self.clone(), stream })
    }

    /// Reads all persistent subscriptions from the directory. A concurrent change may appear both
    /// here and as an event, and consumers tolerate the duplicate.
    fn snapshot(&self) -> Vec<DurableSubscription> {
        let mut all = Vec::new();
        let mut after: Option<Arc<str>> = None;
        loop {
            let state = self.raft.state();
            let page = state.sessions().page(after.as_deref(), PAGE);
            for (client_id, session) in &page {
                all.extend(
                    session.subscriptions().iter().filter(|it| !it.is_suspended()).filter_map(
                        |subscription| {
                            let filter = subscription.filter.parse().ok()?;
                            Some(DurableSubscription { session: (*client_id).clone(), filter })
                        },
                    ),
                );
            }
            match page.last() {
                Some((last, _)) if page.len() == PAGE => after = Some((*last).clone()),
                _ => return all,
            }
        }
    }
}

struct Follower {
    hub: Arc<DurableHub>,
    stream: Arc<Stream>,
}

impl Follower {
    fn take(&self) -> Option<DurableEvent> {
        let mut pending = self.stream.pending.lock();
        let changes = std::mem::take(&mut pending.changes);
        if std::mem::take(&mut pending.needs_snapshot) {
            drop(pending);
            return Some(DurableEvent::Snapshot(self.hub.snapshot()));
        }
        (!changes.is_empty()).then(|| DurableEvent::Changes(changes.into_iter().collect()))
    }
}

impl InterestStream<DurableSubscription> for Follower {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = DurableEvent> + Send + '_>> {
        Box::pin(async {
            loop {
                if let Some(event) = self.take() {
                    return event;
                }
                self.stream.changed.notified().await;
            }
        })
    }
}
