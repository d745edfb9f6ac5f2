//! Handles SUBSCRIBE. Each filter is checked separately. SUBACK is sent when the routes are visible in
//! this cluster (docs/guarantees.md, subscribe visibility) and at the remotes of links (decision 29).

use std::sync::atomic::Ordering;

use futures_util::future::OptionFuture;
use smallvec::SmallVec;
use spanmq_reason_code::ReasonCode;
use spanmq_session::SubscriptionOptions;
use spanmq_state::command::SubscriptionChange;
use spanmq_topic::Subscription;
use spanmq_trace::{Cause, Kind, Step};
use tokio::sync::{mpsc, oneshot};

use super::{answers, denials, directory, filters, link_queries, screening, trace, unsubscribe};
use crate::codec::{Subscribe, Version};
use crate::ports::{Action, Fetch, NO_MAJORITY, Outcome, stored_form};
use crate::routing::visibility::RouteOutcome;
use crate::worker::close_reason::Close;
use crate::worker::context::SlotCx;
use crate::worker::route_waits::{PendingSuback, Requester};

pub(crate) fn on_subscribe(cx: &mut SlotCx<'_>, packet: &Subscribe) -> Result<(), Close> {
    let Some(connection) = cx.slot.conn.as_ref().map(|it| it.number) else { return Ok(()) };
    if let Some(query) = packet.query.clone() {
        link_queries::on_query(cx, connection, packet, query);
        return Ok(());
    }
    subscribe(cx, connection, Requester::Client(packet.id), &packet.filters)
}

/// Subscribes a session on behalf of its client, at an operator's request.
pub(crate) fn subscribe_for(
    cx: &mut SlotCx<'_>,
    filter: (String, SubscriptionOptions),
    reply: oneshot::Sender<Vec<ReasonCode>>,
) {
    let connection = cx.slot.conn.as_ref().map(|it| it.number).unwrap_or(0);
    if !cx.slot.residence.is_frozen() && !cx.slot.residence.is_expected() {
        // Ignore an error: the operator sees the reply channel close, and the client's
        // connection must stay open.
        let _ = subscribe(cx, connection, Requester::Operator(reply), &[filter]);
    }
}

fn subscribe(
    cx: &mut SlotCx<'_>,
    connection: u64,
    requester: Requester,
    filters: &[(String, SubscriptionOptions)],
) -> Result<(), Close> {
    let speaks_3_1 = matches!(requester, Requester::Client(_)) && speaks_3_1(cx);

    let mut pending = PendingSuback {
        key: cx.key,
        connection,
        requester,
        codes: Vec::with_capacity(filters.len()),
        batch: 0,
        added: Vec::new(),
        granted: SmallVec::new(),
        number: cx.home.replayer.next_subscribe(),
    };
    let too_many = filters.len() > cx.worker.limits.filters_per_subscribe_max as usize;
    let mut stored = Vec::new();
    for (text, options) in filters {
        let code = if too_many {
            ReasonCode::QUOTA_EXCEEDED
        } else {
            subscribe_one(cx, text, *options, &mut pending, &mut stored)?
        };
        let action = Action::Subscribe { qos: options.qos };
        if spanmq_trace::is_on() {
            trace::subscribed(cx, (action, text), code, refusal_text(code));
        }
        if code.is_failure() {
            cx.worker.shared.metrics.subscribes_refused.inc();
            denials::log(cx, action, text, refusal_text(code));
        }
        if speaks_3_1 && code == ReasonCode::UNSPECIFIED_ERROR {
            // The authorization service failed. MQTT 3.1 cannot report that, so disconnect.
            answers::refuse_v3(cx, Outcome::Refused(code));
        }
        // Report a refused filter as granted to an MQTT 3.1 client, because 3.1 has no SUBACK
        // failure code and its clients treat 0x80 as a broken connection.
        let is_v3_refusal = speaks_3_1 && code.is_failure();
        pending.codes.push(if is_v3_refusal { options.qos.as_u8().into() } else { code });
    }
    cx.journal();
    directory::store_subscriptions(cx, stored);
    await_routes(cx, pending);
    Ok(())
}

/// Continues with a SUBACK once its route changes are visible to publishers.
pub(super) fn await_routes(cx: &mut SlotCx<'_>, pending: PendingSuback) {
    if cx.home.route_waits.is_visible(pending.batch) {
        return await_links(cx, pending, RouteOutcome::Visible);
    }
    if let Some(conn) = cx.slot.conn_numbered(pending.connection) {
        conn.subacks_pending += pending.codes.len();
    }
    cx.home.route_waits.hold_suback(pending.batch, pending);
}

/// Continues with a SUBACK whose route changes have become visible to publishers, or have failed.
pub(in crate::worker) fn on_routes(
    cx: &mut SlotCx<'_>,
    pending: PendingSuback,
    outcome: RouteOutcome,
) {
    end_wait(cx, &pending);
    await_links(cx, pending, outcome);
}

fn end_wait(cx: &mut SlotCx<'_>, pending: &PendingSuback) {
    if let Some(conn) = cx.slot.conn_numbered(pending.connection) {
        conn.subacks_pending -= pending.codes.len();
        conn.resume_reading();
    }
}

/// Subscribes to one filter and returns its SUBACK reason code.
fn subscribe_one(
    cx: &mut SlotCx<'_>,
    text: &str,
    asked: SubscriptionOptions,
    pending: &mut PendingSuback,
    stored: &mut Vec<SubscriptionChange>,
) -> Result<ReasonCode, Close> {
    // Downgrade a requested QoS above the broker's maximum [MQTT-3.2.2-10].
    let qos = asked.qos.min(cx.worker.shared.config.rules.qos_max);
    let mut options = SubscriptionOptions { qos, ..asked };
    let filter = match filters::check_filter(cx, text, options, &pending.requester) {
        Ok(filter) => filter,
        Err(code) => return Ok(code),
    };
    filters::add_v3_options(cx, &filter, &mut options);

    let subscribed =
        match cx.slot.session.subscribe(filter.clone(), options, &mut cx.worker.scratch.ops) {
            Ok(subscribed) => subscribed,
            Err(error) if error.closes() => {
                return Err(Close::code(error.reason_code(), "shared and no local"));
            }
            Err(error) => return Ok(error.reason_code()),
        };
    let is_new = subscribed.before.is_none();
    cx.worker.shared.metrics.subscriptions.add(is_new.into());
    if cx.home.tentative.request((cx.key, filter.clone()), pending.number, is_new) {
        pending.added.push((pending.codes.len(), filter.clone()));
    }
    if cx.slot.session.is_persistent() {
        stored.push(SubscriptionChange::Put(stored_form(&filter, options)));
    }
    // Any filter can match the messages that wait for a restored one.
    let was_restored = subscribed.before.is_some_and(|it| it.is_restored());
    let session = &cx.slot.session;
    if session.has_parked()
        && (was_restored || is_new && session.restored_filters().next().is_some())
    {
        screening::doubt_queue(cx);
    }
    activate(cx, (&filter, options), (subscribed.wants_retained, is_new), pending);
    pending.granted.push(filter);
    Ok(options.qos.as_u8().into())
}

/// Gives a subscription of the session its route, and queues its retained messages.
pub(super) fn activate(
    cx: &mut SlotCx<'_>,
    (filter, options): (&Subscription, SubscriptionOptions),
    (wants_retained, is_new): (bool, bool),
    pending: &mut PendingSuback,
) {
    let was_suspended = cx.slot.end_suspension(filter);
    let is_new = was_suspended || is_new;
    cx.slot.note_if_narrowed(&*cx.worker.shared.ports.authorize, filter.filter(), options.qos);
    if was_suspended && cx.slot.session.has_parked() {
        screening::doubt_queue(cx);
    }
    let wants_retained = wants_retained && cx.worker.shared.config.rules.retainer.keeps;
    if wants_retained {
        queue_replay(cx, pending.number, (filter, options), is_new);
    }
    let subscriber = (cx.slot.subscriber(cx.key), cx.slot.conn.is_some());
    pending.batch = pending.batch.max(cx.home.add_route(subscriber, filter, options));
    if wants_retained {
        pending.batch = pending.batch.max(await_retained_writes(cx));
    }
}

/// Queues the retained messages of a subscription, as part of the SUBSCRIBE with this `number`.
pub(super) fn queue_replay(
    cx: &mut SlotCx<'_>,
    number: u64,
    (filter, options): (&Subscription, SubscriptionOptions),
    is_new: bool,
) {
    let context = cx.home.replayer.context(cx.worker.now, &cx.slot.session);
    let local = cx.worker.shared.sys_retained(cx.slot.node.as_ref(), filter.filter());
    let replays = cx.slot.replays.get_or_insert_default();
    replays.add(&context, number, (filter.filter(), options), is_new, local);
}

/// Sends the SUBACK once the links that cover its filters have announced them to their remotes, and have
/// fetched their retained messages.
fn await_links(cx: &mut SlotCx<'_>, mut pending: PendingSuback, outcome: RouteOutcome) {
    if outcome == RouteOutcome::Failed {
        return send_suback(cx, pending, outcome, None);
    }
    pending.added.drain(..).for_each(|(_, filter)| cx.home.tentative.grant(&(cx.key, filter)));
    let session = (!cx.slot.transient).then_some(&*cx.slot.client.client_id);
    let announced = cx.worker.shared.ports.link_out.announced(session, &pending.granted);
    let fetch = start_fetch(cx, session, pending.number);
    let conn = cx.slot.conn_numbered(pending.connection);
    let Some(conn) = conn.filter(|_| announced.is_some() || fetch.is_some()) else {
        return send_suback(cx, pending, outcome, fetch.map(|it| it.pending));
    };
    conn.subacks_pending += pending.codes.len();
    let (later, metrics) = (cx.later(), cx.worker.shared.metrics.clone());
    tokio::task::spawn_local(async move {
        let (awaited, fetching) = fetch.map(|it| (it.awaited, it.pending)).unzip();
        let [announced, awaited] = [announced, awaited].map(OptionFuture::from);
        let (announced, fetched) = tokio::join!(announced, awaited);
        metrics.subscribes_unannounced.add((announced == Some(false)).into());
        metrics.subscribes_unfetched.add((fetched == Some(false)).into());
        later.run_even_if_ended(move |cx| {
            let Some(cx) = cx else { return pending.end_without_slot(outcome) };
            end_wait(cx, &pending);
            send_suback(cx, pending, outcome, fetching);
        });
    });
}

/// Asks the links for the retained messages that the SUBSCRIBE with this `number` replays. Another
/// cluster's retained sync compares only what is here.
fn start_fetch(cx: &SlotCx<'_>, session: Option<&str>, number: u64) -> Option<Fetch> {
    let ports = &cx.worker.shared.ports;
    let replays =
        cx.slot.replays.as_ref().filter(|_| !ports.link_in.is_link(&cx.slot.client.client_id))?;
    ports.link_out.fetch(session, &mut replays.filters(number))
}

fn send_suback(
    cx: &mut SlotCx<'_>,
    mut pending: PendingSuback,
    outcome: RouteOutcome,
    fetching: Option<mpsc::Receiver<()>>,
) {
    let is_lost = outcome == RouteOutcome::Failed && roll_back(cx, &mut pending);
    match pending.requester {
        Requester::Operator(reply) => drop(reply.send(pending.codes)),
        Requester::Client(_)
            if cx.slot.conn.as_ref().map(|it| it.number) != Some(pending.connection) =>
        {
            return;
        }
        // The subscription was rolled back. Disconnect an MQTT 3.1 client to make it retry,
        // because it treats any SUBACK as success.
        Requester::Client(_) if is_lost && speaks_3_1(cx) => {
            return answers::refuse_v3(cx, Outcome::Refused(NO_MAJORITY));
        }
        Requester::Client(id) => cx.write(|encoder, out| encoder.suback(id, &pending.codes, out)),
    }
    let now = (cx.worker.now, cx.worker.read_clock());
    if let Some(replays) = cx.slot.replays.as_deref_mut() {
        cx.home.replayer.release(now, (cx.key, replays), pending.number, fetching);
        cx.mark_dirty();
    }
}

/// Rolls back a SUBSCRIBE whose routes could not be committed: its tentative subscriptions are
/// refused (0x80), and removed unless another SUBSCRIBE relies on them. Returns whether there
/// were any.
fn roll_back(cx: &mut SlotCx<'_>, pending: &mut PendingSuback) -> bool {
    let was_new = !pending.added.is_empty();
    if let Some(replays) = cx.slot.replays.as_deref_mut() {
        replays.cancel(pending.number);
    }
    let mut removed = Vec::new();
    for (place, filter) in std::mem::take(&mut pending.added) {
        if cx.home.tentative.refuse(&(pending.key, filter.clone()), pending.number)
            && unsubscribe::remove(cx, &filter)
        {
            removed.push(SubscriptionChange::Remove(filter.to_string().into()));
        }
        let step = Step::new(Kind::SubscribeRefused).cause(Cause::NoMajority);
        crate::worker::trace::client(&cx.slot.client, Some(&filter.to_string()), step);
        if let Some(code) = pending.codes.get_mut(place) {
            *code = ReasonCode::UNSPECIFIED_ERROR;
        }
    }
    cx.journal();
    if cx.slot.session.is_persistent() {
        directory::store_subscriptions(cx, removed);
    }
    was_new
}

fn speaks_3_1(cx: &SlotCx<'_>) -> bool {
    let conn = cx.slot.conn.as_ref();
    conn.is_some_and(|conn| conn.version() == Version::V31)
}

/// Has the retained writes that a single node has deferred stored now, so that a new subscription
/// does not get the values before them. Returns the route batch that its SUBACK must wait for, or 0.
fn await_retained_writes(cx: &mut SlotCx<'_>) -> u64 {
    let is_pending = cx.worker.shared.retained_in_flight.load(Ordering::SeqCst) > 0;
    if !is_pending || !cx.worker.shared.ports.propose.is_alone() {
        return 0;
    }
    cx.home.route_barrier()
}

/// The log text for a refused filter. `None` for an ACL denial, which has its own explanation.
fn refusal_text(code: ReasonCode) -> Option<&'static str> {
    Some(match code {
        ReasonCode::NOT_AUTHORIZED => return None,
        ReasonCode::TOPIC_FILTER_INVALID => "the topic filter is invalid",
        ReasonCode::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED => {
            "shared subscriptions are off (mqtt.shared_subscription)"
        }
        ReasonCode::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED => {
            "wildcards are off (mqtt.wildcard_subscription)"
        }
        ReasonCode::QUOTA_EXCEEDED => {
            "a limit on subscriptions or topic levels is exceeded, or the session's filters have used \
             their share of limits.memory_bytes"
        }
        _ => "the session no longer exists",
    })
}
