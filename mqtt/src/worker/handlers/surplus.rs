//! Counts the growth of a session's queue beyond its base size, and evicts from that part (decision 94).

use spanmq_session::{Delivered, Message, QueueSize, Session};

use super::{drops, memory};
use crate::worker::context::SlotCx;

/// Asks [`shed`] for the whole surplus.
pub(crate) const ALL: QueueSize = QueueSize { messages: u64::MAX, bytes: u64::MAX };

/// How many nodes store the session's queue.
pub(crate) fn copies(cx: &SlotCx<'_>) -> u64 {
    let is_stored = cx.slot.session.is_persistent() && cx.home.store.is_enabled();
    if is_stored { cx.home.shared.store.copies() } else { 0 }
}

/// Includes the session in the worker's reports.
pub(crate) fn list(cx: &mut SlotCx<'_>) {
    if !std::mem::replace(&mut cx.slot.memory.has_surplus, true) {
        cx.worker.surplus.listed.push(cx.key);
    }
}

/// Counts a message that was queued beyond the base size, and returns where it is.
#[inline(never)]
pub(super) fn note(cx: &mut SlotCx<'_>, message: &Message, is_spilled: bool) -> Delivered {
    list(cx);
    let copies = copies(cx);
    let memory = Session::surplus_memory(message, is_spilled, copies);
    cx.worker.surplus.charge(message.weight() as u64 * copies.min(1), memory);
    if is_spilled { Delivered::Spilled } else { Delivered::Queued }
}

/// Counts the growth of a clean session that is far behind, below its base size too.
#[cold]
pub(super) fn note_behind(cx: &mut SlotCx<'_>) {
    list(cx);
    let (bytes, counted) = (cx.slot.session.held_bytes(), cx.slot.memory.counted_bytes);
    cx.slot.memory.counted_bytes = bytes.max(counted);
    cx.worker.surplus.charge(0, bytes.saturating_sub(counted));
}

/// Evicts the oldest messages of the surplus, and returns their number.
pub(crate) fn shed(cx: &mut SlotCx<'_>, wanted: QueueSize, messages_max: u64) -> u64 {
    let shed = cx.slot.session.shed(wanted, messages_max, &mut cx.worker.scratch.ops);
    let dropped = cx.slot.session.take_drops();
    drops::count(cx, &dropped);
    cx.journal();
    if shed.bytes > 0 && copies(cx) > 0 {
        cx.worker.surplus.leaving.push((cx.home.key, cx.home.store.newest_batch(), shed.bytes));
    }
    memory::charge_offline(cx);
    memory::refill(cx);
    shed.messages
}
