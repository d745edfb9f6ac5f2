//! Hashes and verifies passwords. A hash deliberately costs about 20 ms of CPU time, so a few run
//! at a time, off the HTTP workers. Callers with too many failed attempts are throttled.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_access::{HashScheme, PasswordHash, Scratch, Secret, Throttle};
use tokio::sync::oneshot;

use crate::error::{ApiError, ApiResult};
use crate::ports::Node;

/// A request that is still queued for hashing after this time gets 503.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// One node's password hashing and login throttle.
pub(crate) struct Passwords {
    node: Arc<dyn Node>,
    throttle: Mutex<Throttle>,
}

impl Passwords {
    pub(crate) fn new(node: Arc<dyn Node>) -> Self {
        Self { node, throttle: Mutex::default() }
    }

    /// Verifies a password against a user's hash. `hash` is `None` for an unknown user, which
    /// always fails.
    ///
    /// # Errors
    /// 429 after too many failed attempts, and 503 if the hashing queue is overloaded.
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
        // Verify against a decoy for an unknown user, so that the response time does not reveal
        // which users exist.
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

    /// Hashes the new password of a web UI user.
    pub(crate) async fn hash(&self, password: &str) -> ApiResult<PasswordHash> {
        self.hash_by(HashScheme::Argon2id, password).await
    }

    /// Hashes the new password of an MQTT user, as the configuration asks.
    pub(crate) async fn hash_for_mqtt(&self, password: &str) -> ApiResult<PasswordHash> {
        self.hash_by(self.node.password_setup().scheme, password).await
    }

    /// Measures how long one check against `hash` takes.
    pub(crate) async fn time(&self, hash: PasswordHash) -> ApiResult<Duration> {
        self.run(move |scratch| {
            let mut once = || {
                let begun = Instant::now();
                std::hint::black_box(hash.verify(b"", scratch));
                begun.elapsed()
            };
            // The first check also allocates its memory.
            once().min(once())
        })
        .await
    }

    async fn hash_by(&self, scheme: HashScheme, password: &str) -> ApiResult<PasswordHash> {
        let (password, salt) = (Secret::new(password), rand::random());
        self.run(move |scratch| scheme.covering(&password).hash(&password, salt, scratch))
            .await?
            .map_err(|error| ApiError::bad_request(error.to_string()))
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Scratch) -> T + Send + 'static,
    ) -> ApiResult<T> {
        let (sender, receiver) = oneshot::channel();
        let job = self.node.hash(Box::new(move |scratch| drop(sender.send(work(scratch)))));
        // The timeout drops a job that is still queued, which closes the channel. A job that has
        // started is awaited, however slow a busy CPU makes it.
        let _ = tokio::time::timeout(QUEUE_TIMEOUT, job).await;
        let busy = |_| ApiError::unavailable("Too many passwords are being checked; try again");
        receiver.await.map_err(busy)
    }
}
