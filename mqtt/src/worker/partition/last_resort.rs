//! Lets the queue of a shared group's member pass its base size, once all members are full (decision 94).

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, Message};
use spanmq_state::subgroup;
use spanmq_topic::SharedFilter;

use super::Partition;
use crate::worker::context::WorkerCx;
use crate::worker::groups::resorted;
use crate::worker::handlers::delivery;
use crate::worker::ticket::Matched;

impl Partition {
    /// Gives a message with a `last_resort` address to the first worker outside the bit mask `passed`
    /// that has a member whose queue can grow. The sender counts a drop.
    #[cold]
    pub(super) fn resort(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (address, passed): (&Arc<SharedFilter>, u64),
        ticket: Option<u32>,
    ) -> Matched {
        let Some(group) = resorted(address) else { return Matched::Nobody };
        if self.offer_surplus(worker, message, &group, ticket) {
            return Matched::Taken;
        }
        let (passed, chooser) = (passed | 1 << worker.id, &mut self.cx.groups.chooser);
        match chooser.choose_next(&self.cx.view, message, (&group, address), passed) {
            Some(to) => {
                let address = Some((address.clone(), passed));
                worker.deliver_to((to, self.cx.key), message, address, ticket);
            }
            None => worker.tickets.refuse(ticket, ReasonCode::QUOTA_EXCEEDED),
        }
        Matched::Asked
    }

    /// Offers the message in turn to the members on this worker. Returns whether one took it.
    pub(super) fn offer_surplus(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> bool {
        let mut tried = self.non_readers(worker, message, filter);
        while let Some((index, options)) = self.cx.table.pick(filter, message, &tried)
            && let Some(mut cx) = self.at_index(worker, index)
        {
            let needs_room = cx.slot.session.needs_room_for(message, message.qos.min(options.qos));
            if !cx.slot.unsaved
                && (needs_room || cx.slot.has_room())
                && delivery::offer(&mut cx, message, &options, ticket)
                    != Some(DropReason::QueueFull)
            {
                return true;
            }
            tried.push(u64::from(index));
        }
        false
    }

    /// Calls [`Self::offer_surplus`] for a message that can wait no longer, unless its sender will try
    /// other members.
    pub(super) fn offer_last(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> bool {
        message.qos.is_acknowledged()
            && subgroup::node_of(&filter.group).is_none()
            && self.has_all_members(worker, message, filter)
            && self.offer_surplus(worker, message, filter, ticket)
    }
}
