//! Compacts the journal ops of a session to the shortest equivalent list.

use std::borrow::Cow;
use std::collections::HashSet;

use spanmq_session::{InboxEntry, JournalOp, MessageId, OpList};

/// Removes the ops that later ops have undone. Also drops ops that depend on missing ones, which a
/// full disk refused, so that the result can always be replayed.
///
/// `taken` holds the unacknowledged QoS 2 messages that the session has received. They are recorded
/// even after delivery, because the publisher may retransmit them.
///
/// Returns an empty list if the session's metadata is missing.
pub(super) fn reduce(ops: OpList, taken: HashSet<MessageId>) -> OpList {
    let outcome = finished(&ops);
    let Some(meta) = outcome.meta else { return OpList::default() };
    let mut reduced = OpList::from_iter([meta]);
    let mut waiting = spanmq_hash::HashSet::default();
    let mut packet_ids = HashSet::new();
    for op in ops.into_ops() {
        let keep = match &op {
            JournalOp::Enqueued(entry) => {
                !outcome.ended.contains(&entry.seq)
                    && !outcome.released.contains(&entry.seq)
                    && (!outcome.recurring.contains(&entry.seq) || waiting.insert(entry.seq))
            }
            JournalOp::InFlight { seq, packet_id } => {
                waiting.remove(seq) && *packet_id != 0 && packet_ids.insert(*packet_id)
            }
            JournalOp::Released { seq, packet_id } => {
                !outcome.ended.contains(seq) && *packet_id != 0 && packet_ids.insert(*packet_id)
            }
            _ => false,
        };
        if keep {
            reduced.push(op);
        }
    }
    reduced.extend(outcome.subscriptions);
    reduced.extend(outcome.received);
    reduced.extend(outcome.begun);
    reduced.extend(took(taken));
    reduced
}

/// Builds the `Took` ops, which record the QoS 2 messages that a session has already received.
pub(super) fn took(taken: HashSet<MessageId>) -> impl Iterator<Item = JournalOp> {
    let mut taken: Vec<_> = taken.into_iter().collect();
    taken.sort_unstable();
    taken.into_iter().map(|message| JournalOp::Took { message })
}

/// The final state of deliveries, subscriptions and inbound QoS 2 flows after all ops.
#[derive(Default)]
struct Finished {
    meta: Option<JournalOp>,
    /// The entries that were sent, or may have been enqueued twice. The others need no tracking.
    recurring: spanmq_hash::HashSet<u64>,
    ended: spanmq_hash::HashSet<u64>,
    released: spanmq_hash::HashSet<u64>,
    subscriptions: Vec<JournalOp>,
    received: Vec<JournalOp>,
    begun: Vec<JournalOp>,
}

impl Finished {
    fn end_routing(&mut self, packet_id: u16) {
        self.begun.retain(
            |kept| !matches!(kept, JournalOp::Qos2Begun { packet_id: of, .. } if *of == packet_id),
        );
    }
}

/// The last `Subscribed` op of each topic filter, omitting filters that were later unsubscribed.
fn subscriptions(ops: &[Cow<'_, JournalOp>]) -> Vec<JournalOp> {
    let mut seen = spanmq_hash::HashSet::default();
    let last = ops.iter().rev().map(|op| &**op).filter(|op| match op {
        JournalOp::Subscribed { filter, .. } => seen.insert(filter),
        JournalOp::Unsubscribed(filter) => {
            seen.insert(filter);
            false
        }
        _ => false,
    });
    let mut last: Vec<_> = last.cloned().collect();
    last.reverse();
    last
}

fn finished(ops: &OpList) -> Finished {
    let (mut found, mut changes, mut highest) = (Finished::default(), Vec::new(), None);
    for op in ops.iter() {
        match &*op {
            JournalOp::Meta(_) => found.meta = Some(op.into_owned()),
            JournalOp::Subscribed { .. } | JournalOp::Unsubscribed(_) => changes.push(op),
            JournalOp::Enqueued(entry) if Some(entry.seq) > highest => highest = Some(entry.seq),
            JournalOp::Enqueued(InboxEntry { seq, .. }) | JournalOp::InFlight { seq, .. } => {
                found.recurring.insert(*seq);
            }
            JournalOp::Acked { seq, .. } | JournalOp::Dropped { seq } => {
                found.ended.insert(*seq);
            }
            JournalOp::Released { seq, .. } => {
                found.released.insert(*seq);
            }
            JournalOp::Qos2Begun { packet_id, .. } => {
                found.end_routing(*packet_id);
                found.begun.push(op.into_owned());
            }
            JournalOp::Qos2Received { packet_id } => {
                found.end_routing(*packet_id);
                found.received.push(op.into_owned());
            }
            JournalOp::Qos2Done { packet_id } => {
                found.end_routing(*packet_id);
                found.received.retain(|kept| {
                    !matches!(kept, JournalOp::Qos2Received { packet_id: of } if of == packet_id)
                });
            }
            JournalOp::Took { .. } => {}
        }
    }
    Finished { subscriptions: subscriptions(&changes), ..found }
}

#[cfg(test)]
mod tests {
    use super::*;
    use spanmq_session::{QoS, SessionExpiry, SessionMeta, SubscriptionIds};

    fn reduce(ops: Vec<JournalOp>) -> Vec<JournalOp> {
        reduce_with(ops, HashSet::new())
    }

    fn reduce_with(ops: Vec<JournalOp>, taken: HashSet<MessageId>) -> Vec<JournalOp> {
        super::reduce(ops.into_iter().collect(), taken).into_ops().collect()
    }

    fn meta() -> JournalOp {
        let expiry = SessionExpiry::After(60);
        JournalOp::Meta(SessionMeta { epoch: 1, owner: None, expiry, offline_since_ms: None })
    }

    fn enqueued(seq: u64) -> JournalOp {
        JournalOp::Enqueued(InboxEntry {
            seq,
            message: MessageId([seq as u8; 16]),
            size: 1,
            qos: QoS::AtLeastOnce,
            retain: false,
            ids: SubscriptionIds::None,
            shared: None,
        })
    }

    #[test]
    fn compaction_removes_all_ops_of_acknowledged_messages() {
        let flight = JournalOp::InFlight { seq: 1, packet_id: 1 };
        let acked = JournalOp::Acked { seq: 1, packet_id: 1 };
        let ops = vec![meta(), enqueued(1), flight, enqueued(2), acked, meta()];
        assert_eq!(reduce(ops), [meta(), enqueued(2)]);
    }

    #[test]
    fn compaction_keeps_only_the_packet_id_of_a_released_qos_2_delivery() {
        let flight = JournalOp::InFlight { seq: 1, packet_id: 7 };
        let released = JournalOp::Released { seq: 1, packet_id: 7 };
        let ops = vec![meta(), enqueued(1), flight, released.clone()];
        assert_eq!(reduce(ops), [meta(), released]);
    }

    #[test]
    fn compaction_drops_journal_operations_that_depend_on_missing_ones() {
        let flight = JournalOp::InFlight { seq: 5, packet_id: 7 };
        assert_eq!(reduce(vec![meta(), flight.clone(), enqueued(6)]), [meta(), enqueued(6)]);
        assert!(reduce(vec![flight, enqueued(6)]).is_empty());
    }

    #[test]
    fn compaction_keeps_a_received_qos_2_message_id_while_the_publisher_may_retransmit() {
        let took = JournalOp::Took { message: MessageId([1; 16]) };
        let flight = JournalOp::InFlight { seq: 1, packet_id: 1 };
        let ops = vec![meta(), enqueued(1), flight, JournalOp::Acked { seq: 1, packet_id: 1 }];
        let taken = HashSet::from([MessageId([1; 16])]);
        let once = reduce_with(ops, taken.clone());
        assert_eq!(once, [meta(), took]);
        assert_eq!(reduce_with(once.clone(), taken), once);
        assert_eq!(reduce(once), [meta()]);
    }

    #[test]
    fn compaction_keeps_an_inbound_qos_2_flow_until_it_is_acknowledged() {
        let begun = JournalOp::Qos2Begun { packet_id: 3, message: MessageId([1; 16]) };
        assert_eq!(reduce(vec![meta(), begun.clone()]), [meta(), begun.clone()]);
        let received = JournalOp::Qos2Received { packet_id: 3 };
        assert_eq!(reduce(vec![meta(), begun.clone(), received.clone()]), [meta(), received]);
        assert_eq!(reduce(vec![meta(), begun, JournalOp::Qos2Done { packet_id: 3 }]), [meta()]);
    }

    #[test]
    fn compaction_keeps_one_of_two_equal_entries_and_tracks_no_others() {
        let ops = vec![meta(), enqueued(1), enqueued(3), enqueued(1), enqueued(4)];
        assert_eq!(Vec::from_iter(finished(&ops.iter().cloned().collect()).recurring), [1]);
        assert_eq!(reduce(ops), [meta(), enqueued(1), enqueued(3), enqueued(4)]);
    }

    #[test]
    fn compaction_is_idempotent() {
        let ops = vec![
            meta(),
            enqueued(1),
            enqueued(2),
            JournalOp::InFlight { seq: 1, packet_id: 1 },
            JournalOp::Qos2Received { packet_id: 3 },
        ];
        let once = reduce(ops);
        assert_eq!(reduce(once.clone()), once);
    }
}
