//! What every handler gets: the port to the node, the settings, and the state of logins.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::config::ApiConfig;
use crate::passwords::Passwords;
use crate::ports::Node;
use crate::records::Login;
use crate::stale::Freshness;

/// Logins made without a quorum.
#[derive(Default)]
pub(crate) struct LocalLogins(pub(crate) Mutex<HashMap<String, Login>>);

/// Callers that wait for this node to catch up.
const CATCHING_UP_MAX: usize = 4;
const CATCH_UP_LIMIT: Duration = Duration::from_secs(1);

/// What handlers share.
pub(crate) struct Shared {
    pub(crate) node: Arc<dyn Node>,
    pub(crate) config: ApiConfig,
    pub(crate) passwords: Passwords,
    pub(crate) local_logins: LocalLogins,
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
            local_logins: LocalLogins::default(),
            started: Instant::now(),
            catching_up: Semaphore::new(CATCHING_UP_MAX),
        }
    }

    /// Waits until this node has applied what the leader had: a key or login that is not known here
    /// may have been made on another node a moment ago. False: nothing new is to be expected. Few
    /// ask the leader at a time, because strangers can cause it. The others queue within the time limit:
    /// a page behind a load balancer makes many requests right after its login.
    pub(crate) async fn catch_up(&self) -> bool {
        let barrier = async {
            let _permit = self.catching_up.acquire().await;
            self.node.barrier().await
        };
        matches!(tokio::time::timeout(CATCH_UP_LIMIT, barrier).await, Ok(Ok(())))
    }
}
