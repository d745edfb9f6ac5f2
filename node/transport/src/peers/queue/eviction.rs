//! Evicts messages when the queue for a peer is full. The session directory shows which sessions
//! each message is for, and `spanmq_forward::eviction` chooses the messages.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use spanmq_forward::eviction::{Held, Interest, choose_evictions};
use spanmq_forward::{Event, Item, Loss};
use spanmq_mqtt::{FullQueues, TraceCause, trace_encoded_drop};
use spanmq_session::DropReason;
use spanmq_session::codec::decode_message;
use spanmq_state::{NodeId, State};
use spanmq_topic::{FilterTable, Subscription};

use super::PeerQueue;
use crate::spool::PeerSpool;
use crate::spool_work::Work;

/// Reports a dropped item to the running traces.
pub(super) fn trace_loss(item: &Item, loss: Loss) {
    let cause = match loss {
        Loss::QueueFull => TraceCause::PeerQueueFull,
        Loss::Unreachable => TraceCause::PeerUnreachable,
        Loss::PeerRemoved => TraceCause::PeerRemoved,
    };
    trace_encoded_drop(&item.message, item.rest.as_deref(), cause);
}

/// The messages to evict, and the sessions that lose them.
pub(super) struct Choice {
    sequences: Vec<u64>,
    losers: FullQueues,
}

/// An index of one node's sessions by topic filter and shared group.
#[derive(Default)]
struct Sessions {
    names: Vec<Arc<str>>,
    filters: FilterTable<u32>,
    groups: HashMap<(String, String), u32>,
    /// The sessions that subscribe to each topic filter or shared group. Filters, groups and
    /// sessions are all identified by index.
    of: Vec<Vec<u32>>,
}

impl Sessions {
    fn of_node(state: &State, node: NodeId) -> Self {
        let mut sessions = Self::default();
        let mut all = Vec::from_iter(state.sessions().of_home(node));
        all.sort_unstable_by_key(|(client_id, _)| *client_id);
        for (client_id, session) in all {
            let number = sessions.name(client_id.clone());
            for subscription in session.subscriptions() {
                // Skip shared subscriptions, because each queued message lists its target groups.
                let Ok(Subscription::Plain(filter)) = Subscription::parse(&subscription.filter)
                else {
                    continue;
                };
                let of = &mut sessions.of;
                let place = *sessions.filters.get_or_insert_with(&filter, || {
                    of.push(Vec::new());
                    of.len() as u32 - 1
                });
                if let Some(of) = of.get_mut(place as usize) {
                    of.push(number);
                }
            }
        }
        sessions
    }

    fn name(&mut self, name: Arc<str>) -> u32 {
        self.names.push(name);
        self.names.len() as u32 - 1
    }

    /// Returns the index of a shared group, adding it if needed. When choosing whose messages to
    /// evict, the whole group counts as one session.
    fn group(&mut self, group: &(String, String)) -> u32 {
        let group = (spanmq_state::subgroup::group_of(&group.0).to_owned(), group.1.clone());
        if let Some(place) = self.groups.get(&group) {
            return *place;
        }
        let number = self.name(format!("$share/{}/{}", group.0, group.1).into());
        self.of.push(vec![number]);
        let place = self.of.len() as u32 - 1;
        self.groups.insert(group, place);
        place
    }

    /// Returns the indexes of the filters and groups that a queued item matches.
    fn wanted(&mut self, item: &Item) -> Vec<u32> {
        let mut wanted: Vec<u32> = item.groups.iter().map(|group| self.group(group)).collect();
        if item.plain
            && let Ok(message) =
                decode_message(&item.message, spanmq_clock::Instant::now(), Duration::ZERO)
        {
            self.filters.for_each_match(&message.topic, |place| wanted.push(*place));
        }
        wanted.sort_unstable();
        wanted
    }
}

/// Chooses what to evict of the items that `visit` passes to its argument. Slow: it looks at every session
/// of the node and every item.
fn choose(state: &State, node: NodeId, visit: impl FnOnce(&mut dyn FnMut(&Item))) -> Choice {
    let mut sessions = Sessions::of_node(state, node);
    let (mut kinds, mut held) = (HashMap::<Vec<u32>, u32>::new(), Vec::new());
    visit(&mut |item| {
        let next = kinds.len() as u32;
        let kind = *kinds.entry(sessions.wanted(item)).or_insert(next);
        held.push(Held { sequence: item.sequence, size: item.message.len(), kind });
    });
    let mut kinds: Vec<_> = kinds.into_iter().collect();
    kinds.sort_unstable_by_key(|(_, kind)| *kind);
    let kinds = kinds.into_iter().map(|(wanted, _)| wanted).collect();
    let interest = Interest { sessions: sessions.names.len(), filters: sessions.of, kinds };
    let chosen = choose_evictions(&held, &interest);
    let mut losers = FullQueues::default();
    let names = chosen.losers.iter().filter_map(|number| sessions.names.get(*number as usize));
    names.for_each(|name| losers.add(name.clone()));
    Choice { sequences: chosen.sequences, losers }
}

impl PeerQueue {
    /// Starts choosing evictions on a blocking thread. The queue accepts no new batches until the
    /// result arrives.
    pub(super) fn choose(&mut self, items: Vec<Item>, stored: Vec<u64>) {
        let (node, state) = (self.node, State::clone(&self.common.raft.state()));
        self.choosing = Some(self.spool.read(move |spool: &PeerSpool| {
            // Ignore read errors: the choice is then among fewer items.
            let choice = choose(&state, node, |each| {
                items.iter().for_each(&mut *each);
                let _ = spool.read(&stored, |it| each(&it));
            });
            // The queue traces only the items that it has in memory.
            let mut chosen = stored;
            chosen.retain(|it| choice.sequences.binary_search(it).is_ok());
            let _ = spool.read(&chosen, |it| trace_loss(&it, Loss::QueueFull));
            choice
        }));
    }

    /// Evicts the chosen messages. `None` means that the selection failed; the queue then requests
    /// it again.
    pub(super) async fn evict(&mut self, choice: Option<Choice>) {
        self.choosing = None;
        let mut sequences = choice.map_or_else(Vec::new, |Choice { sequences, losers }| {
            tracing::debug!(
                node = self.node,
                count = sequences.len(),
                ?losers,
                "evicting from a full peer queue"
            );
            self.common.full.lock().insert(self.node, losers);
            sequences
        });
        self.handle(Event::Evict(sequences.clone())).await;
        // The queue keeps an item that is on its way to another group member.
        sequences.retain(|it| !self.outbound.machine().has_in_memory(*it));
        if !sequences.is_empty() {
            self.spool.add(Work::Evict { stream: self.outbound.stream, sequences });
        }
    }

    /// Adds to the node's counters what this queue has lost and refused since the last call.
    pub(super) fn count_losses(&mut self) {
        let (now, before) = (self.outbound.machine().stats(), self.counted);
        self.common.refused.add(now.refused_full - before.refused_full);
        if let Some(metrics) = self.common.broker.get().map(|broker| broker.metrics()) {
            let evicted = &metrics.dropped[DropReason::Evicted as usize];
            evicted.add(now.dropped_full - before.dropped_full);
            let unreachable = now.dropped_unreachable - before.dropped_unreachable;
            metrics.peer_unreachable_dropped.add(unreachable);
        }
        self.counted = now;
        if self.outbound.machine().is_half_empty() {
            self.common.full.lock().remove(&self.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use spanmq_session::codec::encode_message;
    use spanmq_session::{Message, MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS};
    use spanmq_state::command::{
        SessionCommand, SessionReply, Subscription as Put, SubscriptionChange,
    };
    use spanmq_state::{Batch, Changes, Command, Reply};
    use spanmq_topic::TopicName;

    use bytes::Bytes;

    use super::*;

    fn subscribe(state: &mut State, index: u64, client_id: &str, filter: &str) {
        let mut apply = |index, command| {
            let batch = Batch::new(vec![Command::Session(command)]);
            state.apply(index, &batch, &mut Changes::default()).remove(0)
        };
        let claim = SessionCommand::Claim {
            client_id: client_id.into(),
            node: 2,
            clean_start: false,
            principal: "p".into(),
            expiry_s: 600,
            persistent: true,
            will: None,
            at_ms: 0,
        };
        let Reply::Session(SessionReply::Claimed { epoch, .. }) = apply(index, claim) else {
            panic!("not claimed")
        };
        let put = Put { filter: filter.into(), options: 1, id: None };
        let (client_id, changes) = (client_id.into(), vec![SubscriptionChange::Put(put)]);
        apply(index + 1, SessionCommand::Subscriptions { client_id, epoch, changes });
    }

    fn item(sequence: u64, topic: &str, groups: &[(&str, &str)]) -> Item {
        let mut message = Vec::new();
        let made = Message {
            id: MessageId([1; 16]),
            topic: TopicName::new(topic).unwrap(),
            payload: Bytes::new(),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: Properties {
                correlation_data: Some(Bytes::new()),
                ..Properties::default()
            }
            .into(),
            from: "n1".into(),
            publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
            timestamp_ms: spanmq_clock::wall_ms(),
            received: spanmq_clock::Instant::now(),
            origin: Origin::Local,
            link_wait_s: 0,
            repeated: false,
        };
        encode_message(&made, spanmq_clock::Instant::now(), &mut message).unwrap();
        Item {
            sequence,
            lane: 0,
            plain: groups.is_empty(),
            groups: groups.iter().map(|(g, f)| ((*g).into(), (*f).into())).collect(),
            acknowledged: true,
            message: message.into(),
            rest: None,
            is_fanned_out: false,
        }
    }

    #[test]
    fn eviction_drops_messages_of_the_session_with_the_largest_backlog() {
        let mut state = State::default();
        subscribe(&mut state, 1, "everything", "#");
        subscribe(&mut state, 3, "alarms", "alarm/+");
        let mut items: Vec<Item> = (1..=8).map(|n| item(n, "alarm/1", &[])).collect();
        items.extend((9..=24).map(|n| item(n, "position/1", &[])));
        items.push(item(25, "job", &[("workers", "job")]));
        let choice = choose(&state, 2, |each| items.iter().for_each(each));
        assert_eq!(choice.sequences, [9, 10, 11, 12]);
        let names: Vec<_> = choice.losers.names.iter().map(|name| &**name).collect();
        assert_eq!(names, ["everything"]);
    }
}
