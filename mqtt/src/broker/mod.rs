//! Starting and stopping the broker, and the handle that other parts of the node hold.

mod absent;
mod backlogs;
mod drain;
pub(crate) mod events;
mod health;
pub(crate) mod home;
mod lifecycle;
mod link_copies;
mod listeners;
mod listing;
pub(crate) mod peers;
mod presence;
mod relay;
pub(crate) mod reload;
pub(crate) mod restore;
mod retained;
mod rights;
#[cfg(feature = "testing")]
mod simulated;
mod subscribing;
pub(crate) mod sys;
mod threads;
mod usage;
mod waiting;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::RwLock;
use spanmq_session::Message;
use spanmq_topic::Charset;

use self::lifecycle::Running;
use self::listeners::Listeners;
use self::threads::Threads;
use crate::config::BrokerConfig;
use crate::metrics::Metrics;
use crate::net::tls::TlsError;
use crate::ports::{Client, Done, Forward, Outcomes, Ports};
use crate::routing::interest::InterestStream;
use crate::session_store::{DiskThread, StoreError};
use crate::worker::full_queues::FullQueues;
use crate::worker::home::Home;
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;
use crate::worker::source::Source;
use crate::worker::{self, Close, Partition, Worker, ask};

/// Maximum number of workers, because sets of workers are 64-bit masks.
const WORKERS_MAX: usize = 64;

/// Why the broker did not start, or cannot apply a new configuration.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The listener's address is in use or does not belong to this host.
    #[error("listener {listener}: cannot listen on {address}; is another program using it?")]
    Bind {
        /// Name of the listener.
        listener: Arc<str>,
        /// The address that could not be bound.
        address: SocketAddr,
        /// The error from the operating system.
        #[source]
        source: std::io::Error,
    },
    /// The listener's TLS certificates or settings could not be loaded.
    #[error("listener {listener}: cannot set up TLS")]
    Tls {
        /// Name of the listener.
        listener: Arc<str>,
        /// The underlying error.
        #[source]
        source: TlsError,
    },
    /// The session store could not be opened.
    #[error("the session store cannot be opened")]
    Store(#[from] StoreError),
    /// The broker's threads could not be started.
    #[error("the broker's threads could not be started")]
    Threads(#[source] std::io::Error),
}

/// A listener whose socket is bound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundListener {
    /// Name of the listener.
    pub name: Arc<str>,
    /// `tcp`, `tls`, `ws` or `wss`.
    pub transport: &'static str,
    /// The bound address, with the actual port if port 0 was configured.
    pub address: SocketAddr,
}

/// The MQTT broker of a node.
#[derive(Debug)]
pub struct Broker;

impl Broker {
    /// Opens the listeners and starts the workers. Clients wait until [`BrokerHandle::prepare`] has
    /// added their home.
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start(config: BrokerConfig, ports: Ports) -> Result<BrokerHandle, StartError> {
        let listeners = Listeners::default();
        listeners.gate.set_limits(config.connections.clone());
        let prepared = listeners.prepare(&config.listeners, &config.limits)?;
        let threads =
            Threads::start(config.workers.clamp(1, WORKERS_MAX)).map_err(StartError::Threads)?;
        let store = DiskThread::start("store", false).map_err(StartError::Threads)?;
        let shared = Arc::new(Shared::new(config, ports, threads.workers.len()));

        for (id, thread) in (0..).zip(&threads.workers) {
            let shared = shared.clone();
            thread.spawn("a worker's mail task", move || worker::run(Worker::new(id, shared)));
        }
        listeners.replace(prepared, &threads.system, &shared);
        Ok(BrokerHandle {
            host: Arc::new(Host { shared, threads, store, listeners, served: RwLock::default() }),
        })
    }
}

/// The handle through which the rest of the node uses the broker. Cheap to clone; thread-safe.
///
/// It covers all homes that the node serves. A [`HomeHandle`](home::HomeHandle) acts on one of them.
#[derive(Clone)]
pub struct BrokerHandle {
    host: Arc<Host>,
}

struct Host {
    shared: Arc<Shared>,
    threads: Threads,
    store: DiskThread,
    listeners: Listeners,
    served: RwLock<Vec<Arc<Running>>>,
}

impl std::fmt::Debug for BrokerHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrokerHandle").field("bound", &self.bound()).finish_non_exhaustive()
    }
}

impl BrokerHandle {
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.host.shared
    }

    fn served(&self) -> Vec<Arc<Home>> {
        self.host.served.read().iter().map(|it| it.home.clone()).collect()
    }

    /// The home that has the client's session.
    fn home_of(&self, client_id: &str) -> Option<Arc<Home>> {
        self.served().into_iter().find(|it| it.clients.place(client_id).is_some())
    }

    /// The characters that the messages for [`Self::publish`] may contain. Its callers check that.
    #[must_use]
    pub fn charset(&self) -> Charset {
        self.shared().config.rules.charset
    }

    /// Publishes messages from links, REST, bridges and wills of dead nodes. They are routed to
    /// sessions, peers and, if they originate in this cluster, links. Messages with the same
    /// publisher (`Message::from`) stay in order.
    pub fn publish(&self, messages: Vec<Arc<Message>>, done: Done<Outcomes>) {
        let Some(first) = messages.first() else {
            return done.answer(Outcomes::Each(Vec::new()));
        };
        self.publish_in(worker::lane_of(&first.from), messages, done);
    }

    /// Like [`Self::publish`], but order is kept per `lane` instead of per publisher, so a batch
    /// from many publishers goes through one worker.
    pub fn publish_in(&self, lane: u64, messages: Vec<Arc<Message>>, done: Done<Outcomes>) {
        self.shared().publish(Source::new(None, lane), messages, done);
    }

    /// Reassigns shared-subscription messages that were queued for group members that have left.
    /// Each goes to one member, chosen by the cluster's current routes.
    pub fn choose_again(&self, batch: Vec<Forward>, done: Done<Outcomes>) {
        let lane = batch.first().map_or(0, |forward| forward.lane);
        let task = move |worker: &mut Worker| {
            worker.router.choose_again(&mut worker.cx, &mut worker.homes, batch, done)
        };
        self.shared().worker(lane).send(Mail::Task(Box::new(task)));
    }

    /// Streams the plain and shared filters of this node's clients: a snapshot, then changes.
    #[must_use]
    pub fn local_interest(&self) -> InterestStream {
        let count = || self.served().iter().for_each(|it| it.routes.count_interest());
        self.shared().interest.follow(count)
    }

    /// The filters of local non-shared subscriptions that may be missing from the replicated state,
    /// because a single-node cluster does not propose them to Raft. Subscribing is blocked during
    /// the call, so it reads only one of the [`spanmq_topic::FILTER_TABLE_PARTS`], and `keep`, which
    /// selects the filters to return, must be quick.
    #[must_use]
    pub fn withheld_routes(
        &self,
        part: usize,
        mut keep: impl FnMut(&str) -> bool,
    ) -> Vec<spanmq_topic::TopicFilter> {
        self.served().iter().flat_map(|it| it.routes.withheld(part, &mut keep)).collect()
    }

    /// Whether `filter` is among the [withheld routes](Self::withheld_routes).
    #[must_use]
    pub fn withholds_route(&self, filter: &spanmq_topic::TopicFilter) -> bool {
        self.served().iter().any(|it| it.routes.withholds(filter))
    }

    /// Number of filters that a single-node cluster has withheld from the replicated state.
    #[must_use]
    pub fn withheld_route_count(&self) -> usize {
        self.served().iter().map(|it| it.routes.withheld_count()).sum()
    }

    /// Disconnects a client (0x98); `purge` also ends its session. False if it is not on this node. Waits
    /// for a CONNECT in progress, which would otherwise restore the session.
    pub async fn kick(&self, client_id: Arc<str>, purge: bool) -> bool {
        let connecting = || self.served().into_iter().find(|it| it.clients.is_in_use(&client_id));
        let Some(home) = self.home_of(&client_id).or_else(connecting) else { return false };
        let _claim = home.clients.claim(client_id.clone()).await;
        home.ask_session(&client_id, move |worker, key| worker.kick(key, purge)).await == Some(true)
    }

    /// Disconnects the clients that match `is_banned`, in pages so that workers stay responsive.
    pub async fn close_banned(&self, is_banned: Arc<dyn Fn(&Client) -> bool + Send + Sync>) {
        let close = move |worker: &mut Worker, key| {
            worker.homes.slot(key).filter(|it| it.conn.is_some() && is_banned(&it.client))?;
            Some(worker.close(key, Close::banned()))
        };
        for home in self.served() {
            home.visit(close.clone()).await;
        }
    }

    /// After an ACL change, suspends and resumes subscriptions (A7).
    pub fn rights_changed(&self) {
        for mailbox in &self.shared().workers {
            mailbox
                .send(Mail::Task(Box::new(|worker| worker.homes.recheck_rights(&mut worker.cx))));
        }
    }

    /// The bytes of memory that the node may use now, if that is known.
    #[must_use]
    pub fn memory_limit(&self) -> Option<u64> {
        self.shared().config.connections.memory_is_high.limit()
    }

    /// Whether memory usage is above the high watermark (L10).
    #[must_use]
    pub fn is_memory_high(&self) -> bool {
        self.shared().config.connections.memory_is_high.is_high()
    }

    /// How many periodic memory checks found usage above the high watermark (L10).
    #[must_use]
    pub fn looks_above_memory_mark(&self) -> u64 {
        self.shared().config.connections.memory_is_high.checks_above_limit()
    }

    /// The sessions and shared groups whose queues are full.
    #[must_use]
    pub fn full_queues(&self) -> FullQueues {
        self.shared().full.all()
    }

    /// Some of the clients that have recently sent a control character in a topic or property.
    #[must_use]
    pub fn senders_of_control_characters(&self) -> Vec<Arc<str>> {
        self.shared().control_characters.lock().recent(spanmq_clock::Instant::now())
    }

    /// The `count` persistent sessions with the most queued bytes, largest first.
    pub async fn largest_queues(&self, count: usize) -> Vec<(u64, Arc<str>)> {
        let mut queues = self.collect(move |it| it.largest_queues(count)).await;
        queues.sort_unstable_by(|a, b| b.cmp(a));
        queues.truncate(count);
        queues
    }

    /// The broker's metrics.
    #[must_use]
    pub fn metrics(&self) -> Arc<Metrics> {
        self.shared().metrics.clone()
    }

    /// Runs a closure on each worker in turn, and returns the results.
    async fn ask_all<R: Send + 'static>(
        &self,
        question: impl FnOnce(&mut Worker) -> R + Send + Clone + 'static,
    ) -> Vec<R> {
        let mut answers = Vec::new();
        for mailbox in &self.shared().workers {
            answers.extend(ask(mailbox, question.clone()).await);
        }
        answers
    }

    /// Runs a closure on each partition of the served homes, and returns all their results.
    async fn collect<R: Send + 'static>(
        &self,
        question: impl Fn(&mut Partition) -> Vec<R> + Send + Clone + 'static,
    ) -> Vec<R> {
        let mut answers = Vec::new();
        for home in self.served() {
            answers.extend(home.collect(question.clone()).await);
        }
        answers
    }

    /// Whether `source`, a link's name or a bridge's client ID, should wait for a subscriber on this
    /// node. Only messages that arrive after a recent call for `source` are considered.
    pub async fn is_behind(&self, source: Arc<str>) -> bool {
        self.ask_all(move |worker| worker.homes.is_behind(&mut worker.cx, &source))
            .await
            .contains(&true)
    }

    /// Whether every session store is writable. False after a write failure, until it recovers.
    #[must_use]
    pub fn keeps(&self) -> bool {
        !self.served().iter().any(|it| it.store.is_failing())
    }

    /// Whether queued messages wait because a session journal cannot be read.
    #[must_use]
    pub fn has_unreadable_journal(&self) -> bool {
        self.served().iter().any(|it| it.store.is_unreadable())
    }

    /// Stops accepting, and sends DISCONNECT 0x8B to every client. Sessions stay in the store and the
    /// directory. Waits at most `deadline` for each step.
    pub async fn stop(&self, deadline: Duration) {
        let homes = self.host.served.read().clone();
        let closed = async {
            self.stop_accepting().await;
            lifecycle::all_closed(&self.shared().open).await;
        };
        // Disconnect the clients of all homes before any ends, so that each still gets the wills.
        let drained = join_all(homes.iter().map(|it| it.drain(deadline)));
        if tokio::join!(tokio::time::timeout(deadline, closed), drained).0.is_err() {
            tracing::warn!("some connections did not end in time");
        }
        join_all(homes.iter().map(|it| it.end(deadline))).await;
    }

    /// Ends the threads of a stopped broker, and with them the wires that they read.
    pub async fn end_threads(&self, deadline: Duration) {
        if tokio::time::timeout(deadline, self.host.threads.stop()).await.is_err() {
            tracing::error!("the MQTT threads did not end in time");
        }
    }
}
