//! Parses and checks the filters of a SUBSCRIBE.

use spanmq_reason_code::ReasonCode;
use spanmq_session::{SubscriptionOptions, subscription_bytes};
use spanmq_topic::{Subscription, check_limits, excess_bytes};

use super::denials;
use crate::ports::Action;
use crate::worker::context::SlotCx;
use crate::worker::route_waits::Requester;

/// Parses a filter and prefixes it with the client's mountpoint.
pub(crate) fn filter_of(cx: &SlotCx<'_>, text: &str) -> Result<Subscription, ReasonCode> {
    let mountpoint = cx.slot.client.mountpoint();
    Subscription::parse(text)
        .and_then(|it| it.prefixed(mountpoint))
        .map_err(|_| ReasonCode::TOPIC_FILTER_INVALID)
}

pub(super) fn check_filter(
    cx: &mut SlotCx<'_>,
    text: &str,
    options: SubscriptionOptions,
    requester: &Requester,
) -> Result<Subscription, ReasonCode> {
    let filter = filter_of(cx, text)?;
    if text.starts_with('$') {
        denials::log_emqx_prefix(cx, text);
    }
    check_limits(filter.filter(), &cx.worker.limits.topics())
        .map_err(|_| ReasonCode::QUOTA_EXCEEDED)?;
    cx.worker.shared.config.rules.check_filter(&filter)?;

    let action = Action::Subscribe { qos: options.qos };
    // A shared subscription is authorized by its inner filter (A5).
    let rules = &*cx.worker.shared.ports.authorize;
    // Even with `check_on_delivery`, only a client that the rules allow the filter may join a group.
    let text = filter.filter().as_str();
    let may_join = matches!(filter, Subscription::Plain(_))
        || rules.may_receive(&cx.slot.client, options.qos, Some(text), text);
    let allowed = match requester {
        Requester::Client(_) => cx.slot.authorize(rules, action, filter.filter()),
        // Check a subscription made by an operator against the ACL only, not the external
        // authorization service. The next ACL reload would remove a denied one anyway.
        Requester::Operator(_) if rules.denies(&cx.slot.client, action, filter.filter()) => {
            Err(ReasonCode::NOT_AUTHORIZED)
        }
        Requester::Operator(_) => Ok(()),
    };
    allowed
        .and(may_join.then_some(()).ok_or(ReasonCode::NOT_AUTHORIZED))
        .inspect_err(|_| cx.worker.shared.metrics.subscribes_denied.inc())?;
    has_memory_for(cx, &filter).then_some(filter).ok_or(ReasonCode::QUOTA_EXCEEDED)
}

/// Whether the session's share of the memory has room for a subscription. One that the session has
/// needs none, so a consumer can always repeat its subscriptions and drain its queue.
fn has_memory_for(cx: &SlotCx<'_>, filter: &Subscription) -> bool {
    let (session, is_long) = (&cx.slot.session, excess_bytes(filter.text_bytes()) > 0);
    let bytes_max = cx.worker.memory().subscription_bytes_max(is_long);
    session.subscription_bytes() + subscription_bytes(filter) <= bytes_max
        || session.subscription(filter).is_some()
}

/// Sets No Local and Retain As Published for an MQTT 3.x client, which cannot request them,
/// depending on whether it is a bridge and on the `echo_v3` rule.
pub(crate) fn add_v3_options(
    cx: &SlotCx<'_>,
    filter: &Subscription,
    options: &mut SubscriptionOptions,
) {
    let conn = cx.slot.conn.as_ref();
    let Some(conn) = conn.filter(|conn| !conn.version().is_v5()) else { return };
    let suppresses_echo = conn.is_bridge || !cx.worker.shared.config.rules.echo_v3;
    options.no_local |= suppresses_echo && matches!(filter, Subscription::Plain(_));
    options.retain_as_published |= conn.is_bridge;
}
