//! Takes shared-group messages back from a session, for other members.

use std::sync::Arc;

use spanmq_topic::SharedFilter;

use super::Session;
use crate::inbox::Queued;
use crate::{JournalOp, Message, MessageId, QoS, Redispatch};

impl Session {
    /// Removes unacknowledged shared-subscription messages for redelivery to other members: all
    /// that are queued in memory, and in-flight QoS 1. Spilled messages stay, as does in-flight QoS
    /// 2, which may only go to this client [MQTT-4.8.2-4] [MQTT-4.8.2-5].
    ///
    /// Call it when the connection or session ends. Only messages for which `elsewhere` reports an
    /// available member are removed. Write the journal operation of each `Redispatch` once the
    /// other member has the message.
    pub fn reclaim_shared(
        &mut self,
        mut elsewhere: impl FnMut(&SharedFilter, &Message, QoS) -> bool,
        out: &mut Vec<Redispatch>,
    ) {
        self.reclaim_in_flight(&mut elsewhere, out);
        let journaled = self.is_persistent();
        self.inbox.retain(|queued| {
            let Some(mut redispatch) = redispatch(queued, &mut elsewhere) else { return true };
            if journaled && queued.entry.qos.is_acknowledged() {
                redispatch.op = Some(JournalOp::Dropped { seq: queued.entry.seq });
            }
            out.push(redispatch);
            false
        });
    }

    /// The shared-subscription messages that are in flight or queued in memory.
    pub fn shared_in_memory(&self) -> impl Iterator<Item = (&Arc<SharedFilter>, &Message)> {
        self.in_memory().filter_map(|it| Some((it.entry.shared.as_ref()?, &*it.message)))
    }

    /// The shared-subscription messages that are spilled to the store, each with its weight.
    #[must_use]
    pub fn spilled_shared(&self) -> Vec<(Arc<SharedFilter>, MessageId, u32)> {
        self.inbox
            .spilled_entries()
            .filter_map(|entry| Some((entry.shared?, entry.message, entry.size)))
            .collect()
    }

    fn reclaim_in_flight(
        &mut self,
        elsewhere: &mut impl FnMut(&SharedFilter, &Message, QoS) -> bool,
        out: &mut Vec<Redispatch>,
    ) {
        let mut index = 0;
        let mut ops = Vec::new();
        while let Some(flight) = self.window.unacked().get(index) {
            let queued = Some(&flight.queued).filter(|queued| queued.entry.qos == QoS::AtLeastOnce);
            match queued.and_then(|queued| redispatch(queued, elsewhere)) {
                Some(redispatch) => {
                    self.end_flight(index, &mut ops);
                    out.push(Redispatch { op: ops.pop(), ..redispatch });
                }
                None => index += 1,
            }
        }
    }
}

fn redispatch(
    queued: &Queued,
    elsewhere: &mut impl FnMut(&SharedFilter, &Message, QoS) -> bool,
) -> Option<Redispatch> {
    let shared = queued.entry.shared.as_ref();
    let filter = shared.filter(|shared| elsewhere(shared, &queued.message, queued.entry.qos))?;
    Some(Redispatch {
        filter: Arc::clone(filter),
        message: Arc::clone(&queued.message),
        qos: queued.entry.qos,
        op: None,
    })
}
