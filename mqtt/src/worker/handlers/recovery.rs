//! Completes a session that was rebuilt from the journal, and continues its timers.

use std::sync::Arc;
use std::time::Duration;

use super::{drops, replays};
use crate::clock::{expiry_clock_ms_at, unix_ms};
use crate::session_store::handover::{Messages, Volatile};
use crate::worker::context::SlotCx;
use crate::worker::denied::Denied;
use crate::worker::timers::Due;

/// A will that is overdue by more than this is left to the leader, which starts to publish wills 5 s
/// after their time.
const OVERDUE_MAX_MS: u64 = 3_000;

/// Completes a session that was rebuilt from the journal.
pub(crate) fn restore(cx: &mut SlotCx<'_>, volatile: Volatile, messages: &Messages) {
    let Volatile { mut client, qos0, replays, dropped, is_full, denied } = volatile;

    if cx.slot.client.principal != client.principal {
        return;
    }
    if let Some(grant) = client.grant.as_ref().and_then(|it| it.without_rights(unix_ms())) {
        Arc::make_mut(&mut client).grant = Some(grant.into());
    }
    (cx.slot.client, cx.slot.dropped, cx.slot.denied) = (client, dropped, Denied(denied));
    cx.slot.session.restore_qos0(qos0, |id| messages.get(&id).cloned());
    for saved in replays {
        let context = cx.home.replayer.context(cx.worker.now, &cx.slot.session);
        cx.slot.replays.get_or_insert_default().restore(&context, saved);
    }
    let drops = cx.slot.session.take_drops();
    drops::count(cx, &drops);
    if is_full {
        drops::mark_full(cx);
    }
}

pub(crate) fn continue_timers(cx: &mut SlotCx<'_>) {
    let (now, now_ms) = (cx.worker.now, expiry_clock_ms_at(cx.worker.now));

    cx.slot.was_cut_off = cx.slot.session.meta().offline_since_ms.is_none();
    cx.slot.session.start_expiry(now_ms, &mut cx.worker.scratch.ops);
    // The client may have left under an earlier release, or a site under another limit.
    let (stored, limits) = (cx.slot.session.meta().expiry, &cx.worker.limits);
    let usual = limits.written.of_recovered(stored);
    let expiry = crate::lifetimes::expiry_for(&cx.slot.client.client_id, usual, limits);
    if expiry != stored && expiry.is_persistent() {
        cx.slot.session.set_expiry(expiry, &mut cx.worker.scratch.ops);
        super::closing::report_expiry(cx);
    }
    let meta = cx.slot.session.meta();
    let now_ms = crate::clock::since_start_ms(now_ms, meta.offline_since_ms);
    cx.slot.ends_at = meta.time_left(now_ms).and_then(|left| now.checked_add(left));
    // The directory has the delay that the client asked for, without the configured limit.
    let delay_max_ms = u64::from(cx.worker.limits.will_delay_max_s) * 1_000;
    let latest_ms = meta.offline_since_ms.unwrap_or(now_ms).saturating_add(delay_max_ms);
    let will = cx.home.shared.ports.directory.delayed_will(&cx.slot.client.client_id, meta.epoch);
    cx.slot.will_due = will
        .and_then(|(due_at_ms, _)| will_delay_left(due_at_ms.min(latest_ms), now_ms))
        .and_then(|left| now.checked_add(left));
    for (at, due) in [(cx.slot.will_due, Due::Will), (cx.slot.ends_at, Due::SessionEnd)] {
        if let Some(at) = at {
            cx.worker.timers.add(at, cx.key, due);
        }
    }
    cx.journal();
    replays::resume(cx);
    super::suspension::restore(cx);
}

/// How long a new primary waits before it publishes a will. `None` if the leader publishes it.
fn will_delay_left(due_at_ms: u64, now_ms: u64) -> Option<Duration> {
    (now_ms.saturating_sub(due_at_ms) <= OVERDUE_MAX_MS)
        .then(|| Duration::from_millis(due_at_ms.saturating_sub(now_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_primary_takes_a_will_unless_the_leader_may_be_publishing_it() {
        let left = [4_000, 11_000, 15_000].map(|now_ms| will_delay_left(10_000, now_ms));
        assert_eq!(left, [Some(Duration::from_secs(6)), Some(Duration::ZERO), None]);
    }
}
