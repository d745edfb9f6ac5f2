//! HTTP services that access control depends on: authentication, authorization and JWKS.
//!
//! A [`Service`] adds a queue, a cache and a circuit breaker to a connection pool. Requests run on a
//! thread of their own, so that TLS handshakes never hold up an MQTT worker.

mod exchange;
mod pool;
mod queue;
mod settings;

use std::io::ErrorKind;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_access::Values;
use spanmq_access::http::{
    BadResponse, Request, RequestTemplate, Response, ResponseCache, Unsendable,
};
use spanmq_api::ports::AuthServiceView;
use spanmq_clock::Instant;
use spanmq_mqtt::metrics::{Counter, Gauge};
use tokio::runtime::Runtime;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use pool::Pool;
use queue::{Queue, Turn};
pub(crate) use settings::{Settings, origin};

/// Maximum number of queued requests per kind of service. Further requests are refused as busy.
const WAITING_MAX: i64 = 16_384;
/// How long a request waits for a free connection. The whole CONNECT has a timeout of 10 s.
const WAIT_LIMIT: Duration = Duration::from_millis(9_500);
/// A request counts as busy if its client leaves after waiting this long. A client that leaves
/// sooner is no sign of a slow service.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// After this many requests in a row without a response, one request at a time probes the service.
const UNANSWERED_MAX: u32 = 3;

static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    // Allow several blocking threads, because DNS lookups run on them.
    spanmq_host::runtime("auth-http", 1).max_blocking_threads(16).enable_all().build()
});

/// Why a service gave no decision.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Unsendable(#[from] Unsendable),
    #[error("too many requests are waiting; raise pool_size or speed up the service")]
    Busy,
    #[error("skipped, because the last requests got no response")]
    Down,
    #[error("{0}")]
    Transport(String),
    #[error(transparent)]
    Response(#[from] BadResponse),
}

/// The queueing priority of a request to an HTTP auth service. It depends on whether this service
/// or a later authenticator in the chain is expected to know the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    Normal,
    /// The client may be connected, and then waits as long as it must. Newer requests cannot starve it.
    Patient,
    /// A later authenticator in the chain knows the client, so this service is asked only because
    /// it comes first. The request skips the queue, and fails at once if the service is down.
    PassThrough,
}

/// The counters of all services of one kind; they survive a reload.
#[derive(Default)]
pub(crate) struct Stats {
    answered: Counter,
    failed: Counter,
    busy: Counter,
    cached: Counter,
    evicted: Counter,
    waiting: Gauge,
}

/// Guard that counts a request as queued until it is dropped.
pub(crate) struct QueuedRequest<'a>(&'a Stats);

impl Drop for QueuedRequest<'_> {
    fn drop(&mut self) {
        self.0.waiting.add(-1);
    }
}

/// Guard that counts a request as busy if it is cancelled after a long wait. Without it, clients
/// that give up before [`WAIT_LIMIT`] would hide an overloaded service from the alarm.
struct Cancellation<'a> {
    stats: &'a Stats,
    /// `None` once the wait has ended.
    waiting_since: Option<Instant>,
}

impl Cancellation<'_> {
    fn disarm(mut self) {
        self.waiting_since = None;
    }
}

impl Drop for Cancellation<'_> {
    fn drop(&mut self) {
        if self.waiting_since.is_some_and(|since| since.elapsed() >= LONG_WAIT) {
            self.stats.busy.inc();
        }
    }
}

impl Stats {
    pub(crate) fn view(&self, kind: &'static str) -> AuthServiceView {
        AuthServiceView {
            kind,
            answered: self.answered.get(),
            failed: self.failed.get(),
            busy: self.busy.get(),
            cached: self.cached.get(),
            evicted: self.evicted.get(),
            waiting: self.waiting.get().try_into().unwrap_or(0),
        }
    }

    fn busy(&self) -> Failure {
        self.busy.inc();
        Failure::Busy
    }
}

pub(crate) struct Service {
    /// Scheme, host and port, for the log. The path may hold a secret.
    pub(crate) origin: String,
    template: RequestTemplate,
    pool: Pool,
    /// Normal requests acquire `queue` and then `connections`, which have the same size. A
    /// pass-through request acquires only `connections`, so it waits for at most one response,
    /// however long the queue is.
    queue: Queue,
    connections: Arc<Semaphore>,
    unanswered: AtomicU32,
    probe: Arc<Semaphore>,
    cache: Option<Mutex<ResponseCache>>,
    started: Instant,
    stats: Arc<Stats>,
}

type Permits = (Option<Turn>, Option<OwnedSemaphorePermit>);
type Parse<T> = fn(&Response) -> Result<T, BadResponse>;

impl Service {
    /// Sends the HTTP request that the template renders from `values`, or answers from the cache.
    pub(crate) async fn call<T: Send + 'static>(
        self: &Arc<Self>,
        values: &Values<'_>,
        priority: Priority,
        parse: Parse<T>,
    ) -> Result<T, Failure> {
        let request = self.template.render(values)?;
        let cached = self
            .cache
            .as_ref()
            .and_then(|cache| cache.lock().get(self.started.elapsed(), &request));
        if let Some(response) = cached {
            self.stats.cached.inc();
            return Ok(parse(&response)?);
        }
        let permits = if self.is_down() { None } else { Some(self.wait(priority).await?) };
        let is_probe = permits.is_none() || self.is_down();
        let probe = is_probe.then(|| self.probe.clone().try_acquire_owned()).transpose();
        let probe = probe.map_err(|_| Failure::Down).inspect_err(|_| self.stats.failed.inc())?;
        let runtime = RUNTIME.as_ref().map_err(|error| Failure::Transport(error.to_string()))?;
        let service = self.clone();
        // Send in a separate task, so that the request completes even if the MQTT client
        // disconnects, and the HTTP connection stays reusable.
        let sending = runtime.spawn(async move {
            let _permits = (permits, probe);
            let result = service.send(&request, parse).await;
            if result.is_ok() { &service.stats.answered } else { &service.stats.failed }.inc();
            result
        });
        if is_probe && priority == Priority::PassThrough {
            return Err(Failure::Down);
        }
        sending.await.map_err(|_| Failure::Transport("the request panicked".into()))?
    }

    pub(crate) fn clear_cache(&self) {
        if let Some(cache) = &self.cache {
            cache.lock().clear(self.started.elapsed());
        }
    }

    fn is_down(&self) -> bool {
        self.unanswered.load(Ordering::Relaxed) >= UNANSWERED_MAX
    }

    pub(crate) fn enqueue(&self, priority: Priority) -> Result<QueuedRequest<'_>, Failure> {
        let limit = if priority == Priority::PassThrough { 2 * WAITING_MAX } else { WAITING_MAX };
        if self.stats.waiting.get() >= limit {
            return Err(self.stats.busy());
        }
        self.stats.waiting.add(1);
        Ok(QueuedRequest(&self.stats))
    }

    async fn wait(&self, priority: Priority) -> Result<Permits, Failure> {
        let _waiting = self.enqueue(priority)?;
        let cancellation = Cancellation { stats: &self.stats, waiting_since: Some(Instant::now()) };
        let acquiring = async {
            let turn = match priority {
                Priority::Normal => Some(self.queue.turn(false).await),
                Priority::Patient => Some(self.queue.turn(true).await),
                Priority::PassThrough => None,
            };
            (turn, self.connections.clone().acquire_owned().await.ok())
        };
        let permits = tokio::time::timeout(WAIT_LIMIT, acquiring).await;
        cancellation.disarm();
        permits.map_err(|_| self.stats.busy())
    }

    async fn send<T>(&self, request: &Request, parse: Parse<T>) -> Result<T, Failure> {
        let sent = self.started.elapsed();
        let response = self.pool.send(request).await.map_err(|error| {
            // Errors that are specific to one request do not count towards the circuit breaker.
            if !matches!(error.kind(), ErrorKind::FileTooLarge | ErrorKind::InvalidInput)
                && self.unanswered.fetch_add(1, Ordering::Relaxed) == UNANSWERED_MAX - 1
            {
                tracing::warn!(service = self.origin, %error, "an auth service is down");
            }
            Failure::Transport(error.to_string())
        })?;
        if self.unanswered.swap(0, Ordering::Relaxed) >= UNANSWERED_MAX {
            tracing::info!(service = self.origin, "an auth service is back");
        }
        let parsed = parse(&response)?;
        if let Some(cache) = &self.cache {
            let mut cache = cache.lock();
            if !cache.was_cleared_since(sent) {
                self.stats.evicted.add(cache.insert(self.started.elapsed(), request, response));
            }
        }
        Ok(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_cancelled_after_a_long_wait_counts_as_busy() {
        let stats = Stats::default();
        let waited =
            |time| Cancellation { stats: &stats, waiting_since: Some(Instant::now() - time) };
        waited(LONG_WAIT).disarm();
        assert_eq!(stats.busy.get(), 0);
        drop(waited(LONG_WAIT));
        assert_eq!(stats.busy.get(), 1);
    }
}
