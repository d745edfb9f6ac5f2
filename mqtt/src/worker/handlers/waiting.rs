//! Lists a session's waiting messages for an operator.

use spanmq_session::QueuePart;

use crate::lifetimes::limits_for;
use crate::query::QueuePage;
use crate::worker::context::SlotCx;

/// A page ends with the message that reaches this size.
const PAGE_BYTES: u64 = 1 << 20;

/// Lists the entries that follow `after`. `None` if the session has not arrived on this worker yet.
pub(crate) fn list(
    cx: &mut SlotCx<'_>,
    part: QueuePart,
    after: Option<u64>,
    limit: usize,
) -> Option<QueuePage> {
    if cx.slot.residence.is_expected() {
        return None;
    }
    let session = &cx.slot.session;
    let mut entries = session.waiting(part, after, limit + 1);
    let (listed, mut bytes) = (entries.len(), 0);
    entries.truncate(limit);
    entries.retain(|it| {
        let has_room = bytes < PAGE_BYTES;
        bytes += u64::from(it.entry.size);
        has_room
    });
    if entries.iter().any(|it| it.message.is_none()) {
        // The store must get what this tick has spilled before the caller asks for it.
        cx.home.store.send_now();
    }
    Some(QueuePage {
        has_more: entries.len() < listed,
        entries,
        count: session.waiting_count(part),
        oldest: session.waiting(part, None, 1).first().map(|it| it.entry.seq),
        expiry_max_s: limits_for(session.client_id(), &cx.home.limits).message_expiry_max_s,
        epoch: session.meta().epoch,
    })
}
