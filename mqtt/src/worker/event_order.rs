//! Tracks each `disconnected` event until its destinations have it, so that the client's next
//! connection can hold back its `connected` event until then.
//!
//! Events are QoS 0, so other homes do not confirm them. A *marker* therefore follows the event in
//! its lane: a QoS 1 message for no subscriber, whose outcome shows that the event has arrived. QoS 0
//! wills use markers too.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_session::{Message, QoS};
use spanmq_state::NodeId;
use spanmq_topic::TopicName;
use tokio::sync::{oneshot, watch};

use super::mail::{HomeKey, Mail};
use super::source::Source;
use super::ticket::Owner;
use super::{Worker, lane_of, sys_topics};
use crate::ports::{Done, Forward, LinkForward, Outcome, Outcomes, PeerMessage};

/// The longest time for which a connection waits for the `disconnected` event of its predecessor.
pub const EVENT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The clients of one home whose `disconnected` events are in transit. Each event holds a receiver
/// of its client's channel. The queues for workers, peers and links bound the number of events.
#[derive(Debug, Default)]
pub(crate) struct PendingEvents(Mutex<HashMap<Arc<str>, watch::Sender<()>>>);

impl PendingEvents {
    /// Records an event of this client, until the returned callback is answered or dropped.
    fn begin(self: &Arc<Self>, client_id: Arc<str>) -> Done<Outcomes> {
        let event = self.0.lock().entry(client_id.clone()).or_default().subscribe();
        let this = self.clone();
        Done::new(move |_| {
            let mut pending = this.0.lock();
            drop(event);
            if pending.get(&client_id).is_some_and(watch::Sender::is_closed) {
                pending.remove(&client_id);
            }
        })
    }

    /// Waits until none of the client's events is in transit.
    pub(crate) async fn delivered(&self, client_id: &str) {
        let events = self.0.lock().get(client_id).cloned();
        if let Some(events) = events {
            events.closed().await;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl Worker {
    /// Sends a `disconnected` event to its subscribers and links, and tracks it until they have it.
    pub(super) fn send_tracked(
        &mut self,
        (home, client_id): (HomeKey, &Arc<str>),
        for_subscribers: Option<Arc<Message>>,
        for_links: Option<LinkForward>,
    ) {
        if for_subscribers.is_none() && for_links.is_none() {
            return;
        }
        let Some(partition) = self.homes.get(home) else { return };
        let batch =
            self.cx.tickets.open_batch(1, partition.cx.shared.events.begin(client_id.clone()));
        let ticket = self.cx.tickets.open(Owner::Batch { batch, index: 0, is_publisher: true });
        self.cx.tickets.close_batch(batch);
        if let Some(forward) = for_links {
            self.cx.tickets.hold(ticket);
            self.cx.outbox.link(forward, Some(ticket));
        }
        if let Some(event) = for_subscribers {
            let source = Source::new(home, lane_of(client_id));
            // Bypass `publish`, which would make a message with a ticket wait for the lease.
            self.cx.tickets.hold(ticket);
            self.route_and_release(&event, &source, Some(ticket));
            let homes = self.other_homes_of(&event.topic, &source);
            self.send_markers(&homes, &event.topic, source.lane, ticket);
        }
        self.release(ticket, Outcome::Held);
    }

    /// Runs `then` when the QoS 0 messages of a lane that are queued for the subscribers of `topic` on
    /// other nodes have been routed there, or after [`EVENT_WAIT_MAX`].
    pub(super) fn when_routed(
        &mut self,
        (topic, source): (&TopicName, Source),
        then: impl FnOnce(&mut Self) + Send + 'static,
    ) {
        let mut homes = self.other_homes_of(topic, &source);
        homes.retain(|home| self.cx.shared.ports.peers.is_on_peer(*home));
        if homes.is_empty() {
            return then(self);
        }
        let (answer, answered) = oneshot::channel::<()>();
        let batch = self.cx.tickets.open_batch(1, Done::new(move |_| drop(answer)));
        let ticket = self.cx.tickets.open(Owner::Batch { batch, index: 0, is_publisher: true });
        self.cx.tickets.close_batch(batch);
        self.send_markers(&homes, topic, source.lane, ticket);
        self.release(ticket, Outcome::Held);
        self.cx.flusher.arm();
        let mailbox = self.cx.mailbox().clone();
        tokio::task::spawn_local(async move {
            let _ = tokio::time::timeout(EVENT_WAIT_MAX, answered).await;
            mailbox.send(Mail::Task(Box::new(then)));
        });
    }

    fn send_markers(&mut self, homes: &[NodeId], topic: &TopicName, lane: u64, ticket: u32) {
        let empty = sys_topics::message(topic.clone(), String::new(), &mut self.cx.ids);
        let marker = Arc::new(Message { qos: QoS::AtLeastOnce, retain: false, ..empty });
        for home in homes {
            self.cx.tickets.hold(ticket);
            // With `elsewhere`, the queue of an unreachable home refuses the marker instead of
            // keeping it.
            let marker = Forward::to_groups(marker.clone(), Vec::new(), lane, true);
            self.cx.outbox.peers.of(*home).push(marker, Some(ticket));
        }
    }

    /// The other homes that have a subscriber or a member of a shared group for the topic.
    fn other_homes_of(&mut self, topic: &TopicName, source: &Source) -> Vec<NodeId> {
        let targets = self.cx.scratch.targets.get_or_insert_default();
        self.cx.routes.targets(topic, targets);
        let members = targets.groups.iter().flat_map(|group| group.members.iter());
        let mut homes: Vec<_> =
            targets.nodes.iter().copied().chain(members.map(|(home, _)| *home)).collect();
        let own = source.home.and_then(|it| self.homes.get(it)).map(|it| it.cx.id);
        homes.retain(|home| Some(*home) != own);
        homes.sort_unstable();
        homes.dedup();
        homes
    }

    /// Ends the tick if a batch from another home has a marker, so that the events before it are
    /// in their subscribers' mailboxes when it is answered.
    pub(super) fn flush_for_markers(&mut self, batch: &[PeerMessage]) {
        if batch.iter().any(|it| !it.plain && it.groups.is_empty()) {
            self.catch_panic(Self::flush);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn wait_ends_when_all_events_of_the_client_are_answered_or_dropped() {
        let pending = Arc::new(PendingEvents::default());
        let [first, second, other] = ["a", "a", "b"].map(|id| pending.begin(id.into()));
        let mut wait = Box::pin(pending.delivered("a"));
        first.answer(Outcomes::All(Outcome::Held));
        assert_eq!((&mut wait).now_or_never(), None);
        drop(second);
        assert_eq!(wait.now_or_never(), Some(()));
        assert!(!pending.is_empty());
        drop(other);
        assert!(pending.is_empty());
    }
}
