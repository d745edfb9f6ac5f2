//! Measures a session's backlog, and reports what is lost when a session ends (decision 95).
//!
//! The message path keeps nothing for this. A spilled entry has no date, so the survey reads the first
//! message of such a queue from the store, once.

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_queue::HolderKind;
use spanmq_queue::backlog::{BACKLOG_AGE, Backlog, End, Filling, Limit};
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_session::{CloseCause, DropReason, InboxEntry, Message, QueuePart, WaitingEntry};
use spanmq_trace::Cause;

use super::{drops, surplus};
use crate::worker::close_reason::{Close, CloseReason};
use crate::worker::context::SlotCx;
use crate::worker::losses;
use crate::worker::slot::QueueDate;

/// What one read costs from the budget of [`measure`], besides its message.
const READ_BYTES: u64 = 4 << 10;
/// A clean session with fewer unsent messages has only ordinary traffic, whose loss raises no alarm.
const CLEAN_BACKLOG_MIN: u64 = 100;

/// `None` if nothing waits. It reads from the store only while `read_bytes` is not spent.
pub(crate) fn measure(cx: &mut SlotCx<'_>, read_bytes: &mut u64) -> Option<Backlog> {
    let (now, size) = (cx.worker.now, cx.slot.session.waiting_size());
    if size.messages == 0 {
        cx.slot.backlog = None;
        return None;
    }
    let first = |part| cx.slot.session.waiting(part, None, 1).pop();
    let (in_flight, queued) = (first(QueuePart::InFlight), first(QueuePart::Queued));
    // The age of a retained value says nothing about its wait.
    let sent_since = in_flight.filter(|it| !it.entry.retain).and_then(|it| it.message);
    let sent_since = sent_since.map(|it| it.arrived());
    let date = queued.and_then(|it| date_of_queue(cx, it, read_bytes));
    let since = sent_since.into_iter().chain(date.map(|it| it.since)).min();
    let age = since.map(|it| now.saturating_duration_since(it));

    let (session, watch) = (&cx.slot.session, cx.slot.backlog.get_or_insert_default());
    if age.is_some_and(|it| it < BACKLOG_AGE) {
        watch.filling = Filling::default();
    }
    let queued = session.queued_size();
    let by_size = watch.filling.end(now.since_boot_ms(), queued, session.queued_size_max());
    let by_age = date.filter(|it| it.is_capped).zip(session.age_max()).and_then(|(date, max)| {
        End::of_lifetime(Limit::Age, now.saturating_duration_since(date.since), max)
    });
    let by_expiry = cx.slot.ends_at.filter(|_| cx.slot.conn.is_none()).and_then(|at| {
        let lifetime = Duration::from_secs(session.meta().expiry.interval().into());
        let passed = lifetime.saturating_sub(at.saturating_duration_since(now));
        End::of_lifetime(Limit::SessionExpiry, passed, lifetime)
    });
    let end = End::first([by_size, by_age, by_expiry]).filter(|_| queued.messages > 0);
    let holder = HolderKind::Session.named(cx.slot.client.client_id.clone());
    Some(Backlog { holder, size, memory_bytes: session.queue_memory_bytes(), age, end })
}

/// How long the first unsent message has waited, which is forever until its date is read.
pub(super) fn wait_of_queue(cx: &mut SlotCx<'_>) -> Option<Duration> {
    let first = cx.slot.session.waiting(QueuePart::Queued, None, 1).pop()?;
    let date = date_of_queue(cx, first, &mut { READ_BYTES });
    Some(date.map_or(Duration::MAX, |it| cx.worker.now.saturating_duration_since(it.since)))
}

/// The date of the `first` queued message, as far as it is known.
fn date_of_queue(
    cx: &mut SlotCx<'_>,
    first: WaitingEntry,
    read_bytes: &mut u64,
) -> Option<QueueDate> {
    let WaitingEntry { entry, message, .. } = first;
    let (age_max, now) = (cx.slot.session.age_max(), cx.worker.now);
    let watch = cx.slot.backlog.get_or_insert_default();
    if watch.dated == Some(entry.seq) || watch.is_reading {
        return watch.date;
    }
    if entry.retain {
        (watch.dated, watch.date) =
            (Some(entry.seq), Some(QueueDate { since: now, is_capped: false }));
    } else if let Some(message) = message {
        (watch.dated, watch.date) = (Some(entry.seq), Some(date_of(&message, age_max)));
    } else if *read_bytes > 0 && cx.home.store.is_enabled() && !cx.home.shared.store.is_unreadable()
    {
        *read_bytes = read_bytes.saturating_sub(READ_BYTES + u64::from(entry.size));
        (watch.dated, watch.is_reading) = (Some(entry.seq), true);
        read_date(cx, &entry, age_max);
    }
    cx.slot.backlog.as_ref()?.date
}

fn date_of(message: &Message, age_max: Option<Duration>) -> QueueDate {
    let own = message.deadline().map(|at| at.saturating_duration_since(message.arrived()));
    let is_capped = age_max.is_some_and(|max| own.is_none_or(|own| max < own));
    QueueDate { since: message.arrived(), is_capped }
}

fn read_date(cx: &mut SlotCx<'_>, entry: &InboxEntry, age_max: Option<Duration>) {
    let later = cx.later();
    cx.home.store.load(vec![entry.message], move |loaded| {
        let date = loaded.into_iter().find_map(|(_, it)| it).map(|it| date_of(&it, age_max));
        later.run(move |cx| {
            let Some(watch) = &mut cx.slot.backlog else { return };
            (watch.date, watch.is_reading) = (date.or(watch.date), false);
        });
    });
}

/// Reports the end of a persistent session, and the loss of its queue. Call it before any session is
/// removed.
pub(crate) fn report_end(cx: &mut SlotCx<'_>, cause: Option<Cause>) {
    if let Some(lost) = cx.slot.session.take_losses() {
        losses::of_session(cx.worker, cx.slot, &lost);
    }
    // The cause does not tell, because the leader or the returning client may notice an expiry first.
    let has_expired =
        || cx.slot.conn.is_none() && cx.slot.ends_at.is_some_and(|at| at <= Instant::now());
    let metrics = &cx.worker.shared.metrics;
    let ended = match cause {
        Some(Cause::InternalError) => return report_queue(cx, LossReason::Damaged),
        _ if !cx.slot.session.is_persistent() => return,
        Some(Cause::NoRoomForSession) => &metrics.sessions_ended_early,
        _ if has_expired() => &metrics.sessions_expired,
        Some(Cause::SessionDeleted | Cause::SessionReplaced | Cause::ChangedRegion) => {
            return report_queue(cx, LossReason::Discarded);
        }
        _ => return,
    };
    ended.inc();
    // Nobody was promised the QoS 0 messages, so they are no loss.
    metrics.dropped[DropReason::Offline as usize].add(cx.slot.session.qos0_for_it_alone() as u64);
    metrics.dropped[DropReason::SessionEnded as usize].add(cx.slot.session.lost_at_end());
    report_queue(cx, LossReason::SessionEnded);
}

/// Reports the queue of a session that ends with its connection. Messages in flight alone are not
/// reported, because they have probably arrived.
pub(crate) fn report_clean_end(cx: &SlotCx<'_>, close: Close) {
    let unsent = cx.slot.session.queued_size().messages;
    // The journal has records of a session that was persistent until this connection.
    let had_backlog = unsent >= CLEAN_BACKLOG_MIN || cx.slot.journaled;
    let reason = match close.reason {
        CloseReason::Slow => LossReason::Disconnected,
        _ if unsent == 0 || close.cause == CloseCause::TakenOver => return,
        CloseReason::Disconnect
        | CloseReason::TakenOver
        | CloseReason::Kicked
        | CloseReason::Banned => LossReason::Discarded,
        _ if had_backlog => LossReason::Disconnected,
        _ => LossReason::Discarded,
    };
    report_queue(cx, reason);
}

/// Evicts the surplus of a clean session that is about to be disconnected, and reports it as a part of
/// that loss.
pub(crate) fn shed_before_close(cx: &mut SlotCx<'_>) {
    let earlier = cx.slot.session.take_drops();
    drops::count(cx, &earlier);
    let shed = cx.slot.session.shed(surplus::ALL, u64::MAX, &mut cx.worker.scratch.ops);
    cx.slot.session.take_losses();
    losses::of_session(
        cx.worker,
        cx.slot,
        &LossCounts::of(LossReason::Disconnected, shed.messages),
    );
    let evicted = cx.slot.session.take_drops();
    drops::count(cx, &evicted);
    cx.journal();
}

/// Reports the whole queue as lost.
fn report_queue(cx: &SlotCx<'_>, reason: LossReason) {
    losses::of_session(cx.worker, cx.slot, &LossCounts::of(reason, cx.slot.session.lost_at_end()));
}
