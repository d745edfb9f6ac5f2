//! The state that all handlers share: the node interface, the settings and the login state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use crate::config::ApiConfig;
use crate::passwords::Passwords;
use crate::ports::Node;
use crate::stale::Freshness;

/// Maximum number of API requests that may ask the leader at the same time to bring this node's
/// replicated state up to date.
const CATCHING_UP_MAX: usize = 4;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that all handlers share.
pub(crate) struct Shared {
    pub(crate) node: Arc<dyn Node>,
    pub(crate) config: ApiConfig,
    pub(crate) passwords: Passwords,
    pub(crate) started: Instant,
    pub(crate) freshness: Arc<Freshness>,
    catching_up: Semaphore,
}

impl Shared {
    pub(crate) fn new(node: Arc<dyn Node>, config: ApiConfig, freshness: Arc<Freshness>) -> Self {
        Self {
            passwords: Passwords::new(node.clone()),
            node,
            freshness,
            config,
            started: Instant::now(),
            catching_up: Semaphore::new(CATCHING_UP_MAX),
        }
    }

    /// Waits until this node has caught up with the leader, because an unknown key or login may
    /// have just been created on another node. Returns false if that fails or times out.
    ///
    /// Unauthenticated callers can trigger this, so only a few calls contact the leader at a time.
    /// The others queue until the timeout instead of failing, because a web page behind a load
    /// balancer makes many requests right after its login.
    pub(crate) async fn catch_up(&self) -> bool {
        let barrier = async {
            let _permit = self.catching_up.acquire().await;
            self.node.barrier().await
        };
        matches!(tokio::time::timeout(CATCH_UP_TIMEOUT, barrier).await, Ok(Ok(())))
    }
}
