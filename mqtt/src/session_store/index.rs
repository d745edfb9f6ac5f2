//! In-memory index of the journal: which records are still needed, and which can be purged.
//!
//! The log is truncated only from its start. An op that undoes an earlier op therefore need not be
//! kept: by the time it is purged, the earlier op has been purged too.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use spanmq_session::{JournalOp, MessageId, QoS};

use super::bodies::Bodies;
use super::deliveries::{Deliveries, Delivery};

/// A session is compacted when it has more than this many long-lived records, such as subscription
/// changes.
const SLACK_RECORDS: usize = 1_024;

/// Maps sessions and message bodies to the journal records that they need.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) bodies: Bodies,
    sessions: spanmq_hash::HashMap<Arc<str>, Journal>,
    /// The sessions, ordered by their [`Journal::first`].
    firsts: BTreeMap<u64, Arc<str>>,
    open: OpenQos2,
    /// The messages that sessions referred to before a full copy of their state replaced their
    /// earlier journal records. These references keep the messages available until recovery has
    /// read all records.
    remembered: OldReferences,
}

/// QoS 2 messages that are not yet acknowledged to their publisher, with the sessions that have
/// received them. The publisher may still retransmit these messages.
#[derive(Debug, Default)]
struct OpenQos2(HashMap<MessageId, HashSet<Arc<str>>>);

impl OpenQos2 {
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

/// The messages that a session referred to before a full copy of its state replaced its earlier
/// journal records. The new records may need the same messages, so the references are released only
/// after those records are indexed.
#[derive(Debug, Default)]
pub(super) struct OldReferences {
    bodies: Vec<MessageId>,
    begun: Vec<(Arc<str>, MessageId)>,
}

impl OldReferences {
    pub(super) fn extend(&mut self, more: Self) {
        if self.bodies.is_empty() {
            self.bodies = more.bodies;
        } else {
            self.bodies.extend(more.bodies);
        }
        self.begun.extend(more.begun);
    }
}

/// The journal records that one session needs.
#[derive(Debug, Default)]
struct Journal {
    /// This session needs no journal record with a number below this one.
    first: u64,
    meta: Option<u64>,
    /// The numbers of the records that stay needed until the session is compacted: subscription
    /// changes, and finished QoS 2 deliveries whose publisher may retransmit the message.
    long_lived: Vec<u64>,
    deliveries: Deliveries,
    /// QoS 2 publishes from the client, by packet ID, until their PUBREL.
    inbound: HashMap<u16, Inbound>,
}

#[derive(Debug)]
struct Inbound {
    /// The ID of the client's QoS 2 message while it is being routed; `None` once all destinations
    /// hold it.
    begun: Option<MessageId>,
    record: u64,
}

impl Journal {
    fn keep_record(&mut self, sequence: u64) {
        if self.long_lived.last() != Some(&sequence) {
            self.long_lived.push(sequence);
        }
    }

    fn records(&self) -> impl Iterator<Item = u64> {
        let deliveries = self.deliveries.records();
        let inbound = self.inbound.values().map(|of| of.record);
        self.meta
            .into_iter()
            .chain(self.long_lived.iter().copied())
            .chain(deliveries)
            .chain(inbound)
    }

    fn needs(&self, op: &JournalOp, sequence: u64) -> bool {
        match op {
            JournalOp::Enqueued(entry) => {
                let delivery = self.deliveries.get(entry.seq);
                delivery.is_some_and(|of| of.message().is_some() && of.record() == sequence)
            }
            JournalOp::Released { seq, .. } => {
                let delivery = self.deliveries.get(*seq);
                delivery.is_some_and(|of| of.message().is_none() && of.record() == sequence)
            }
            JournalOp::Qos2Begun { packet_id, .. } | JournalOp::Qos2Received { packet_id } => {
                self.inbound.get(packet_id).is_some_and(|of| of.record == sequence)
            }
            _ => true,
        }
    }
}

/// The parts of the index that applying a session's op can change.
struct OpIndexer<'a> {
    client_id: &'a Arc<str>,
    journal: &'a mut Journal,
    bodies: &'a mut Bodies,
    open: &'a mut OpenQos2,
}

impl OpIndexer<'_> {
    fn op(&mut self, op: &JournalOp, record: u64) {
        match op {
            JournalOp::Meta(_) => self.journal.meta = Some(record),
            JournalOp::Subscribed { .. } | JournalOp::Unsubscribed(_) => {
                self.journal.keep_record(record)
            }
            JournalOp::Enqueued(entry) => {
                // Count the reference to the message body first, because releasing the replaced
                // delivery could otherwise free a body that both use.
                self.bodies.need(entry.message);
                let delivery = Delivery::queued(entry.seq, entry.message, record);
                let before = self.journal.deliveries.insert(delivery);
                self.finish_delivery(before);
                if entry.qos == QoS::ExactlyOnce {
                    self.open.took(entry.message, self.client_id);
                }
            }
            JournalOp::InFlight { seq, .. } => self.journal.deliveries.sent(*seq, record),
            JournalOp::Released { seq, .. } => {
                let before = self.journal.deliveries.insert(Delivery::released(*seq, record));
                self.finish_delivery(before);
            }
            JournalOp::Acked { seq, .. } | JournalOp::Dropped { seq } => {
                let before = self.journal.deliveries.remove(*seq);
                self.finish_delivery(before);
            }
            JournalOp::Took { message } => {
                self.open.took(*message, self.client_id);
                self.journal.keep_record(record);
            }
            JournalOp::Qos2Begun { packet_id, message } => {
                let begun = Inbound { begun: Some(*message), record };
                let before = self.journal.inbound.insert(*packet_id, begun);
                self.finish_inbound(before);
                self.open.begin(*message);
            }
            JournalOp::Qos2Received { packet_id } => {
                let received = Inbound { begun: None, record };
                let before = self.journal.inbound.insert(*packet_id, received);
                self.finish_inbound(before);
            }
            JournalOp::Qos2Done { packet_id } => {
                let before = self.journal.inbound.remove(packet_id);
                self.finish_inbound(before);
            }
        }
    }

    /// Releases the body of a finished delivery. While the publisher may retransmit the message,
    /// the record is kept as proof that the session has already received it.
    fn finish_delivery(&mut self, delivery: Option<Delivery>) {
        if let Some(delivery) = delivery
            && let Some(message) = delivery.message()
        {
            self.bodies.release(message);
            if self.open.contains(message) {
                self.journal.keep_record(delivery.record());
            }
        }
    }

    fn finish_inbound(&mut self, inbound: Option<Inbound>) {
        if let Some(message) = inbound.and_then(|inbound| inbound.begun) {
            self.open.end(message);
        }
    }
}

impl Index {
    /// Indexes the ops of one record. Returns true if the session should be compacted.
    pub(super) fn ops(&mut self, client_id: &Arc<str>, ops: &[JournalOp], sequence: u64) -> bool {
        if !self.sessions.contains_key(client_id) {
            let journal = Journal { first: sequence, ..Journal::default() };
            self.sessions.insert(client_id.clone(), journal);
            self.firsts.insert(sequence, client_id.clone());
        }
        let Some(journal) = self.sessions.get_mut(client_id) else { return false };
        let mut indexer =
            OpIndexer { client_id, journal, bodies: &mut self.bodies, open: &mut self.open };
        ops.iter().for_each(|op| indexer.op(op, sequence));
        journal.long_lived.len() > SLACK_RECORDS
    }

    /// Whether any QoS 2 publish is unacknowledged, and so may be retransmitted.
    pub(super) fn has_open(&self) -> bool {
        !self.open.0.is_empty()
    }

    /// The unacknowledged QoS 2 messages that a session has already received. The cost is linear in
    /// the number of unacknowledged publishes, which the Receive Maximum bounds for each publisher.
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
        for id in journal.deliveries.iter().filter_map(Delivery::message) {
            self.bodies.release(id);
        }
    }

    /// Forgets a session's journal records, because a full copy of its state replaces them from
    /// record `sequence` on. Returns the session's old message references, to be passed to
    /// [`Index::settle`] once the new records are indexed.
    pub(super) fn reset(&mut self, client_id: &Arc<str>, sequence: u64) -> OldReferences {
        let journal = self.sessions.entry(client_id.clone()).or_default();
        let mut before = std::mem::take(journal);
        let bodies = before.deliveries.clear();
        (journal.first, journal.deliveries) = (sequence, before.deliveries);
        if self.firsts.get(&before.first) == Some(client_id) {
            self.firsts.remove(&before.first);
        }
        self.firsts.insert(sequence, client_id.clone());
        let begun = before.inbound.into_values().filter_map(|inbound| inbound.begun);
        OldReferences { begun: begun.map(|id| (client_id.clone(), id)).collect(), bodies }
    }

    /// Releases the message references of a session's old journal records, once the full copy of
    /// its state that replaces those records is indexed.
    pub(super) fn settle(&mut self, before: OldReferences) {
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

    /// Keeps the message references of a session's replaced journal records until recovery has read
    /// the whole journal.
    pub(super) fn remember(&mut self, before: OldReferences) {
        self.remembered.extend(before);
    }

    /// Ends recovery, and releases the message references that `remember` kept for replaced journal
    /// records.
    pub(super) fn settle_remembered(&mut self) {
        let before = std::mem::take(&mut self.remembered);
        self.settle(before);
        self.bodies.end_reading();
    }

    /// The numbers of the records that a session needs, in order.
    pub(super) fn records_of(&self, client_id: &str) -> Vec<u64> {
        let journal = self.sessions.get(client_id);
        let mut records: Vec<_> = journal.into_iter().flat_map(Journal::records).collect();
        records.sort_unstable();
        records.dedup();
        records
    }

    /// Filters the ops of record `sequence` down to those that the session still needs.
    pub(super) fn retain_needed(&self, client_id: &str, sequence: u64, ops: &mut Vec<JournalOp>) {
        if let Some(journal) = self.sessions.get(client_id) {
            ops.retain(|op| journal.needs(op, sequence));
        }
    }

    /// A lower bound of the record numbers that are still needed.
    pub(super) fn oldest(&mut self) -> Option<u64> {
        let body = self.bodies.first().map(|(sequence, _)| sequence);
        let session = self.firsts.first_key_value().map(|(sequence, _)| *sequence);
        body.into_iter().chain(session).min()
    }

    /// The client ID of the session that needs the oldest journal record; `None` if a message body
    /// that is still needed is older.
    ///
    /// The cost is linear in the deliveries of each examined session. Each one's `first` is raised
    /// to the oldest record that it really needs, so that later calls skip it.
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
                // Drop the session from the index, because it needs no record: it is unknown or has
                // ended.
                None => self.forget(&client_id),
            }
        }
    }

    /// Number of sessions in the index.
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
    fn recovery_keeps_a_message_body_stored_later_than_the_delivery_that_needs_it() {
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
    fn qos_2_recipients_are_tracked_until_the_publish_is_acknowledged() {
        let mut index = Index::default();
        let message = MessageId([1; 16]);
        index.ops(&"p".into(), &[JournalOp::Qos2Begun { packet_id: 7, message }], 0);
        index.ops(&"a".into(), &[enqueued(1, 1)], 1);
        index.ops(&"a".into(), &[JournalOp::Acked { seq: 1, packet_id: 1 }], 2);
        assert_eq!(index.records_of("a"), [1], "the record is kept for recovery");
        index.reset(&"a".into(), 3);
        assert_eq!(index.taken_by("a"), HashSet::from([message]));
        assert!(index.taken_by("b").is_empty());
        let before = index.reset(&"p".into(), 4);
        index.ops(&"p".into(), &[JournalOp::Qos2Begun { packet_id: 7, message }], 5);
        index.settle(before);
        assert_eq!(index.taken_by("a"), HashSet::from([message]), "after the publisher's reset");
        index.ops(&"p".into(), &[JournalOp::Qos2Received { packet_id: 7 }], 6);
        assert!(index.taken_by("a").is_empty());
    }

    #[test]
    fn records_of_finished_deliveries_are_not_needed() {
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
    fn compaction_keeps_only_the_ops_of_a_journal_record_that_the_session_still_needs() {
        let mut index = Index::default();
        let mut ops = vec![meta(), enqueued(1, 1), enqueued(2, 2)];
        index.ops(&"a".into(), &ops, 0);
        index.ops(&"a".into(), &[JournalOp::Dropped { seq: 1 }], 1);
        index.retain_needed("a", 0, &mut ops);
        assert_eq!(ops, [meta(), enqueued(2, 2)]);
    }

    #[test]
    fn session_without_needed_records_is_removed_from_the_index() {
        let mut index = Index::default();
        index.ops(&"a".into(), &[JournalOp::Dropped { seq: 1 }], 0);
        assert_eq!((index.oldest_session(), index.sessions()), (None, 0));
    }
}
