//! Suspends the subscriptions that the access rules deny, and resumes them once they are allowed (A7).
//!
//! A suspended subscription stays in its session, but has no route. The directory marks it, so that
//! links do not announce it and the session's next primary keeps it suspended. It also marks a resumed
//! one until that has got its retained messages, because a replay exists only in memory.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{RetainHandling, SubscriptionOptions};
use spanmq_state::command::SubscriptionChange;
use spanmq_topic::Subscription;
use spanmq_trace::{Cause, Kind, Step};
use tokio::sync::oneshot;

use super::{directory, screening, subscribe};
use crate::ports::{Action, Standing, from_stored};
use crate::worker::context::SlotCx;
use crate::worker::route_waits::{PendingSuback, Requester};
use crate::worker::slot::Mark;
use crate::worker::trace;

type Subscriptions = Vec<(Subscription, SubscriptionOptions)>;

/// The first and the longest pause before a failing authorization service is asked again.
const ASK_AGAIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// Ends when the publishers of all nodes know the routes of resumed subscriptions.
pub(crate) type Resumed = oneshot::Receiver<Vec<ReasonCode>>;

/// Applies the present rules to the subscriptions and the queue of one session.
pub(crate) fn recheck_session(cx: &mut SlotCx<'_>) -> Option<Resumed> {
    demote_former_superuser(cx);
    let (authorize, slot) = (&cx.worker.shared.ports.authorize, &*cx.slot);
    let (mut denied, mut allowed, mut undecided) = (Vec::new(), Vec::new(), Vec::new());
    for (filter, options) in slot.session.subscriptions() {
        let action = Action::Subscribe { qos: options.qos };
        let is_denied = authorize.denies(&slot.client, action, filter.filter());
        let list = match (slot.is_suspended(filter), is_denied) {
            (false, true) => &mut denied,
            (true, false) if authorize.allows(&slot.client, action, filter.filter()) => {
                &mut allowed
            }
            (true, false) if slot.conn.is_some() => &mut undecided,
            _ => continue,
        };
        list.push((filter.clone(), *options));
    }
    deny(cx, denied);
    screening::on_rights_changed(cx);
    undecided.into_iter().for_each(|it| ask_service(cx, it, ASK_AGAIN.0));
    resume(cx, allowed)
}

/// Applies the present rules to a recovered session, which may have missed changes of them. A
/// subscription stays as it is if its permission depends on details that a crash has lost.
pub(crate) fn recheck_recovered(cx: &mut SlotCx<'_>) {
    let (authorize, slot) = (&cx.worker.shared.ports.authorize, &*cx.slot);
    // An expired token denies everything. Its subscriptions are checked at the next login.
    if slot.client.grant.as_ref().is_some_and(|it| it.has_expired()) {
        return;
    }
    if slot.client.peer.is_some() {
        recheck_session(cx);
        return;
    }
    let (mut denied, mut allowed) = (Vec::new(), Vec::new());
    for (filter, options) in slot.session.subscriptions() {
        let is_allowed = authorize.allows_recovered(&slot.client, options.qos, filter.filter());
        match (slot.is_suspended(filter), is_allowed) {
            (false, Some(false)) => denied.push((filter.clone(), *options)),
            (true, Some(true)) => allowed.push((filter.clone(), *options)),
            _ => {}
        }
    }
    deny(cx, denied);
    resume(cx, allowed);
}

/// Takes the flag from a client whose user is no longer a superuser. No authorization service has seen
/// its subscriptions, so those that need one are suspended until it answers.
fn demote_former_superuser(cx: &mut SlotCx<'_>) {
    let ports = &cx.worker.shared.ports;
    let client = &mut cx.slot.client;
    if !client.is_superuser || ports.authenticate.standing(client) == Standing::Unchanged {
        return;
    }
    Arc::make_mut(client).is_superuser = false;
    cx.slot.conn.iter_mut().for_each(|conn| conn.allowed = None);
    let undecided = left_to_a_service(cx);
    suspend(cx, &undecided);
    store(cx, &undecided);
}

/// Asks the authorization service again about the subscriptions of a resumed session. Only a denial
/// suspends one, so that a slow or failing service costs no messages.
pub(crate) fn confirm_with_service(cx: &mut SlotCx<'_>) {
    for (filter, options) in left_to_a_service(cx) {
        let action = Action::Subscribe { qos: options.qos };
        let ruling = cx.worker.shared.ports.authorize.ask(&cx.slot.client, action, filter.filter());
        let (later, connection) = (cx.later(), cx.slot.conn.as_ref().map(|it| it.number));
        tokio::task::spawn_local(async move {
            if ruling.await.refusal.is_none_or(|refusal| refusal.is_failure) {
                return;
            }
            later.run(move |cx| {
                let is_replaced =
                    cx.slot.conn.as_ref().is_some_and(|it| Some(it.number) != connection);
                let denied = (filter, options);
                if !is_replaced && left_to_a_service(cx).contains(&denied) {
                    deny(cx, vec![denied]);
                    screening::on_rights_changed(cx);
                }
            });
        });
    }
}

/// The subscriptions in force that the rules alone neither allow nor deny.
fn left_to_a_service(cx: &SlotCx<'_>) -> Subscriptions {
    let (authorize, slot) = (&cx.worker.shared.ports.authorize, &*cx.slot);
    if authorize.rulings_max().is_none() {
        return Vec::new();
    }
    let undecided = slot.session.subscriptions().filter(|(filter, options)| {
        let action = Action::Subscribe { qos: options.qos };
        !slot.is_suspended(filter)
            && !authorize.allows(&slot.client, action, filter.filter())
            && !authorize.denies(&slot.client, action, filter.filter())
    });
    undecided.map(|(filter, options)| (filter.clone(), *options)).collect()
}

fn deny(cx: &mut SlotCx<'_>, denied: Subscriptions) {
    suspend(cx, &denied);
    denied.iter().for_each(|(filter, options)| log(cx, filter, Some(*options)));
    store(cx, &denied);
}

/// Applies the directory's marks to a session that was recovered from a journal.
pub(crate) fn restore(cx: &mut SlotCx<'_>) {
    let known = cx.home.shared.ports.directory.session_here(&cx.slot.client.client_id);
    let stored = known.iter().flat_map(|it| &it.subscriptions).filter(|it| it.is_suspended());
    let is_active = |(filter, _): &(Subscription, _)| {
        cx.slot.session.subscription(filter).is_some() && !cx.slot.is_suspended(filter)
    };
    let active = Vec::from_iter(stored.filter_map(from_stored).filter(is_active));
    suspend(cx, &active);
    screening::on_rights_changed(cx);
    let owed = known.iter().flat_map(|it| &it.subscriptions).filter(|it| it.is_owed_retained());
    owed.filter_map(from_stored).for_each(|(filter, _)| restore_replay(cx, &filter));
    // After a planned move the client's details are known, and the rules may have changed meanwhile.
    if !active.is_empty() && cx.slot.client.peer.is_some() {
        recheck_session(cx);
    }
}

/// Queues the replay that a resumed subscription is owed. It starts when the client returns.
fn restore_replay(cx: &mut SlotCx<'_>, filter: &Subscription) {
    let options = cx.slot.session.subscription(filter).copied();
    let Some(options) = options.filter(|_| cx.slot.mark(filter).is_none()) else { return };
    cx.slot.set_mark(filter, Mark::OwedRetained);
    // A hand-over brings the replay along, with its position.
    if !cx.slot.replays.as_ref().is_some_and(|it| it.has(filter.filter())) {
        let number = cx.home.replayer.next_subscribe();
        subscribe::queue_replay(cx, number, (filter, options), true);
    }
}

fn suspend(cx: &mut SlotCx<'_>, subscriptions: &Subscriptions) {
    for (filter, _) in subscriptions {
        cx.home.remove_route(cx.slot.subscriber(cx.key), filter);
        cx.slot.set_mark(filter, Mark::Suspended);
    }
    if let Some(replays) = cx.slot.replays.as_deref_mut().filter(|_| !subscriptions.is_empty()) {
        replays.revoke(&Vec::from_iter(subscriptions.iter().map(|(filter, _)| filter.clone())));
    }
}

/// Gives subscriptions their routes back, and sends their retained messages as after a SUBSCRIBE.
fn resume(cx: &mut SlotCx<'_>, subscriptions: Subscriptions) -> Option<Resumed> {
    if subscriptions.is_empty() {
        return None;
    }
    let (reply, resumed) = oneshot::channel();
    let mut pending = PendingSuback {
        key: cx.key,
        connection: cx.slot.conn.as_ref().map_or(0, |it| it.number),
        requester: Requester::Operator(reply),
        codes: Vec::new(),
        batch: 0,
        added: Vec::new(),
        granted: SmallVec::new(),
        number: cx.home.replayer.next_subscribe(),
    };
    for (filter, options) in &subscriptions {
        log(cx, filter, None);
        let wants_retained = matches!(filter, Subscription::Plain(_))
            && options.retain_handling != RetainHandling::Skip;
        subscribe::activate(cx, (filter, *options), (wants_retained, true), &mut pending);
        if wants_retained && cx.slot.replays.is_some() && cx.slot.session.is_persistent() {
            cx.slot.set_mark(filter, Mark::OwedRetained);
        }
    }
    if cx.slot.conn.is_none() {
        // Do not release these replays: they start when the client returns. Otherwise each
        // resumption would queue the retained messages again, and crowd out other messages.
        pending.number = cx.home.replayer.next_subscribe();
    }
    store(cx, &subscriptions);
    subscribe::await_routes(cx, pending);
    Some(resumed)
}

/// Resumes a subscription that no rule denies any more, if the authorization service allows it. If that
/// fails, it is asked again after about `pause`.
fn ask_service(
    cx: &mut SlotCx<'_>,
    (filter, options): (Subscription, SubscriptionOptions),
    pause: Duration,
) {
    let (authorize, client) = (cx.worker.shared.ports.authorize.clone(), cx.slot.client.clone());
    let action = Action::Subscribe { qos: options.qos };
    let (ruling, later) = (authorize.ask(&client, action, filter.filter()), cx.later());
    // A new connection or a change of the client's rules asks by itself.
    let occasion = |cx: &SlotCx<'_>| {
        let revision = cx.worker.shared.ports.authorize.revision_for(&cx.slot.client);
        (cx.slot.conn.as_ref().map(|it| it.number), revision)
    };
    let asked_at = occasion(cx);
    tokio::task::spawn_local(async move {
        let has_failed = match ruling.await.refusal {
            Some(refusal) if !refusal.is_failure => return,
            refusal => refusal.is_some(),
        };
        if has_failed {
            tokio::time::sleep(pause.mul_f32(rand::random_range(0.5..1.5))).await;
        }
        later.run(move |cx| {
            let is_due = cx.slot.is_suspended(&filter)
                && cx.slot.session.subscription(&filter) == Some(&options)
                && !authorize.denies(&cx.slot.client, action, filter.filter());
            if is_due && !has_failed {
                resume(cx, vec![(filter, options)]);
            } else if is_due && occasion(cx) == asked_at {
                ask_service(cx, (filter, options), ASK_AGAIN.1.min(pause * 2));
            }
        });
    });
}

fn store(cx: &mut SlotCx<'_>, subscriptions: &Subscriptions) {
    if cx.slot.session.is_persistent() {
        let put = |(filter, options): &_| SubscriptionChange::Put(cx.slot.stored(filter, *options));
        directory::store_subscriptions(cx, subscriptions.iter().map(put).collect());
    }
}

/// Logs a suspension, which has the options that are `denied`, or its end.
fn log(cx: &SlotCx<'_>, filter: &Subscription, denied: Option<SubscriptionOptions>) {
    if spanmq_trace::is_on() {
        let step = match denied {
            Some(_) => Step::new(Kind::SubscribeRefused).cause(Cause::Suspended),
            None => Step::new(Kind::Subscribed).cause(Cause::Resumed),
        };
        trace::client(&cx.slot.client, Some(&filter.to_string()), step);
    }
    let Some(suppressed) = cx.worker.shared.log_limit.allow() else { return };
    let (client, topic) = (&cx.slot.client, filter.to_string());
    let client_id = &client.client_id;
    let Some(options) = denied else {
        return tracing::info!(?client_id, ?topic, suppressed, "a subscription is allowed again");
    };
    let action = Action::Subscribe { qos: options.qos };
    let why = cx.worker.shared.ports.authorize.why_not(client, action, filter.filter());
    tracing::warn!(
        ?client_id, username = ?client.username, ?topic, %why, suppressed,
        "a subscription is suspended until the rules allow it again"
    );
}
