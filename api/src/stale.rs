//! Marks responses as stale. A node without a majority responds from its last known state, and adds
//! headers with its applied revision and the time since it last saw a majority.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;

use crate::ports::Node;

/// Header with the revision of the replicated state that the response is based on.
const REVISION: HeaderName = HeaderName::from_static("x-spanmq-stale");
/// Header with the seconds since this node last saw a majority.
const AGE: HeaderName = HeaderName::from_static("x-spanmq-stale-seconds");
/// How often the node checks whether it has a majority.
const PERIOD: Duration = Duration::from_secs(1);
/// A majority that is lost again within this time has only interrupted the outage.
const STABLE_AFTER: Duration = Duration::from_secs(5);

/// Tracks when this node last saw a majority.
#[derive(Debug)]
pub(crate) struct Freshness(Mutex<Contact>);

/// This node's contact with a majority of the cluster. Time comes in as an argument.
#[derive(Debug, Clone, Copy)]
struct Contact {
    checked_at: Instant,
    seen_at: Instant,
    /// Since when the node has had a majority without a break.
    held_since: Option<Instant>,
    has_had_majority: bool,
    /// The time without a majority since the node last had a stable one.
    outage: Duration,
}

impl Contact {
    /// Starts as if this node had just been in contact with a majority.
    fn new(now: Instant) -> Self {
        let outage = Duration::ZERO;
        Self { checked_at: now, seen_at: now, held_since: None, has_had_majority: false, outage }
    }

    fn note(&mut self, now: Instant, has_majority: bool) {
        let elapsed = now - std::mem::replace(&mut self.checked_at, now);
        if !has_majority {
            self.held_since = None;
            self.outage += elapsed;
            return;
        }
        self.seen_at = now;
        let is_stable = now - *self.held_since.get_or_insert(now) >= STABLE_AFTER;
        // The wait for the first majority is the node's start, and no outage.
        if !std::mem::replace(&mut self.has_had_majority, true) || is_stable {
            self.outage = Duration::ZERO;
        }
    }

    fn has_majority(&self) -> bool {
        self.held_since.is_some()
    }
}

impl Default for Freshness {
    fn default() -> Self {
        Self(Mutex::new(Contact::new(Instant::now())))
    }
}

impl Freshness {
    fn check(&self, node: &dyn Node) -> Contact {
        let has_majority = node.cluster().quorum;
        let mut contact = self.0.lock();
        contact.note(Instant::now(), has_majority);
        *contact
    }

    /// How long this node has been without a majority; zero while it has one. Outages that follow each
    /// other closely add up, or a node with a flapping network would never seem to have a long one.
    pub(crate) fn outage(&self, node: &dyn Node) -> Duration {
        let contact = self.check(node);
        if contact.has_majority() { Duration::ZERO } else { contact.outage }
    }

    /// Adds the stale headers if there is no majority, or if `known_stale` says that catching up
    /// with the leader failed.
    pub(crate) fn mark(&self, node: &dyn Node, headers: &mut HeaderMap, known_stale: bool) {
        let contact = self.check(node);
        if contact.has_majority() && !known_stale {
            return;
        }
        let age_ms = (contact.checked_at - contact.seen_at).as_millis();
        let age_ms = u64::try_from(age_ms).unwrap_or(u64::MAX);
        headers.insert(REVISION, HeaderValue::from(node.cluster().applied));
        headers.insert(AGE, HeaderValue::from(age_ms.div_ceil(1_000)));
    }
}

/// Checks for a majority periodically, so that the reported age is accurate even between requests.
pub(crate) async fn watch(freshness: Arc<Freshness>, node: Arc<dyn Node>) {
    loop {
        freshness.check(&*node);
        actix_web::rt::time::sleep(PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The outage in seconds after one check a second, with (`+`) or without (`-`) a majority.
    fn outage_after(checks: &str) -> u64 {
        let start = Instant::now();
        let mut contact = Contact::new(start);
        for (second, check) in (1..).zip(checks.chars()) {
            contact.note(start + Duration::from_secs(second), check == '+');
        }
        contact.outage.as_secs()
    }

    #[test]
    fn outages_add_up_unless_the_majority_between_them_was_stable() {
        assert_eq!(outage_after("+----"), 4);
        assert_eq!(outage_after("+----++----"), 8);
        assert_eq!(outage_after("+----++++++--"), 2);
    }

    #[test]
    fn wait_for_the_first_majority_does_not_count_towards_a_later_outage() {
        assert_eq!(outage_after("-------"), 7);
        assert_eq!(outage_after("-------+-"), 1);
    }
}
