//! Moves a persistent session's queue out of memory, and reads it back from the journal (decision 51).
//! The budgets are in [`crate::memory`].

use crate::memory::Charge;
use crate::session_store::Loaded;
use crate::worker::context::SlotCx;

/// Charges the queue of an offline session to its budget, and unloads it if that is spent. Call
/// it after the session's changes were passed to the store.
pub(crate) fn charge_offline(cx: &mut SlotCx<'_>) {
    let budget = cx.worker.shared.config.connections.memory_is_high.offline();
    if cx.slot.conn.is_some() {
        return;
    }
    let bytes = cx.slot.session.inbox_bytes();
    if bytes == 0 {
        cx.slot.memory.offline = None;
        return;
    }
    cx.slot.memory.offline.get_or_insert_with(|| Charge::new(budget)).set(bytes);
    if budget.is_spent() {
        unload_when_stored(cx);
    }
}

pub(crate) fn unload_when_stored(cx: &mut SlotCx<'_>) {
    if cx.home.store.is_enabled()
        && cx.slot.session.can_unload()
        && !std::mem::replace(&mut cx.slot.memory.is_unloading, true)
    {
        cx.home.unloading.push_back((cx.home.store.newest_batch(), cx.key));
    }
}

pub(crate) fn unload(cx: &mut SlotCx<'_>) {
    cx.slot.memory.is_unloading = false;
    // After a failed write, memory may have the only copy.
    if cx.slot.unsaved || !cx.slot.journaled || !cx.slot.session.can_unload() {
        return;
    }
    cx.slot.session.unload();
    cx.worker.shared.metrics.queue_unloads.inc();
    if cx.slot.conn.is_some() {
        refill(cx);
    } else {
        charge_offline(cx);
    }
}

/// Returns acknowledged messages to the budget, and reads more of a connected session's queue
/// once the part in memory has drained.
#[inline]
pub(crate) fn refill(cx: &mut SlotCx<'_>) {
    if let Some((charge, _)) = &mut cx.slot.memory.loaded {
        charge.set(charge.bytes().min(cx.slot.session.held_bytes()));
        if charge.bytes() == 0 {
            cx.slot.memory.loaded = None;
        }
    }
    if cx.slot.session.spilled_messages() == 0 || cx.slot.memory.is_waiting || !wants_read(cx) {
        return;
    }
    if cx.worker.reads.waiting.is_empty() && !cx.worker.memory().loaded().is_spent() {
        read_back(cx);
    } else {
        cx.slot.memory.is_waiting = true;
        cx.worker.reads.waiting.push_back(cx.key);
        cx.worker.shared.metrics.queue_reads_delayed.inc();
    }
}

/// Starts the read of a session that has waited for the budget.
pub(crate) fn end_wait(cx: &mut SlotCx<'_>) {
    cx.slot.memory.is_waiting = false;
    if wants_read(cx) {
        read_back(cx);
    }
}

fn wants_read(cx: &SlotCx<'_>) -> bool {
    // Above the high-water mark, only an acknowledgement makes room for the next message.
    let is_paced = cx.worker.memory().is_high() && cx.slot.session.in_flight() > 0;
    cx.slot.conn.is_some()
        && cx.home.store.is_enabled()
        && !is_paced
        && cx.slot.session.wants_refill(cx.worker.memory().read_bytes())
}

fn read_back(cx: &mut SlotCx<'_>) {
    let memory = &cx.worker.shared.config.connections.memory_is_high;
    let later = cx.later();

    let mut ids = Vec::new();
    let bytes = cx.slot.session.refill(memory.read_bytes(), &mut ids);
    let earlier = cx.slot.memory.loaded.take().map(|(charge, _)| charge);
    let mut charge = earlier.unwrap_or_else(|| Charge::new(memory.loaded()));
    charge.set(charge.bytes() + bytes);
    cx.slot.memory.loaded = Some((charge, cx.worker.now));
    cx.worker.reads.recent.push_back((cx.worker.now, cx.key));
    let rewritten = cx.home.qos2_history.bodies_rewritten;
    cx.home
        .store
        .load(ids, move |messages| later.run(move |cx| on_loaded(cx, messages, rewritten)));
}

/// Gives a session the messages that it has requested. One that the store lacks is dropped, so
/// its sender's retry must not count as a duplicate.
fn on_loaded(cx: &mut SlotCx<'_>, mut messages: Loaded, rewritten_before: u64) {
    if cx.home.qos2_history.bodies_rewritten != rewritten_before {
        // That retry may have come during the load. The session requests the rest again.
        messages.truncate(messages.iter().take_while(|(_, body)| body.is_some()).count());
    }
    let lost = messages.iter().filter(|(_, body)| body.is_none()).map(|(id, _)| *id).collect();
    cx.home.qos2_history.forget(&lost, cx.slot.session.client_id());
    cx.slot.session.loaded(messages, &mut cx.worker.scratch.ops);
    cx.journal();
    cx.mark_dirty();
    charge_offline(cx);
}
