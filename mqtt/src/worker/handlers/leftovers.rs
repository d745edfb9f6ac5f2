//! Collects the undelivered shared-group messages of an ended session, so that other members get them.

use std::sync::Arc;

use spanmq_queue::loss::LossReason;
use spanmq_session::Message;
use spanmq_topic::SharedFilter;
use spanmq_trace::{Cause, Kind};

use super::surplus;
use crate::worker::context::{HomeCx, SlotCx, WorkerCx};
use crate::worker::mail::Mail;
use crate::worker::{losses, trace};

/// Call it before the session is removed.
pub(crate) fn keep(cx: &mut SlotCx<'_>) {
    // What is on disk is loaded at once, which memory allows only for the base size.
    if cx.slot.session.has_surplus() && cx.slot.session.has_spilled_shared() {
        surplus::shed(cx, surplus::ALL, u64::MAX);
    }
    let (mut in_memory, spilled) = (Vec::new(), cx.slot.session.spilled_shared());
    cx.slot.session.reclaim_shared(|_, _, _| true, &mut in_memory);
    in_memory
        .iter()
        .for_each(|it| trace::not_sent(&it.message, &cx.slot.client, Cause::Reassigned));
    in_memory.into_iter().for_each(|it| add(cx.worker, cx.home, it.filter, Some(it.message)));
    if spilled.is_empty() || !cx.home.store.is_enabled() {
        return;
    }
    let (filters, ids): (Vec<_>, Vec<_>) = spilled.into_iter().unzip();
    let (mailbox, home) = (cx.worker.mailbox().clone(), cx.home.key);
    cx.home.groups.leftovers.begin_load();
    cx.home.store.load(ids, move |messages| {
        mailbox.send(Mail::Task(Box::new(move |worker| {
            let Some(home) = worker.homes.cx(home) else { return };
            home.groups.leftovers.end_load();
            for (filter, (_, message)) in filters.into_iter().zip(messages) {
                add(&worker.cx, home, filter, message);
            }
        })));
    });
}

pub(super) fn add(
    worker: &WorkerCx,
    home: &mut HomeCx,
    filter: Arc<SharedFilter>,
    message: Option<Arc<Message>>,
) {
    match home.groups.leftovers.push(filter.clone(), message.clone()) {
        Ok(()) => worker.flusher.arm(),
        Err(reason) => {
            worker.shared.metrics.count_drop(reason);
            match &message {
                Some(it) => losses::of_group_message(worker, (it, &filter), LossReason::QueueFull),
                None => losses::of_group(worker, &filter, LossReason::Damaged),
            }
            message.inspect(|it| trace::message(it, Kind::Dropped, Some(Cause::SomeQueueFull)));
        }
    }
}
