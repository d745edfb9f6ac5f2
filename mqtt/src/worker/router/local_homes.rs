//! Decides how one worker's messages reach the homes that this node serves. Does no I/O.
//!
//! They go *directly* to the sessions, and are kept here until the home confirms them. If it leaves the
//! node first, they enter its queue, like any others that a former primary has left unanswered.
//!
//! A home that has just arrived may still have messages in that queue. To keep their order, new ones
//! are *held* until the queue has drained.

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_topic::SharedFilter;

use crate::ports::{Forward, HomeId};
use crate::worker::mail::HomeKey;
use crate::worker::peer_batch::PeerBatch;
use crate::worker::source::Source;

/// Waiting messages are joined into batches of this size, because a queue takes only so many batches.
const BATCH_MESSAGES: usize = 512;

#[derive(Default)]
pub(super) struct LocalHomes {
    /// In the order of their arrival.
    served: Vec<Served>,
    /// The Receive Maximum of the publishers bounds their number.
    unconfirmed: slab::Slab<Unconfirmed>,
    /// Numbers the direct messages, and the questions whether a queue has drained.
    count: u64,
}

struct Served {
    id: HomeId,
    key: HomeKey,
    /// `None` once messages go directly.
    holding: Option<Holding>,
}

struct Holding {
    /// The number of the first question that was asked after the last batch had entered the queue.
    question: u64,
    batches: Vec<PeerBatch>,
}

/// The number of a question whether the queue of a home has drained.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Question {
    pub(super) home: HomeId,
    number: u64,
}

/// A message, and which of a home's subscribers it is for.
pub(super) struct Addressed {
    pub(super) message: Arc<Message>,
    /// The shared group and its [`Forward::elsewhere`], or `None` for non-shared subscriptions.
    pub(super) group: Option<(Arc<SharedFilter>, bool)>,
    pub(super) lane: u64,
}

impl Addressed {
    pub(super) fn into_forward(self) -> Forward {
        let Some((filter, elsewhere)) = self.group else {
            return Forward::plain(self.message, self.lane);
        };
        let groups = vec![(filter.group.clone(), filter.filter.as_str().into())];
        Forward::to_groups(self.message, groups, self.lane, elsewhere)
    }
}

struct Unconfirmed {
    home: HomeKey,
    number: u64,
    /// The message and its publisher's ticket. `None` once both have passed to the queue.
    sent: Option<(Addressed, u32)>,
}

/// Where a batch goes.
pub(super) enum Way {
    Direct(HomeKey, PeerBatch),
    Queue(PeerBatch),
    Held,
}

impl LocalHomes {
    /// Adds a home. Its messages are held until the returned question has an answer.
    pub(super) fn add(&mut self, id: HomeId, key: HomeKey) -> Question {
        self.count += 1;
        let holding = Some(Holding { question: self.count, batches: Vec::new() });
        self.served.push(Served { id, key, holding });
        Question { home: id, number: self.count }
    }

    /// Removes a home. Returns the messages that must enter its queue, in order, and the tickets of
    /// unconfirmed QoS 0 messages. The next primary could not recognize those as duplicates.
    pub(super) fn remove(&mut self, key: HomeKey) -> (Vec<PeerBatch>, Vec<u32>) {
        let (mut batches, mut unrepeatable) = (Vec::new(), Vec::new());
        let Some(at) = self.served.iter().position(|it| it.key == key) else {
            return (batches, unrepeatable);
        };
        let Served { id, holding, .. } = self.served.remove(at);
        let all = self.unconfirmed.iter_mut().filter(|(_, it)| it.home == key);
        let mut sent = Vec::from_iter(all.filter_map(|(_, it)| Some((it.number, it.sent.take()?))));
        sent.sort_unstable_by_key(|(number, _)| *number);
        for (_, (sent, ticket)) in sent {
            if sent.message.qos.is_acknowledged() {
                let mut batch = PeerBatch::new(id);
                batch.push(sent.into_forward(), Some(ticket));
                append(&mut batches, batch);
            } else {
                unrepeatable.push(ticket);
            }
        }
        batches.extend(holding.into_iter().flat_map(|it| it.batches));
        (batches, unrepeatable)
    }

    /// The keys of the served homes.
    pub(super) fn keys(&self) -> Vec<HomeKey> {
        self.served.iter().map(|it| it.key).collect()
    }

    /// The home that this node has served for the longest time.
    pub(super) fn first(&self) -> Option<HomeKey> {
        self.served.first().map(|it| it.key)
    }

    /// The home whose own view of its subscribers is used besides the replicated routes, which may lag
    /// or be withheld: the source's, or else the [first](Self::first).
    #[inline]
    pub(super) fn near(&self, source: &Source) -> Option<HomeKey> {
        source.home.or_else(|| self.first())
    }

    pub(super) fn key_of(&self, id: HomeId) -> Option<HomeKey> {
        self.served.iter().find(|it| it.id == id).map(|it| it.key)
    }

    /// The key of a home whose messages go directly.
    #[inline]
    pub(super) fn direct(&self, id: HomeId) -> Option<HomeKey> {
        self.served.iter().find(|it| it.id == id && it.holding.is_none()).map(|it| it.key)
    }

    pub(super) fn way_of(&mut self, batch: PeerBatch) -> Way {
        match self.served.iter_mut().find(|it| it.id == batch.home) {
            None => Way::Queue(batch),
            Some(Served { key, holding: None, .. }) => Way::Direct(*key, batch),
            Some(Served { holding: Some(holding), .. }) => {
                append(&mut holding.batches, batch);
                Way::Held
            }
        }
    }

    /// Limits how long messages are held. Returns the batches that must enter their queues now, and
    /// the questions to ask after that.
    pub(super) fn end_holding(&mut self) -> (Vec<PeerBatch>, Vec<Question>) {
        let (mut batches, mut questions) = (Vec::new(), Vec::new());
        for Served { id, holding, .. } in &mut self.served {
            let Some(holding) = holding else { continue };
            if !holding.batches.is_empty() {
                self.count += 1;
                holding.question = self.count;
                batches.append(&mut holding.batches);
            }
            questions.push(Question { home: *id, number: holding.question });
        }
        (batches, questions)
    }

    /// Handles the answer that a queue has drained. Unless batches have entered it since the question,
    /// messages go directly from now on, and first the returned ones.
    pub(super) fn drained(&mut self, question: Question) -> Vec<PeerBatch> {
        let served = self.served.iter_mut().find(|it| it.id == question.home);
        let holding = served.and_then(|it| it.holding.take_if(|it| it.question == question.number));
        holding.map(|it| it.batches).unwrap_or_default()
    }

    /// Keeps a direct message until [`Self::confirm`] is called with the returned index.
    pub(super) fn keep(&mut self, home: HomeKey, sent: Addressed, ticket: u32) -> u32 {
        self.count += 1;
        let entry = Unconfirmed { home, number: self.count, sent: Some((sent, ticket)) };
        u32::try_from(self.unconfirmed.insert(entry)).expect("fewer than 2^32 messages")
    }

    /// Forgets a message that has its outcome. Returns its ticket, unless the queue has taken it over.
    pub(super) fn confirm(&mut self, index: u32) -> Option<u32> {
        Some(self.unconfirmed.try_remove(index as usize)?.sent?.1)
    }
}

fn append(batches: &mut Vec<PeerBatch>, mut batch: PeerBatch) {
    match batches.last_mut().filter(|last| last.tickets.len() < BATCH_MESSAGES) {
        Some(last) => {
            last.forwards.append(&mut batch.forwards);
            last.tickets.append(&mut batch.tickets);
        }
        None => batches.push(batch),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::groups::sample;

    const KEY: HomeKey = HomeKey { index: 0, generation: 1 };

    fn message() -> Addressed {
        Addressed { message: sample().0, group: None, lane: 0 }
    }

    fn batch(ticket: u32) -> PeerBatch {
        let mut batch = PeerBatch::new(7);
        batch.push(message().into_forward(), Some(ticket));
        batch
    }

    fn tickets(batches: &[PeerBatch]) -> Vec<u32> {
        batches.iter().flat_map(PeerBatch::awaited).collect()
    }

    #[test]
    fn messages_for_a_new_home_are_held_until_its_queue_has_drained() {
        let mut homes = LocalHomes::default();
        assert!(matches!(homes.way_of(batch(1)), Way::Queue(_)));
        let question = homes.add(7, KEY);
        assert!(matches!(homes.way_of(batch(2)), Way::Held) && homes.direct(7).is_none());
        assert_eq!(tickets(&homes.drained(question)), [2]);
        assert!(matches!(homes.way_of(batch(3)), Way::Direct(KEY, _)));
    }

    #[test]
    fn answer_does_not_count_if_batches_have_entered_the_queue_since_its_question() {
        let mut homes = LocalHomes::default();
        let early = homes.add(7, KEY);
        homes.way_of(batch(1));
        let (queued, questions) = homes.end_holding();
        homes.drained(early);
        assert_eq!((tickets(&queued), homes.direct(7)), (vec![1], None));
        homes.end_holding();
        homes.drained(questions[0]);
        assert_eq!(homes.direct(7), Some(KEY));
    }

    #[test]
    fn many_small_ticks_enter_the_queue_as_few_batches() {
        let mut homes = LocalHomes::default();
        homes.add(7, KEY);
        (0..10_000).for_each(|ticket| _ = homes.way_of(batch(ticket)));
        let (queued, _) = homes.end_holding();
        assert_eq!((queued.len(), tickets(&queued)), (20, Vec::from_iter(0..10_000)));
    }

    #[test]
    fn unconfirmed_qos_0_message_is_not_sent_again() {
        let (mut homes, mut sent) = (LocalHomes::default(), message());
        homes.add(7, KEY);
        Arc::make_mut(&mut sent.message).qos = spanmq_session::QoS::AtMostOnce;
        homes.keep(KEY, sent, 5);
        let (batches, unrepeatable) = homes.remove(KEY);
        assert_eq!((batches.len(), unrepeatable), (0, vec![5]));
    }

    #[test]
    fn answer_from_before_a_home_has_left_does_not_count_when_it_returns() {
        let mut homes = LocalHomes::default();
        let early = homes.add(7, KEY);
        homes.way_of(batch(1));
        assert_eq!(tickets(&homes.remove(KEY).0), [1]);
        homes.add(7, HomeKey { generation: 2, ..KEY });
        homes.drained(early);
        assert_eq!(homes.direct(7), None);
    }

    #[test]
    fn unconfirmed_messages_enter_the_queue_in_order_and_late_outcomes_are_ignored() {
        let mut homes = LocalHomes::default();
        let question = homes.add(7, KEY);
        homes.drained(question);
        let [first, second] = [1, 2].map(|ticket| homes.keep(KEY, message(), ticket));
        assert_eq!(homes.confirm(first), Some(1));
        assert_eq!(homes.keep(KEY, message(), 3), first, "the index is reused");
        assert_eq!(tickets(&homes.remove(KEY).0), [2, 3]);
        assert_eq!(homes.confirm(second), None);
    }
}
