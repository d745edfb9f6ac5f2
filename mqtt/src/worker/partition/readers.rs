//! Tells which members of a shared group on this worker may read a message (decision 83).

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_topic::SharedFilter;

use super::Partition;
use crate::worker::context::WorkerCx;
use crate::worker::groups::queue_without;
use crate::worker::mail::SlotKey;
use crate::worker::slot::Slot;

impl Partition {
    /// The group's members on this worker, each with whether it is online and may read the message.
    fn readers<'a>(
        &'a self,
        worker: &'a WorkerCx,
        message: &'a Message,
        filter: &'a SharedFilter,
    ) -> impl Iterator<Item = (u32, &'a Slot, bool, bool)> {
        let rules = &*worker.shared.ports.authorize;
        self.cx.table.members(filter).filter_map(move |(index, options)| {
            let slot = self.slots.get(self.slots.key_of(index)?)?;
            let is_online = slot.conn.is_some() && !options.is_restored();
            Some((index, slot, is_online, !slot.withholds(rules, &message.topic, options.qos)))
        })
    }

    /// The slots of the members that may not read the message.
    pub(crate) fn non_readers(
        &self,
        worker: &WorkerCx,
        message: &Message,
        filter: &SharedFilter,
    ) -> Vec<u64> {
        let others = self.readers(worker, message, filter).filter(|(.., may_read)| !may_read);
        others.map(|(index, ..)| index.into()).collect()
    }

    /// The slots to skip once a member may not read the message. They include offline members that
    /// would drop it, because a reader may be online elsewhere.
    pub(super) fn skipped(
        &self,
        worker: &WorkerCx,
        message: &Message,
        filter: &SharedFilter,
    ) -> Vec<u64> {
        let keeps = |slot: &Slot| {
            message.qos.is_acknowledged()
                || slot.session.accepts_qos0()
                || slot.residence.is_expected()
        };
        let all = self.readers(worker, message, filter);
        all.filter(|(_, slot, _, may_read)| !(*may_read && keeps(slot)))
            .map(|it| it.0.into())
            .collect()
    }

    /// Whether a connected member on this worker, other than `besides`, may read the message.
    pub(crate) fn has_online_reader(
        &self,
        worker: &WorkerCx,
        (message, filter): (&Message, &SharedFilter),
        besides: Option<SlotKey>,
    ) -> bool {
        self.readers(worker, message, filter).any(|(index, _, is_online, may_read)| {
            may_read && is_online && besides.is_none_or(|it| it.index != index)
        })
    }

    /// The backlog in which the message waits while the members that may read it are full.
    #[inline(never)]
    pub(super) fn queue_of(
        &self,
        worker: &WorkerCx,
        message: &Message,
        filter: &Arc<SharedFilter>,
    ) -> Arc<SharedFilter> {
        match &self.non_readers(worker, message, filter)[..] {
            [] => filter.clone(),
            skipped => queue_without(filter, skipped),
        }
    }
}
