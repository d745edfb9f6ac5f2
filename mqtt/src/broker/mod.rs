//! Starting and stopping the broker, and the handle that other parts of the node hold.

mod drain;
pub(crate) mod events;
mod homes;
mod instance;
mod link_copies;
mod listeners;
mod listing;
pub(crate) mod peers;
mod presence;
mod relay;
pub(crate) mod reload;
mod retained;
mod rights;
pub(crate) mod standby;
mod subscribing;
pub(crate) mod sys;
mod threads;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use spanmq_session::Message;

use self::instance::{Instance, NodeResources, Starting};
use self::listeners::Listeners;
use self::threads::Threads;
use crate::config::BrokerConfig;
use crate::mailbox::Mailbox;
use crate::metrics::Metrics;
use crate::net::tls::TlsError;
use crate::ports::{BUSY, Client, Done, Forward, Outcome, Outcomes, Ports};
use crate::routing::interest::InterestStream;
use crate::session_store::{DiskThread, HomeJournal, StoreError};
use crate::worker::full_queues::FullQueues;
use crate::worker::mail::Mail;
use crate::worker::shared::{NodeWide, Shared};
use crate::worker::{self, Worker, ask};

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
    /// Opens the listeners, and starts the threads and a first broker instance, the *front*. It
    /// accepts all connections, and passes each to the home that [`Peers::place`] names. If that is
    /// the front itself, it keeps its sessions in the folder `config.store.dir`.
    ///
    /// [`Peers::place`]: crate::ports::Peers::place
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start(config: BrokerConfig, ports: Ports) -> Result<BrokerHandle, StartError> {
        let listeners = Listeners::default();
        listeners.gate.set_limits(config.connections.clone());
        let prepared = listeners.prepare(&config.listeners, &config.limits)?;
        let journal = config.store.dir.as_deref().map(HomeJournal::open).transpose()?;
        let threads =
            Threads::start(config.workers.clamp(1, WORKERS_MAX)).map_err(StartError::Threads)?;
        let node = NodeWide::new(&config, &ports.identity);
        let store = DiskThread::start("store", false).map_err(StartError::Threads)?;
        let resources = NodeResources { config, node, threads, store };
        let front = Starting::new(&resources, ports, journal).run(false)?;
        listeners.replace(prepared, &resources.threads.system, &front.shared);
        let instances = RwLock::new(vec![front.clone()]);
        Ok(BrokerHandle {
            host: Arc::new(Host {
                resources,
                listeners,
                front,
                instances,
                front_publishes: Arc::default(),
            }),
            only: None,
        })
    }
}

/// The handle through which the rest of the node uses the broker. Cheap to clone; thread-safe.
///
/// A node runs one broker instance for each home that it serves. The handle that [`Broker::start`]
/// returns covers all of them. It publishes through the one that has the clean sessions, if any.
#[derive(Clone)]
pub struct BrokerHandle {
    host: Arc<Host>,
    /// If set, the handle acts only on this broker instance, not on all instances of the node.
    only: Option<Arc<Instance>>,
}

struct Host {
    resources: NodeResources,
    listeners: Listeners,
    front: Arc<Instance>,
    /// The front, and one broker instance per served home. The node publishes through the first.
    instances: RwLock<Vec<Arc<Instance>>>,
    /// Counts the unanswered publishes through the front: each holds a clone.
    front_publishes: Arc<()>,
}

impl std::fmt::Debug for BrokerHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrokerHandle").field("bound", &self.bound()).finish_non_exhaustive()
    }
}

impl BrokerHandle {
    pub(crate) fn shared(&self) -> Arc<Shared> {
        match &self.only {
            Some(only) => only.shared.clone(),
            None => self.host.instances.read()[0].shared.clone(),
        }
    }

    fn of(&self, instance: Arc<Instance>) -> Self {
        Self { host: self.host.clone(), only: Some(instance) }
    }

    /// Returns a separate handle for each broker instance that this handle covers.
    pub(crate) fn each(&self) -> Vec<Self> {
        match self.only {
            Some(_) => vec![self.clone()],
            None => self.host.instances.read().iter().map(|it| self.of(it.clone())).collect(),
        }
    }

    /// The state of the broker instance that has the client's session. If none has it, the state of
    /// the first instance that this handle covers.
    pub(crate) fn holder_of(&self, client_id: &str) -> Arc<Shared> {
        let mut all = self.each().into_iter().map(|it| it.shared());
        all.find(|shared| shared.clients.place(client_id).is_some())
            .unwrap_or_else(|| self.shared())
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
    pub fn publish_in(&self, lane: u64, messages: Vec<Arc<Message>>, mut done: Done<Outcomes>) {
        // Count the publish before choosing the instance; see `publish_through_this`.
        let counted = self.host.front_publishes.clone();
        let shared = self.shared();
        if Arc::ptr_eq(&shared, &self.host.front.shared) {
            done = Done::new(move |outcomes| {
                drop(counted);
                if let Some(outcomes) = outcomes {
                    done.answer(outcomes);
                }
            });
        }
        let mailbox = &shared.workers[(lane % shared.workers.len() as u64) as usize];
        let bytes = messages.iter().map(|message| message.payload.len()).sum();
        if self.reserve_capacity(mailbox, messages.len(), bytes) {
            mailbox.send(Mail::Publish { messages, done });
        } else {
            done.answer(Outcomes::All(Outcome::Refused(BUSY)));
        }
    }

    /// Reserves capacity in a worker's mailbox. If it is full, counts the rejected messages.
    fn reserve_capacity(&self, mailbox: &Mailbox<Mail>, messages: usize, bytes: usize) -> bool {
        let fits = mailbox.reserve(messages, bytes);
        if !fits {
            self.shared().metrics.worker_inbox_full.add(messages as u64);
        }
        fits
    }

    /// Reassigns shared-subscription messages that were queued for group members that have left.
    /// Each goes to one member, chosen by the cluster's current routes.
    pub fn choose_again(&self, batch: Vec<Forward>, done: Done<Outcomes>) {
        let lane = batch.first().map_or(0, |forward| forward.lane);
        let task = move |worker: &mut Worker| worker.choose_again(batch, done);
        self.worker(lane).send(Mail::Task(Box::new(task)));
    }

    fn worker(&self, lane: u64) -> Mailbox<Mail> {
        let workers = &self.shared().workers;
        workers[(lane % workers.len() as u64) as usize].clone()
    }

    pub(crate) fn all_workers(&self) -> Vec<Mailbox<Mail>> {
        self.each().iter().flat_map(|it| it.shared().workers.clone()).collect()
    }

    /// Streams the plain and shared filters of this node's clients: a snapshot, then changes.
    #[must_use]
    pub fn local_interest(&self) -> InterestStream {
        let count = || self.each().iter().for_each(|it| it.shared().routes.count_interest());
        self.shared().interest.follow(count)
    }

    /// The filters of local non-shared subscriptions that may be missing from the replicated state,
    /// because a single-node cluster does not propose them to Raft. Subscribing is blocked during
    /// the call.
    #[must_use]
    pub fn withheld_routes(&self) -> Vec<spanmq_topic::TopicFilter> {
        self.each().iter().flat_map(|it| it.shared().routes.withheld()).collect()
    }

    /// Number of filters that a single-node cluster has withheld from the replicated state.
    #[must_use]
    pub fn withheld_route_count(&self) -> usize {
        self.each().iter().map(|it| it.shared().routes.withheld_count()).sum()
    }

    /// Announces all routes of this node again, because the cluster may have removed them while the
    /// node was unreachable.
    pub fn announce_routes(&self) {
        self.shared().routes.forgotten();
    }

    /// Disconnects a client (0x98); `purge` also ends its session. False if it is not on this node.
    pub async fn kick(&self, client_id: Arc<str>, purge: bool) -> bool {
        let shared = self.holder_of(&client_id);
        let Some(place) = shared.clients.place(&client_id) else { return false };
        let mailbox = &shared.workers[usize::from(place.worker)];
        ask(mailbox, move |worker| worker.kick(&client_id, purge)).await.unwrap_or(false)
    }

    /// Disconnects the clients that match `is_banned`, in pages so that workers stay responsive.
    pub async fn close_banned(&self, is_banned: Arc<dyn Fn(&Client) -> bool + Send + Sync>) {
        for mailbox in &self.all_workers() {
            for page in 0.. {
                let is_banned = is_banned.clone();
                if ask(mailbox, move |worker| worker.close_banned(page, &*is_banned)).await
                    != Some(true)
                {
                    break;
                }
            }
        }
    }

    /// After an ACL change, removes the subscriptions that are no longer allowed (A7).
    pub fn rights_changed(&self) {
        for mailbox in &self.all_workers() {
            mailbox.send(Mail::Task(Box::new(Worker::recheck_rights)));
        }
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
        let mut all = FullQueues::default();
        self.each().iter().for_each(|it| all.join(&it.shared().full.all()));
        all
    }

    /// The `count` persistent sessions with the most queued bytes, largest first.
    pub async fn largest_queues(&self, count: usize) -> Vec<(u64, Arc<str>)> {
        let mut queues = self.ask_all(move |worker| worker.largest_queues(count)).await;
        queues.sort_unstable_by(|a, b| b.cmp(a));
        queues.truncate(count);
        queues
    }

    /// The broker's metrics.
    #[must_use]
    pub fn metrics(&self) -> Arc<Metrics> {
        self.shared().metrics.clone()
    }

    pub(crate) async fn ask_all<R: Send + 'static>(
        &self,
        question: impl Fn(&mut Worker) -> Vec<R> + Send + Clone + 'static,
    ) -> Vec<R> {
        let mut answers = Vec::new();
        for mailbox in &self.all_workers() {
            let question = question.clone();
            answers.extend(ask(mailbox, move |worker| question(worker)).await.unwrap_or_default());
        }
        answers
    }

    /// Whether `source`, a link's name or a bridge's client ID, should wait for a subscriber on this
    /// node. Only messages that arrive after a recent call for `source` are considered.
    pub async fn is_behind(&self, source: Arc<str>) -> bool {
        self.ask_all(move |worker| vec![worker.is_behind(&source)]).await.contains(&true)
    }

    /// Whether every session store is writable. False after a write failure, until it recovers.
    #[must_use]
    pub fn keeps(&self) -> bool {
        !self.each().iter().any(|it| it.shared().store.as_ref().is_some_and(|it| it.is_failing()))
    }

    /// How long the journal's current disk operation has been running.
    #[must_use]
    pub fn journal_busy_for(&self) -> Duration {
        self.shared().store.as_ref().map_or(Duration::ZERO, |store| store.busy_for())
    }

    /// Whether the broker is stopping. Requests that are still pending will not be answered.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.shared().is_stopping()
    }

    /// Stops accepting, and sends DISCONNECT 0x8B to every client. Sessions stay in the store and the
    /// directory. Waits at most `deadline` for each step.
    pub async fn stop(&self, deadline: Duration) {
        let instances: Vec<_> = self.each().into_iter().filter_map(|it| it.only).collect();
        // Disconnect the clients of all homes before any ends, so that each still gets the wills.
        futures_util::future::join_all(instances.iter().map(|it| it.drain(deadline))).await;
        futures_util::future::join_all(instances.iter().map(|it| it.end(deadline))).await;
    }

    /// Ends the threads of a stopped broker, and with them the wires that they read.
    pub async fn end_threads(&self, deadline: Duration) {
        if tokio::time::timeout(deadline, self.host.resources.threads.stop()).await.is_err() {
            tracing::error!("the MQTT threads did not end in time");
        }
    }
}
