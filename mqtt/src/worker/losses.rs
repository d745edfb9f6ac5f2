//! Reports the acknowledged messages that a worker gives up.

use spanmq_queue::HolderKind;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_session::{Message, Overflow};
use spanmq_topic::SharedFilter;

use super::context::WorkerCx;
use super::slot::Slot;
use crate::routing::group::whole_group;

#[cold]
pub(super) fn of_session(worker: &WorkerCx, slot: &Slot, lost: &LossCounts) {
    let holder = HolderKind::Session.named(slot.client.client_id.clone());
    worker.shared.losses.add(worker.id, holder, lost);
}

#[cold]
pub(super) fn of_group(worker: &WorkerCx, filter: &SharedFilter, reason: LossReason) {
    let name = whole_group(filter).as_ref().unwrap_or(filter).to_string();
    worker.shared.losses.add(worker.id, HolderKind::Group.named(name), &LossCounts::of(reason, 1));
}

/// Like [`of_group`], for a message of any QoS.
pub(super) fn of_group_message(
    worker: &WorkerCx,
    (message, filter): (&Message, &SharedFilter),
    reason: LossReason,
) {
    if message.qos.is_acknowledged() {
        of_group(worker, filter, reason);
    }
}

/// Reports a message for a group whose members are all full, unless its publisher gets a refusal.
pub(super) fn of_full_group(worker: &WorkerCx, dropped: (&Message, &SharedFilter)) {
    if worker.limits.overflow == Overflow::DropOldest {
        of_group_message(worker, dropped, LossReason::QueueFull);
    }
}
