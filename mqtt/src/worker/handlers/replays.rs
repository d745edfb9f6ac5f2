//! Carries out what `replay` decides about the retained messages for a session's new subscriptions.

use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::{MatchedOptions, Message};
use spanmq_state::command::SubscriptionChange;

use super::{directory, queueing, screening};
use crate::worker::context::SlotCx;
use crate::worker::replay::{Actions, DiskRead, Next};
use crate::worker::timers::Due;

/// Time budget per tick for one session's retained replays.
const FEED_TIME: Duration = Duration::from_millis(1);

/// Gives the session as many retained messages as it can send now.
#[inline(never)] // Keeps `pump` small.
pub(crate) fn feed(cx: &mut SlotCx<'_>) {
    let until = Instant::now() + FEED_TIME;
    while let Some(replays) =
        cx.slot.replays.as_mut().filter(|it| it.can_continue(&cx.slot.session))
    {
        match replays.step(&cx.home.replayer.context(cx.worker.now, &cx.slot.session), until) {
            Next::Continue(actions) => perform(cx, actions),
            Next::Read(read) => {
                read_from_disk(cx, read);
                break;
            }
            Next::Yield => break,
        }
    }
    cx.slot.replays.take_if(|replays| replays.is_empty());
    settle_owed(cx);
}

/// Removes the marks of resumed subscriptions, once the journal has their retained messages.
fn settle_owed(cx: &mut SlotCx<'_>) {
    if cx.slot.replayed().next().is_none() {
        return;
    }
    cx.journal();
    let (stored, later) = (cx.home.store.when_all_stored(), cx.later());
    tokio::task::spawn_local(async move {
        if stored.await == Ok(true) {
            later.run(remove_owed_marks);
        }
    });
}

fn remove_owed_marks(cx: &mut SlotCx<'_>) {
    let mut changes = Vec::new();
    for filter in Vec::from_iter(cx.slot.replayed().cloned()) {
        cx.slot.end_suspension(&filter);
        let stored = cx.slot.session.subscription(&filter).map(|it| cx.slot.stored(&filter, *it));
        changes.extend(stored.map(SubscriptionChange::Put));
    }
    if cx.slot.session.is_persistent() {
        directory::store_subscriptions(cx, changes);
    }
}

/// Pauses the replays on disconnect. A persistent session first queues as many of the retained
/// messages as its memory limit allows, because its queue also survives a crash.
pub(crate) fn pause(cx: &mut SlotCx<'_>) {
    let Some(replays) = cx.slot.replays.as_deref_mut() else { return };
    replays.read_inline();
    feed(cx);
    if let Some(replays) = cx.slot.replays.as_deref_mut() {
        replays.pause();
    }
}

/// Continues the replays that a session has brought from its previous slot.
pub(crate) fn resume(cx: &mut SlotCx<'_>) {
    if let Some(replays) = &mut cx.slot.replays
        && replays.resume(&cx.home.replayer.context(cx.worker.now, &cx.slot.session))
    {
        cx.worker.timers.add(cx.worker.now, cx.key, Due::Replay);
    }
    settle_owed(cx);
}

/// During a replay, sends the retained messages that the session must get before the newly
/// published message `live`. Returns false if `live` must not be sent to the session.
#[cold]
pub(crate) fn precede_live(cx: &mut SlotCx<'_>, live: &Message, options: &MatchedOptions) -> bool {
    let Some(replays) = &mut cx.slot.replays else { return true };
    let context = cx.home.replayer.context(cx.worker.now, &cx.slot.session);
    let Some(first) = replays.precede(&context, live, options) else { return false };
    first.into_iter().for_each(|actions| perform(cx, actions));
    true
}

pub(crate) fn on_timer(cx: &mut SlotCx<'_>) {
    let Some(replays) = cx.slot.replays.as_deref_mut() else { return };
    if replays.on_timer(cx.worker.now) {
        cx.worker.timers.add(cx.worker.now + Duration::from_millis(1), cx.key, Due::Replay);
    }
    cx.mark_dirty();
}

fn perform(cx: &mut SlotCx<'_>, actions: Actions) {
    if actions.set_timer {
        cx.worker.timers.add(cx.worker.now, cx.key, Due::Replay);
    }
    let Some((message, options, filter)) = actions.deliver else { return };
    let (rules, client) = (&cx.worker.shared.ports.authorize, &cx.slot.client);
    if filter.is_some_and(|it| !rules.may_receive(client, options.qos, Some(&it), &message.topic)) {
        screening::count_withheld(cx, &message);
    } else if queueing::is_due(cx, &message, &options, None) {
        queueing::enqueue(cx, &message, &options, None);
    }
}

/// Reads the payloads of retained messages from disk on another thread, and then continues the
/// session's replay.
fn read_from_disk(cx: &mut SlotCx<'_>, read: DiskRead) {
    let later = cx.later();
    cx.worker.shared.ports.retained.read_in_background(Box::new(move || {
        let payloads = read.run();
        later.run(move |cx| {
            if let Some(replays) = &mut cx.slot.replays {
                replays.on_read(payloads);
                cx.mark_dirty();
            }
        });
    }));
}
