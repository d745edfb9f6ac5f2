//! Finds out when a QoS 0 event or will has reached other homes, which do not confirm such messages.
//!
//! A *marker* follows the message in its lane: a QoS 1 message for no subscriber, whose outcome shows
//! that the message has arrived.

use std::sync::Arc;

use spanmq_session::{Message, QoS};
use spanmq_state::NodeId;
use spanmq_topic::TopicName;
use tokio::sync::oneshot;

use crate::mailbox::Mailbox;
use crate::ports::{Done, Forward, Outcome, PeerMessage};
use crate::worker::context::WorkerCx;
use crate::worker::event_order::EVENT_WAIT_MAX;
use crate::worker::mail::{Mail, Task};
use crate::worker::partition::Partitions;
use crate::worker::source::Source;
use crate::worker::sys_topics;

pub(crate) fn is_marker(message: &PeerMessage) -> bool {
    !message.plain && message.groups.is_empty()
}

/// Sends a marker to each other home that subscribes to `topic`. `ticket` waits for them.
pub(crate) fn send_to_homes(
    worker: &mut WorkerCx,
    homes: &Partitions,
    topic: &TopicName,
    source: &Source,
    ticket: u32,
) {
    let others = other_homes_of(worker, homes, topic, source);
    send(worker, &others, topic, source.lane, ticket);
}

/// Sends a marker to each home on another node that subscribes to `topic`, if there is any.
pub(crate) fn send_to_peers(
    worker: &mut WorkerCx,
    homes: &Partitions,
    topic: &TopicName,
    source: &Source,
) -> Option<Sent> {
    let mut others = other_homes_of(worker, homes, topic, source);
    others.retain(|home| worker.shared.ports.peers.is_on_peer(*home));
    if others.is_empty() {
        return None;
    }
    let (answer, answered) = oneshot::channel::<()>();
    let ticket = worker.tickets.open_single(Done::new(move |_| drop(answer)));
    send(worker, &others, topic, source.lane, ticket);
    worker.tickets.release_in_batch(ticket, Outcome::Held);
    worker.flusher.arm();
    Some(Sent { answered, mailbox: worker.mailbox().clone() })
}

/// Markers that are on their way to other nodes.
pub(crate) struct Sent {
    answered: oneshot::Receiver<()>,
    mailbox: Mailbox<Mail>,
}

impl Sent {
    /// Runs `task` on this worker when all markers are answered, or after [`EVENT_WAIT_MAX`].
    pub(crate) fn then(self, task: Task) {
        tokio::task::spawn_local(async move {
            let _ = tokio::time::timeout(EVENT_WAIT_MAX, self.answered).await;
            self.mailbox.send(Mail::Task(task));
        });
    }
}

fn send(worker: &mut WorkerCx, homes: &[NodeId], topic: &TopicName, lane: u64, ticket: u32) {
    let empty = sys_topics::message(topic.clone(), String::new(), &mut worker.ids);
    let marker = Arc::new(Message { qos: QoS::AtLeastOnce, retain: false, ..empty });
    for home in homes {
        worker.tickets.hold(ticket);
        // With `elsewhere`, the queue of an unreachable home refuses the marker instead of
        // keeping it.
        let marker = Forward::to_groups(marker.clone(), Vec::new(), lane, true);
        worker.outbox.peers.of(*home).push(marker, Some(ticket));
    }
}

/// The other homes that have a subscriber or a member of a shared group for the topic.
fn other_homes_of(
    worker: &mut WorkerCx,
    homes: &Partitions,
    topic: &TopicName,
    source: &Source,
) -> Vec<NodeId> {
    let targets = worker.scratch.targets.get_or_insert_default();
    worker.routes.targets(topic, targets);
    let members = targets.groups.iter().flat_map(|group| group.members.iter());
    let mut others: Vec<_> =
        targets.nodes.iter().copied().chain(members.map(|(home, _)| *home)).collect();
    let own = source.home.and_then(|it| homes.get(it)).map(|it| it.cx.id);
    others.retain(|home| Some(*home) != own);
    others.sort_unstable();
    others.dedup();
    others
}
