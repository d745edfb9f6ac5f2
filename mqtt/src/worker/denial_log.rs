//! Tells whoever runs the broker what a client was not let do, and why. Its own side may keep that to
//! itself, and before 5.0 a publisher never hears of it.

use super::Worker;
use super::mail::SlotKey;
use crate::ports::{Action, Client};

/// Topics and filters that are told of one connection; further ones are only counted.
const LOGGED_MAX: usize = 16;

/// What the log has been told of a connection: each topic once for publishes, once for subscriptions.
#[derive(Debug, Default)]
pub(super) struct LoggedDenials(Vec<(bool, Box<str>)>);

impl LoggedDenials {
    fn is_due(&self, is_publish: bool, topic: &str) -> bool {
        let is_known = |(of, known): &(bool, Box<str>)| (*of, &**known) == (is_publish, topic);
        self.0.len() < LOGGED_MAX && !self.0.iter().any(is_known)
    }
}

impl Worker {
    /// `why`: the reason, where it is none of the access rules.
    pub(super) fn log_denial(
        &mut self,
        key: SlotKey,
        action: Action,
        topic: &str,
        why: Option<&'static str>,
    ) {
        let Some(slot) = self.slots.get_mut(key) else { return };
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

    /// Warns once per connection of a prefix that means something else in EMQX.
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
                "is a shared subscription to all that follows, as in EMQX 5, and no named queue of EMQX 6",
            ),
            _ => return None,
        };
        let slot = self.slots.get_mut(key)?;
        let logged = &mut slot.conn.as_mut()?.logged_denials;
        let suppressed = logged.is_due(true, prefix).then(|| self.shared.log_limit.allow())??;
        logged.0.push((true, prefix.into()));
        tracing::warn!(client_id = ?slot.client.client_id, ?topic, suppressed, "{prefix}/ {meaning}");
        Some(())
    }

    /// A will was allowed when its client came, and is not any more.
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
    fn each_topic_is_told_once_for_each_way_of_using_it_and_not_without_end() {
        let mut logged_denials = LoggedDenials::default();
        assert!(logged_denials.is_due(true, "a"));
        logged_denials.0.push((true, "a".into()));
        assert!(!logged_denials.is_due(true, "a"));
        assert!(logged_denials.is_due(false, "a") && logged_denials.is_due(true, "b"));
        logged_denials.0.extend((1..LOGGED_MAX).map(|number| (true, number.to_string().into())));
        assert!(!logged_denials.is_due(true, "b"));
    }
}
