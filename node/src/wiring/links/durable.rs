//! What the persistent sessions of the whole cluster want, for those who tell remotes of it
//! (W-12): the directory as it is, then each change as soon as it is applied here.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use spanmq_linking::ports::InterestStream;
use spanmq_linking::ports::{DurableEvent, DurableSubscription};
use spanmq_raft::{Heard, RaftNode};
use spanmq_state::Event;
use spanmq_supervisor::Supervisor;
use tokio::sync::Notify;

/// Sessions looked at in one go; writers of the state wait so long.
const PAGE: usize = 4_096;

/// Hands the changes to all who follow: one per link.
pub(crate) struct DurableHub {
    raft: RaftNode,
    streams: Mutex<Vec<Weak<Stream>>>,
}

#[derive(Default)]
struct Stream {
    pending: Mutex<Pending>,
    changed: Notify,
}

/// Bounded by the number of subscriptions: a newer change replaces an older one.
#[derive(Default)]
struct Pending {
    /// The directory has to be read anew.
    anew: bool,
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
        // What came between two runs is not known.
        self.anew();
        loop {
            match events.next().await {
                Heard::Events(events) => self.tell(&events),
                Heard::Missed => self.anew(),
            }
        }
    }

    /// Anything may have changed.
    fn anew(&self) {
        self.each(|pending| *pending = Pending { anew: true, changes: HashMap::new() });
    }

    fn tell(&self, events: &[Event]) {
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
        stream.pending.lock().anew = true;
        self.streams.lock().push(Arc::downgrade(&stream));
        Box::new(Follower { hub: self.clone(), stream })
    }

    /// What changes meanwhile comes as a change, too: whoever follows takes it as said twice.
    fn look(&self) -> Vec<DurableSubscription> {
        let mut all = Vec::new();
        let mut after: Option<Arc<str>> = None;
        loop {
            let state = self.raft.state();
            let page = state.sessions().page(after.as_deref(), PAGE);
            for (client_id, session) in &page {
                all.extend(session.subscriptions().iter().filter_map(|subscription| {
                    let filter = subscription.filter.parse().ok()?;
                    Some(DurableSubscription { session: (*client_id).clone(), filter })
                }));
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
        if std::mem::take(&mut pending.anew) {
            drop(pending);
            return Some(DurableEvent::Snapshot(self.hub.look()));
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
