//! Logs denied publishes and subscriptions with their reasons, for the operator. Clients may not
//! report a denial, and a publisher before MQTT 5.0 is never notified of one.

use super::Worker;
use super::mail::SlotKey;
use crate::ports::{Action, Client};

/// Maximum number of denied topics and filters logged per connection; the rest are only counted.
const LOGGED_MAX: usize = 16;

/// The denials already logged for a connection. Each topic is logged once for publishing and once
/// for subscribing.
#[derive(Debug, Default)]
pub(super) struct LoggedDenials(Vec<(bool, Box<str>)>);

impl LoggedDenials {
    fn is_due(&self, is_publish: bool, topic: &str) -> bool {
        let is_known = |(of, known): &(bool, Box<str>)| (*of, &**known) == (is_publish, topic);
        self.0.len() < LOGGED_MAX && !self.0.iter().any(is_known)
    }
}

impl Worker {
    /// Records and logs a denied operation. `why` is the reason, unless the ACL caused the denial.
    pub(super) fn log_denial(
        &mut self,
        key: SlotKey,
        action: Action,
        topic: &str,
        why: Option<&'static str>,
    ) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        let refusal = slot.ruling(action, topic).and_then(|ruling| ruling.refusal.as_ref());
        let ruled = refusal.map(|refusal| refusal.why.clone());
        let why = ruled.as_deref().or(why);
        let Some(conn) = slot.conn.as_mut() else { return };
        let is_publish = matches!(action, Action::Publish { .. });
        let (client, authorize) = (&slot.client, &self.shared.ports.authorize);
        let reason = || why.map_or_else(|| authorize.why_not(client, action, topic), str::to_owned);
        slot.denied.note(is_publish, topic, crate::clock::expiry_clock_ms(), reason);
        if !conn.logged_denials.is_due(is_publish, topic) {
            return;
        }
        let Some(suppressed) = self.shared.log_limit.allow() else { return };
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
    pub(super) fn log_emqx_prefix(&mut self, key: SlotKey, topic: &str) -> Option<()> {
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
        let slot = self.homes.slot_mut(key)?;
        let logged = &mut slot.conn.as_mut()?.logged_denials;
        let suppressed = logged.is_due(true, prefix).then(|| self.shared.log_limit.allow())??;
        logged.0.push((true, prefix.into()));
        tracing::warn!(client_id = ?slot.client.client_id, ?topic, suppressed, "{prefix}/ {meaning}");
        Some(())
    }

    /// Logs a will that was allowed at connect time but is denied at publish time.
    pub(super) fn log_denied_will(&self, client: &Client, action: Action, topic: &str) {
        let Some(suppressed) = self.shared.log_limit.allow() else { return };
        let why = self.shared.ports.authorize.why_not(client, action, topic);
        tracing::warn!(
            client_id = ?client.client_id, username = ?client.username, ?topic, %why, suppressed,
            "a will was not published"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_are_logged_once_per_topic_and_action_up_to_a_limit() {
        let mut logged_denials = LoggedDenials::default();
        assert!(logged_denials.is_due(true, "a"));
        logged_denials.0.push((true, "a".into()));
        assert!(!logged_denials.is_due(true, "a"));
        assert!(logged_denials.is_due(false, "a") && logged_denials.is_due(true, "b"));
        logged_denials.0.extend((1..LOGGED_MAX).map(|number| (true, number.to_string().into())));
        assert!(!logged_denials.is_due(true, "b"));
    }
}
