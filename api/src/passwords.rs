//! Password hashes cost some 20 ms of a core by design: the node makes and checks them beside the HTTP
//! workers, a few at a time, and whoever fails too often waits.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_access::{HashScheme, PasswordHash, Scratch, Secret, Throttle};
use tokio::sync::oneshot;

use crate::error::{ApiError, ApiResult};
use crate::ports::Node;

/// Who has not got a turn by then is asked to come back.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// The checker of one node.
pub(crate) struct Passwords {
    node: Arc<dyn Node>,
    throttle: Mutex<Throttle>,
}

impl Passwords {
    pub(crate) fn new(node: Arc<dyn Node>) -> Self {
        Self { node, throttle: Mutex::default() }
    }

    /// Checks a password against the hash of a user, or against nobody's.
    ///
    /// # Errors
    /// 429 for those that failed too often, 503 when too many wait.
    pub(crate) async fn check(
        &self,
        name: &str,
        from: IpAddr,
        hash: Option<PasswordHash>,
        password: &str,
    ) -> ApiResult<bool> {
        self.throttle.lock().check(Instant::now(), name, from).map_err(|wait| {
            let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            let message = format!("Too many wrong passwords; wait {seconds} s");
            ApiError::new(429, "TOO_MANY_REQUESTS", message).retry_after(seconds)
        })?;
        let password = Secret::new(password);
        // The answer takes as long for who is not known.
        let (known, hash) = (hash.is_some(), hash.unwrap_or_else(|| HashScheme::Argon2id.decoy()));
        let right = self
            .run(move |scratch| hash.verify(password.expose().as_bytes(), scratch) && known)
            .await?;
        let mut throttle = self.throttle.lock();
        match right {
            true => throttle.succeeded(name, from),
            false => throttle.failed(Instant::now(), name, from),
        }
        Ok(right)
    }

    /// Hashes a new password.
    pub(crate) async fn hash(&self, password: &str) -> ApiResult<PasswordHash> {
        let (password, salt) = (Secret::new(password), rand::random());
        self.run(move |scratch| HashScheme::Argon2id.hash(&password, salt, scratch))
            .await?
            .map_err(|error| ApiError::bad_request(error.to_string()))
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Scratch) -> T + Send + 'static,
    ) -> ApiResult<T> {
        let (sender, mut receiver) = oneshot::channel();
        let work = self.node.hash(Box::new(move |scratch| drop(sender.send(work(scratch)))));
        // Whoever is too late may still find it done.
        let _ = tokio::time::timeout(QUEUE_TIMEOUT, work).await;
        let busy = || ApiError::unavailable("Too many passwords are being checked; try again");
        receiver.try_recv().map_err(|_| busy())
    }
}
