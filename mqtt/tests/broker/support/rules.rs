//! The authorization rules of the test broker.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use spanmq_mqtt::ports::{Action, Authorize, Client};
use spanmq_session::QoS;

/// Denies `secret/…` (also as a filter), `$LINK/` to all but user `link`, and bridge state topics
/// to all but user `bridge`. Also denies the topic `closed` after a call to `change`.
#[derive(Default)]
pub struct Rules {
    revision: AtomicU64,
    checks_deliveries: AtomicBool,
}

impl Rules {
    pub fn change(&self) {
        self.revision.fetch_add(1, Ordering::SeqCst);
    }

    /// Withholds `job/sealed` from everybody, and `job/private…` from client IDs that contain `guest`.
    pub fn check_deliveries(&self) {
        self.checks_deliveries.store(true, Ordering::SeqCst);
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
        self.revision.load(Ordering::SeqCst)
    }

    fn checks_deliveries(&self) -> bool {
        self.checks_deliveries.load(Ordering::SeqCst)
    }

    fn may_receive(&self, client: &Client, _: QoS, topic: &str) -> bool {
        let is_denied = topic == "job/sealed"
            || topic.starts_with("job/private") && client.client_id.contains("guest");
        !(self.checks_deliveries() && is_denied)
    }
}
