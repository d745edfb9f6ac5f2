//! Logs denied publishes and subscriptions with their reasons, for the operator. Clients may not
//! report a denial, and a publisher before MQTT 5.0 is never notified of one.

use crate::ports::{Action, Client};
use crate::worker::context::SlotCx;
use crate::worker::shared::Shared;

/// Records and logs a denied operation. `why` is the reason, unless the ACL caused the denial.
pub(crate) fn log(cx: &mut SlotCx<'_>, action: Action, topic: &str, why: Option<&'static str>) {
    let refusal = cx.slot.ruling(action, topic).and_then(|ruling| ruling.refusal.as_ref());
    let ruled = refusal.map(|refusal| refusal.why.clone());
    let why = ruled.as_deref().or(why);
    let Some(conn) = cx.slot.conn.as_mut() else { return };
    let is_publish = matches!(action, Action::Publish { .. });
    let (client, authorize) = (&cx.slot.client, &cx.worker.shared.ports.authorize);
    let reason = || why.map_or_else(|| authorize.why_not(client, action, topic), str::to_owned);
    cx.slot.denied.note(is_publish, topic, crate::clock::expiry_clock_ms(), reason);
    if !conn.logged_denials.is_due(is_publish, topic) {
        return;
    }
    let Some(suppressed) = cx.worker.shared.log_limit.allow() else { return };
    conn.logged_denials.0.push((is_publish, topic.into()));
    let why = reason();
    let what = if is_publish { "a publish" } else { "a subscription" };
    tracing::warn!(
        client_id = ?client.client_id, username = ?client.username, ?topic, %why, suppressed,
        "{what} was refused"
    );
}

/// Warns once per connection about a topic prefix that has a different meaning in EMQX.
#[cold]
pub(crate) fn log_emqx_prefix(cx: &mut SlotCx<'_>, topic: &str) -> Option<()> {
    let (prefix, meaning) = match topic.split_once('/')? {
        (prefix @ "$delayed", _) => {
            (prefix, "is an ordinary topic here: the message is not published later")
        }
        (prefix @ "$exclusive", _) => {
            (prefix, "is a plain subscription here: other clients can subscribe too")
        }
        (prefix @ "$queue", rest) if rest.contains('/') => (
            prefix,
            "is a shared subscription to the rest of the filter, as in EMQX 5, not an EMQX 6 named queue",
        ),
        _ => return None,
    };

    let logged = &mut cx.slot.conn.as_mut()?.logged_denials;
    let suppressed = logged.is_due(true, prefix).then(|| cx.worker.shared.log_limit.allow())??;
    logged.0.push((true, prefix.into()));
    tracing::warn!(client_id = ?cx.slot.client.client_id, ?topic, suppressed, "{prefix}/ {meaning}");
    Some(())
}

/// Logs a will that was allowed at connect time but is denied at publish time.
pub(crate) fn log_denied_will(shared: &Shared, client: &Client, action: Action, topic: &str) {
    let Some(suppressed) = shared.log_limit.allow() else { return };
    let why = match shared.ports.authenticate.standing(client) {
        crate::ports::Standing::Removed => "its user was removed".to_owned(),
        _ => shared.ports.authorize.why_not(client, action, topic),
    };
    tracing::warn!(
        client_id = ?client.client_id, username = ?client.username, ?topic, %why, suppressed,
        "a will was not published"
    );
}
