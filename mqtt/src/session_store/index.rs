//! What the journal holds: which records are still needed, and what may go.
//!
//! A log is shortened from its beginning only. So an op that undoes an earlier one need not be
//! kept: when it goes, the earlier one has gone before.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use spanmq_session::{JournalOp, MessageId, QoS};

use super::bodies::Bodies;

/// A session is written anew when its subscriptions were changed by so many records.
const SLACK_RECORDS: usize = 1_024;

/// Records by what they are for.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) bodies: Bodies,
    sessions: hashbrown::HashMap<Arc<str>, Journal>,
    /// [`Journal::first`] of each session.
    firsts: BTreeMap<u64, Arc<str>>,
    open: Open,
    /// What ops before resets needed, while the journal is read.
    remembered: Before,
}

/// Messages of QoS 2 publishes that are not answered, with the sessions that have had them: their
/// publishers may repeat them.
#[derive(Debug, Default)]
struct Open(HashMap<MessageId, HashSet<Arc<str>>>);

impl Open {
    fn begin(&mut self, message: MessageId) {
        self.0.entry(message).or_default();
    }

    fn took(&mut self, message: MessageId, client_id: &Arc<str>) {
        if let Some(sessions) = self.0.get_mut(&message) {
            sessions.insert(client_id.clone());
        }
    }

    fn contains(&self, message: MessageId) -> bool {
        !self.0.is_empty() && self.0.contains_key(&message)
    }

    fn end(&mut self, message: MessageId) {
        self.0.remove(&message);
    }
}

/// What a session's ops before a reset needed. The ops behind it may need the same, so it is given
/// up only when they are in.
#[derive(Debug, Default)]
pub(super) struct Before {
    bodies: Vec<MessageId>,
    begun: Vec<(Arc<str>, MessageId)>,
}

impl Before {
    pub(super) fn extend(&mut self, more: Self) {
        self.bodies.extend(more.bodies);
        self.begun.extend(more.begun);
    }
}

/// The records that one session needs.
#[derive(Debug, Default)]
struct Journal {
    /// None of them is older.
    first: u64,
    meta: Option<u64>,
    /// With subscriptions, and with messages that a publisher may repeat.
    lasting: Vec<u64>,
    /// By their number.
    deliveries: hashbrown::HashMap<u64, Delivery>,
    /// QoS 2 publishes of the client, by packet id, until they are released.
    inbound: HashMap<u16, Inbound>,
}

#[derive(Debug)]
struct Delivery {
    /// None: its client has it, and its packet id is not free yet.
    message: Option<MessageId>,
    record: u64,
    /// With its packet id, once it is sent.
    sent: Option<u64>,
}

#[derive(Debug)]
struct Inbound {
    /// None: all destinations hold it.
    begun: Option<MessageId>,
    record: u64,
}

impl Journal {
    fn lasts(&mut self, sequence: u64) {
        if self.lasting.last() != Some(&sequence) {
            self.lasting.push(sequence);
        }
    }

    fn records(&self) -> impl Iterator<Item = u64> {
        let deliveries = self.deliveries.values();
        let deliveries = deliveries.flat_map(|of| std::iter::once(of.record).chain(of.sent));
        let inbound = self.inbound.values().map(|of| of.record);
        self.meta.into_iter().chain(self.lasting.iter().copied()).chain(deliveries).chain(inbound)
    }

    fn needs(&self, op: &JournalOp, sequence: u64) -> bool {
        match op {
            JournalOp::Enqueued(entry) => {
                let delivery = self.deliveries.get(&entry.seq);
                delivery.is_some_and(|of| of.message.is_some() && of.record == sequence)
            }
            JournalOp::Released { seq, .. } => {
                let delivery = self.deliveries.get(seq);
                delivery.is_some_and(|of| of.message.is_none() && of.record == sequence)
            }
            JournalOp::Qos2Begun { packet_id, .. } | JournalOp::Qos2Received { packet_id } => {
                self.inbound.get(packet_id).is_some_and(|of| of.record == sequence)
            }
            _ => true,
        }
    }
}

/// What an op may change.
struct Learner<'a> {
    client_id: &'a Arc<str>,
    journal: &'a mut Journal,
    bodies: &'a mut Bodies,
    open: &'a mut Open,
}

impl Learner<'_> {
    fn op(&mut self, op: &JournalOp, record: u64) {
        match op {
            JournalOp::Meta(_) => self.journal.meta = Some(record),
            JournalOp::Subscribed { .. } | JournalOp::Unsubscribed(_) => self.journal.lasts(record),
            JournalOp::Enqueued(entry) => {
                // Before the former one ends, which may need the same body.
                self.bodies.need(entry.message);
                let delivery = Delivery { message: Some(entry.message), record, sent: None };
                let before = self.journal.deliveries.insert(entry.seq, delivery);
                self.over(before);
                if entry.qos == QoS::ExactlyOnce {
                    self.open.took(entry.message, self.client_id);
                }
            }
            JournalOp::InFlight { seq, .. } => {
                if let Some(delivery) = self.journal.deliveries.get_mut(seq) {
                    delivery.sent = Some(record);
                }
            }
            JournalOp::Released { seq, .. } => {
                let delivery = Delivery { message: None, record, sent: None };
                let before = self.journal.deliveries.insert(*seq, delivery);
                self.over(before);
            }
            JournalOp::Acked { seq, .. } | JournalOp::Dropped { seq } => {
                let before = self.journal.deliveries.remove(seq);
                self.over(before);
            }
            JournalOp::Took { message } => {
                self.open.took(*message, self.client_id);
                self.journal.lasts(record);
            }
            JournalOp::Qos2Begun { packet_id, message } => {
                let begun = Inbound { begun: Some(*message), record };
                let before = self.journal.inbound.insert(*packet_id, begun);
                self.answered(before);
                self.open.begin(*message);
            }
            JournalOp::Qos2Received { packet_id } => {
                let received = Inbound { begun: None, record };
                let before = self.journal.inbound.insert(*packet_id, received);
                self.answered(before);
            }
            JournalOp::Qos2Done { packet_id } => {
                let before = self.journal.inbound.remove(packet_id);
                self.answered(before);
            }
        }
    }

    /// The body is needed no more. While its publisher may repeat it, the record has to stay: it
    /// tells that the session has had it.
    fn over(&mut self, delivery: Option<Delivery>) {
        if let Some(Delivery { message: Some(message), record, .. }) = delivery {
            self.bodies.release(message);
            if self.open.contains(message) {
                self.journal.lasts(record);
            }
        }
    }

    fn answered(&mut self, inbound: Option<Inbound>) {
        if let Some(message) = inbound.and_then(|inbound| inbound.begun) {
            self.open.end(message);
        }
    }
}

impl Index {
    /// Learns the ops of one record. True: the session has many more records than it needs.
    pub(super) fn ops(&mut self, client_id: &Arc<str>, ops: &[JournalOp], sequence: u64) -> bool {
        if !self.sessions.contains_key(client_id) {
            let journal = Journal { first: sequence, ..Journal::default() };
            self.sessions.insert(client_id.clone(), journal);
            self.firsts.insert(sequence, client_id.clone());
        }
        let Some(journal) = self.sessions.get_mut(client_id) else { return false };
        let mut learner =
            Learner { client_id, journal, bodies: &mut self.bodies, open: &mut self.open };
        ops.iter().for_each(|op| learner.op(op, sequence));
        journal.lasting.len() > SLACK_RECORDS
    }

    /// Whether any publisher may repeat what sessions have had.
    pub(super) fn has_open(&self) -> bool {
        !self.open.0.is_empty()
    }

    /// What a session has had of QoS 2 publishes that are not answered. Cost: their number, which
    /// the receive maximum of the publishers bounds.
    pub(super) fn taken_by(&self, client_id: &str) -> HashSet<MessageId> {
        let taken = self.open.0.iter().filter(|(_, sessions)| sessions.contains(client_id));
        taken.map(|(message, _)| *message).collect()
    }

    pub(super) fn forget(&mut self, client_id: &str) {
        let Some(journal) = self.sessions.remove(client_id) else { return };
        self.firsts.remove(&journal.first);
        for id in journal.inbound.into_values().filter_map(|inbound| inbound.begun) {
            self.open.end(id);
        }
        for id in journal.deliveries.into_values().filter_map(|delivery| delivery.message) {
            self.bodies.release(id);
        }
    }

    /// A session's ops begin anew; yields what its deliveries needed, to be given to
    /// [`Index::settle`] once the new ops are in.
    pub(super) fn reset(&mut self, client_id: &Arc<str>, sequence: u64) -> Before {
        let new = Journal { first: sequence, ..Journal::default() };
        let before = self.sessions.insert(client_id.clone(), new).unwrap_or_default();
        if self.firsts.get(&before.first) == Some(client_id) {
            self.firsts.remove(&before.first);
        }
        self.firsts.insert(sequence, client_id.clone());
        let begun = before.inbound.into_values().filter_map(|inbound| inbound.begun);
        let bodies = before.deliveries.into_values().filter_map(|delivery| delivery.message);
        Before {
            begun: begun.map(|id| (client_id.clone(), id)).collect(),
            bodies: bodies.collect(),
        }
    }

    /// Gives up what the ops before a reset needed.
    pub(super) fn settle(&mut self, before: Before) {
        for id in before.bodies {
            self.bodies.release(id);
        }
        for (client_id, id) in before.begun {
            let inbound = self.sessions.get(&client_id).map(|journal| &journal.inbound);
            let mut inbound = inbound.into_iter().flat_map(HashMap::values);
            if !inbound.any(|of| of.begun == Some(id)) {
                self.open.end(id);
            }
        }
    }

    /// Keeps what a reset gave up until everything was read.
    pub(super) fn remember(&mut self, before: Before) {
        self.remembered.extend(before);
    }

    /// Everything was read.
    pub(super) fn settle_remembered(&mut self) {
        let before = std::mem::take(&mut self.remembered);
        self.settle(before);
        self.bodies.end_reading();
    }

    /// The records that a session needs, in order.
    pub(super) fn records_of(&self, client_id: &str) -> Vec<u64> {
        let journal = self.sessions.get(client_id);
        let mut records: Vec<_> = journal.into_iter().flat_map(Journal::records).collect();
        records.sort_unstable();
        records.dedup();
        records
    }

    /// Leaves of the ops in one of these records those that the session needs.
    pub(super) fn retain_needed(&self, client_id: &str, sequence: u64, ops: &mut Vec<JournalOp>) {
        if let Some(journal) = self.sessions.get(client_id) {
            ops.retain(|op| journal.needs(op, sequence));
        }
    }

    /// No record that is needed is older.
    pub(super) fn oldest(&mut self) -> Option<u64> {
        let body = self.bodies.first().map(|(sequence, _)| sequence);
        let session = self.firsts.first_key_value().map(|(sequence, _)| *sequence);
        body.into_iter().chain(session).min()
    }

    /// The session with the oldest record that is needed, if no body is older.
    ///
    /// Cost: the deliveries of each session that is looked at; each of these is further down then.
    pub(super) fn oldest_session(&mut self) -> Option<Arc<str>> {
        loop {
            let (&first, client_id) = self.firsts.first_key_value()?;
            if self.bodies.first().is_some_and(|(sequence, _)| sequence < first) {
                return None;
            }
            let client_id = client_id.clone();
            let journal = self.sessions.get_mut(&client_id)?;
            match journal.records().min() {
                Some(needed) if needed == first => return Some(client_id),
                Some(needed) => {
                    journal.first = needed;
                    self.firsts.remove(&first);
                    self.firsts.insert(needed, client_id);
                }
                // Ops of a session that is not known, or no more.
                None => self.forget(&client_id),
            }
        }
    }

    /// How many sessions there are.
    pub(super) fn sessions(&self) -> usize {
        self.sessions.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use spanmq_session::{InboxEntry, SessionExpiry, SessionMeta, SubscriptionIds};

    fn enqueued(seq: u64, id: u8) -> JournalOp {
        JournalOp::Enqueued(InboxEntry {
            seq,
            message: MessageId([id; 16]),
            size: 1,
            qos: QoS::ExactlyOnce,
            retain: false,
            ids: SubscriptionIds::None,
            shared: None,
        })
    }

    fn meta() -> JournalOp {
        let expiry = SessionExpiry::After(60);
        JournalOp::Meta(SessionMeta { epoch: 1, owner: None, expiry, offline_since_ms: None })
    }

    #[test]
    fn a_body_that_cleaning_has_moved_behind_its_delivery_is_needed_all_the_same() {
        let mut index = Index::default();
        let id = MessageId([1; 16]);
        index.ops(&"a".into(), &[enqueued(1, 1)], 0);
        index.bodies.found(id, 1, 10);
        index.settle_remembered();
        assert_eq!(index.bodies.sequence_of(id), Some(1));
        index.ops(&"a".into(), &[JournalOp::Acked { seq: 1, packet_id: 1 }], 2);
        assert_eq!((index.bodies.sequence_of(id), index.bodies.bytes()), (None, 0));
    }

    #[test]
    fn who_has_had_a_message_is_known_until_its_publisher_cannot_repeat_it() {
        let mut index = Index::default();
        let message = MessageId([1; 16]);
        index.ops(&"p".into(), &[JournalOp::Qos2Begun { packet_id: 7, message }], 0);
        index.ops(&"a".into(), &[enqueued(1, 1)], 1);
        index.ops(&"a".into(), &[JournalOp::Acked { seq: 1, packet_id: 1 }], 2);
        assert_eq!(index.records_of("a"), [1], "the next run has to know it, too");
        index.reset(&"a".into(), 3);
        assert_eq!(index.taken_by("a"), HashSet::from([message]));
        assert!(index.taken_by("b").is_empty());
        let before = index.reset(&"p".into(), 4);
        index.ops(&"p".into(), &[JournalOp::Qos2Begun { packet_id: 7, message }], 5);
        index.settle(before);
        assert_eq!(index.taken_by("a"), HashSet::from([message]), "the publisher's new form");
        index.ops(&"p".into(), &[JournalOp::Qos2Received { packet_id: 7 }], 6);
        assert!(index.taken_by("a").is_empty());
    }

    #[test]
    fn what_is_over_needs_no_record() {
        let mut index = Index::default();
        let flight = JournalOp::InFlight { seq: 1, packet_id: 1 };
        index.ops(&"a".into(), &[meta(), enqueued(1, 1)], 0);
        index.ops(&"a".into(), &[enqueued(2, 2)], 1);
        index.ops(&"a".into(), &[meta()], 2);
        index.ops(&"a".into(), &[flight], 3);
        assert_eq!(index.records_of("a"), [0, 1, 2, 3]);
        index.ops(&"a".into(), &[JournalOp::Released { seq: 1, packet_id: 1 }], 4);
        assert_eq!(index.records_of("a"), [1, 2, 4]);
        index.ops(&"a".into(), &[JournalOp::Acked { seq: 1, packet_id: 1 }], 5);
        index.ops(&"a".into(), &[JournalOp::Dropped { seq: 2 }], 6);
        assert_eq!(index.records_of("a"), [2]);
        assert_eq!((index.oldest(), index.oldest_session()), (Some(0), Some("a".into())));
        assert_eq!(index.oldest(), Some(2));
    }

    #[test]
    fn of_a_record_only_what_is_needed_is_taken_over() {
        let mut index = Index::default();
        let mut ops = vec![meta(), enqueued(1, 1), enqueued(2, 2)];
        index.ops(&"a".into(), &ops, 0);
        index.ops(&"a".into(), &[JournalOp::Dropped { seq: 1 }], 1);
        index.retain_needed("a", 0, &mut ops);
        assert_eq!(ops, [meta(), enqueued(2, 2)]);
    }

    #[test]
    fn a_session_that_only_has_ended_ops_is_no_session() {
        let mut index = Index::default();
        index.ops(&"a".into(), &[JournalOp::Dropped { seq: 1 }], 0);
        assert_eq!((index.oldest_session(), index.sessions()), (None, 0));
    }
}
