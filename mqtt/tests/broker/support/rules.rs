//! The authorization rules of the test broker.

use std::sync::atomic::{AtomicU64, Ordering};

use spanmq_mqtt::ports::{Action, Authorize, Client};

/// Denies `secret/…` (also as a filter), `$LINK/` to all but user `link`, and bridge state topics
/// to all but user `bridge`. Also denies the topic `closed` after a call to `change`.
#[derive(Default)]
pub struct Rules(AtomicU64);

impl Rules {
    pub fn change(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl Authorize for Rules {
    fn allows(&self, client: &Client, action: Action, topic: &str) -> bool {
        assert!(topic != "panic", "deliberate panic for a test");
        if topic.starts_with("$LINK") {
            return client.username.as_deref() == Some("link");
        }
        if topic.starts_with("$SYS/broker/connection/") && matches!(action, Action::Publish { .. })
        {
            return client.username.as_deref() == Some("bridge");
        }
        !topic.starts_with("secret") && (topic != "closed" || self.revision() == 0)
    }

    fn why_not(&self, _: &Client, _: Action, _: &str) -> String {
        "a rule of the tests".into()
    }

    fn revision(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}
