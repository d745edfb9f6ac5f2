//! Marks responses as stale. A node without a majority responds from its last known state, and adds
//! headers with its applied revision and the time since it last saw a majority.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};

use crate::ports::Node;

/// Header with the revision of the replicated state that the response is based on.
const REVISION: HeaderName = HeaderName::from_static("x-spanmq-stale");
/// Header with the seconds since this node last saw a majority.
const AGE: HeaderName = HeaderName::from_static("x-spanmq-stale-seconds");
/// How often the node checks whether it has a majority.
const PERIOD: Duration = Duration::from_secs(1);

/// Tracks when this node last saw a majority.
#[derive(Debug)]
pub(crate) struct Freshness {
    begun: Instant,
    /// When a majority was last seen, in milliseconds since `begun`.
    seen_ms: AtomicU64,
}

impl Default for Freshness {
    /// Starts as if this node had just been in contact with a majority of the cluster.
    fn default() -> Self {
        Self { begun: Instant::now(), seen_ms: AtomicU64::new(0) }
    }
}

impl Freshness {
    fn check_quorum(&self, node: &dyn Node) -> bool {
        let quorum = node.cluster().quorum;
        if quorum {
            self.seen_ms.store(self.now_ms(), Ordering::Relaxed);
        }
        quorum
    }

    fn age_ms(&self) -> u64 {
        self.now_ms().saturating_sub(self.seen_ms.load(Ordering::Relaxed))
    }

    /// How long this node has been without a majority; zero while it has one.
    pub(crate) fn age(&self, node: &dyn Node) -> Duration {
        if self.check_quorum(node) { Duration::ZERO } else { Duration::from_millis(self.age_ms()) }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Adds the stale headers if there is no majority, or if `known_stale` says that catching up
    /// with the leader failed.
    pub(crate) fn mark(&self, node: &dyn Node, headers: &mut HeaderMap, known_stale: bool) {
        if self.check_quorum(node) && !known_stale {
            return;
        }
        let age_ms = self.age_ms();
        headers.insert(REVISION, HeaderValue::from(node.cluster().applied));
        headers.insert(AGE, HeaderValue::from(age_ms.div_ceil(1_000)));
    }
}

/// Checks for a majority periodically, so that the reported age is accurate even between requests.
pub(crate) async fn watch(freshness: Arc<Freshness>, node: Arc<dyn Node>) {
    loop {
        freshness.check_quorum(&*node);
        actix_web::rt::time::sleep(PERIOD).await;
    }
}
