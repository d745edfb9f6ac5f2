//! Who may do what at the broker of the tests.

use std::sync::atomic::{AtomicU64, Ordering};

use spanmq_mqtt::ports::{Action, Authorize, Client};

/// Denies `secret/…` (also as a filter), `$LINK/` to all but user `link`, the notices of bridges to all
/// but user `bridge`; `closed` once it was changed.
#[derive(Default)]
pub struct Rules(AtomicU64);

impl Rules {
    pub fn change(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl Authorize for Rules {
    fn allows(&self, client: &Client, action: Action, topic: &str) -> bool {
        assert!(topic != "panic", "a test wants this");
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
