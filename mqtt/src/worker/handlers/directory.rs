//! Keeps a persistent session's subscriptions in the directory.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use spanmq_state::command::{SessionCommand, Subscription, SubscriptionChange};
use spanmq_state::{Command, Epoch};

use crate::worker::context::SlotCx;
use crate::worker::mail::Mail;
use crate::worker::outbox::CommandWaiter;
use crate::worker::slot::Slot;

/// Delay before subscriptions whose proposal has failed are proposed again.
const STORE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Bytes added to the length of each filter when a subscription change that waits for Raft is
/// counted against the budget that throttles its client.
const FILTER_WEIGHT: usize = 256;

/// Records subscription changes of a persistent session in the directory, so that another node
/// can restore them (docs/guarantees.md).
pub(crate) fn store_subscriptions(cx: &mut SlotCx<'_>, changes: Vec<SubscriptionChange>) {
    if changes.is_empty() || cx.home.shared.fence.is_raised() {
        return;
    }

    let (client_id, epoch) = (cx.slot.client.client_id.clone(), cx.slot.session.meta().epoch);
    for changes in spanmq_state::portions(changes) {
        let bytes = |change: &SubscriptionChange| match change {
            SubscriptionChange::Put(it) => FILTER_WEIGHT + it.filter.len(),
            SubscriptionChange::Remove(filter) => FILTER_WEIGHT + filter.len(),
        };
        let charge = cx.worker.proposed.charge(cx.key, cx.slot, changes.iter().map(bytes).sum());
        let command =
            SessionCommand::Subscriptions { client_id: client_id.clone(), epoch, changes };
        cx.worker
            .outbox
            .command(Command::Session(command), CommandWaiter::Subscriptions(charge, cx.key));
    }
}

/// Proposes the subscription changes that the directory has missed. The retries of a failed
/// proposal end with the session's slot, so this must follow a reconnect or a recovery.
pub(crate) fn repair_subscriptions(cx: &mut SlotCx<'_>, stored: &[Subscription]) {
    if cx.slot.session.is_persistent() {
        store_subscriptions(cx, differences(cx.slot, stored));
    }
}

/// Like [`repair_subscriptions`], with what the directory lists now.
pub(crate) fn compare_subscriptions(cx: &mut SlotCx<'_>) {
    if let Some(known) = cx.home.shared.ports.directory.session_here(&cx.slot.client.client_id) {
        repair_subscriptions(cx, &known.subscriptions);
    }
}

/// Makes the directory list exactly the subscriptions of a persistent session.
fn store_all_subscriptions(cx: &mut SlotCx<'_>) {
    if !cx.slot.session.is_persistent() {
        return;
    }
    let wanted = cx.slot.session.subscriptions().map(|(filter, it)| cx.slot.stored(filter, *it));
    let wanted = Vec::from_iter(wanted);
    let filters: HashSet<_> = wanted.iter().map(|it| it.filter.clone()).collect();
    let known = cx.home.shared.ports.directory.session_here(&cx.slot.client.client_id);
    let stored = known.into_iter().flat_map(|it| it.subscriptions).map(|it| it.filter);
    let removed = stored.filter(|it| !filters.contains(it)).map(SubscriptionChange::Remove);
    let changes = removed.chain(wanted.into_iter().map(SubscriptionChange::Put));
    store_subscriptions(cx, changes.collect());
}

/// Proposes a session's subscriptions again after a pause. Links announce only those that are in
/// the directory.
pub(crate) fn store_subscriptions_later(cx: &mut SlotCx<'_>) {
    let is_scheduled = !cx.worker.outbox.unstored.is_empty();
    cx.worker.outbox.unstored.insert(cx.key);
    if is_scheduled {
        return;
    }
    let mailbox = cx.worker.mailbox().clone();
    tokio::task::spawn_local(async move {
        tokio::time::sleep(STORE_AGAIN_AFTER).await;
        mailbox.send(Mail::Task(Box::new(|worker| {
            for key in std::mem::take(&mut worker.cx.outbox.unstored) {
                worker.handle(key, store_all_subscriptions);
            }
        })));
    });
}

/// The changes that turn the directory's `stored` subscriptions into those of the session.
fn differences(slot: &Slot, stored: &[Subscription]) -> Vec<SubscriptionChange> {
    let mut stored: HashMap<_, _> = stored.iter().map(|it| (&it.filter, it)).collect();
    let wanted = slot.session.subscriptions().map(|(filter, it)| slot.stored(filter, *it));
    let wanted = Vec::from_iter(wanted);
    let missing = wanted.iter().filter(|it| stored.remove(&it.filter) != Some(it));
    let missing = Vec::from_iter(missing.cloned().map(SubscriptionChange::Put));
    stored.into_keys().cloned().map(SubscriptionChange::Remove).chain(missing).collect()
}

/// Moves the session to the epoch of a new claim, which has found the subscriptions `stored`.
pub(crate) fn renew(cx: &mut SlotCx<'_>, epoch: Epoch, stored: &[Subscription]) {
    cx.slot.session.renew(epoch, &mut cx.worker.scratch.ops);
    cx.journal();
    repair_subscriptions(cx, stored);
}
