//! Starting and stopping the broker, and the handle that other parts of the node hold.

mod drain;
pub(crate) mod events;
pub(crate) mod home;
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
#[cfg(feature = "testing")]
mod simulated;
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
use crate::ports::{Client, Done, Forward, Outcomes, Ports};
use crate::routing::interest::InterestStream;
use crate::session_store::{DiskThread, StoreError};
use crate::worker::full_queues::FullQueues;
use crate::worker::mail::Mail;
use crate::worker::shared::{NodeWide, Shared};
use crate::worker::{self, Worker, ask, ask_all};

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
    /// Opens the listeners, and starts the threads and a first broker instance, the *front*. It has no
    /// sessions: it accepts all connections, and passes each to the home that [`Peers::place`] names.
    ///
    /// [`Peers::place`]: crate::ports::Peers::place
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub fn start(config: BrokerConfig, ports: Ports) -> Result<BrokerHandle, StartError> {
        let listeners = Listeners::default();
        listeners.gate.set_limits(config.connections.clone());
        let prepared = listeners.prepare(&config.listeners, &config.limits)?;
        let threads =
            Threads::start(config.workers.clamp(1, WORKERS_MAX)).map_err(StartError::Threads)?;
        let node = NodeWide::new(&config, &ports.identity);
        let store = DiskThread::start("store", false).map_err(StartError::Threads)?;
        let resources = NodeResources { config, node, threads, store };
        // The front has no sessions to load, and its mail waits until its workers run.
        let (front, _) = Starting::new(&resources, ports, None).run(false)?;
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
    /// The broker instance through which the node publishes: the one with the clean sessions, if any.
    pub(crate) fn shared(&self) -> Arc<Shared> {
        self.host.instances.read()[0].shared.clone()
    }

    fn each(&self) -> Vec<Arc<Shared>> {
        self.host.instances.read().iter().map(|it| it.shared.clone()).collect()
    }

    /// The broker instance that has the client's session. If none has it, [`Self::shared`].
    pub(crate) fn holder_of(&self, client_id: &str) -> Arc<Shared> {
        let has_it = |shared: &Arc<Shared>| shared.clients.place(client_id).is_some();
        self.each().into_iter().find(has_it).unwrap_or_else(|| self.shared())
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
        shared.publish(lane, messages, done);
    }

    /// Reassigns shared-subscription messages that were queued for group members that have left.
    /// Each goes to one member, chosen by the cluster's current routes.
    pub fn choose_again(&self, batch: Vec<Forward>, done: Done<Outcomes>) {
        let lane = batch.first().map_or(0, |forward| forward.lane);
        let task = move |worker: &mut Worker| worker.choose_again(batch, done);
        self.shared().worker(lane).send(Mail::Task(Box::new(task)));
    }

    pub(crate) fn all_workers(&self) -> Vec<Mailbox<Mail>> {
        self.each().iter().flat_map(|it| it.workers.clone()).collect()
    }

    /// Streams the plain and shared filters of this node's clients: a snapshot, then changes.
    #[must_use]
    pub fn local_interest(&self) -> InterestStream {
        let count = || self.each().iter().for_each(|it| it.routes.count_interest());
        self.shared().interest.follow(count)
    }

    /// The filters of local non-shared subscriptions that may be missing from the replicated state,
    /// because a single-node cluster does not propose them to Raft. Subscribing is blocked during
    /// the call.
    #[must_use]
    pub fn withheld_routes(&self) -> Vec<spanmq_topic::TopicFilter> {
        self.each().iter().flat_map(|it| it.routes.withheld()).collect()
    }

    /// Number of filters that a single-node cluster has withheld from the replicated state.
    #[must_use]
    pub fn withheld_route_count(&self) -> usize {
        self.each().iter().map(|it| it.routes.withheld_count()).sum()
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
        self.each().iter().for_each(|it| all.join(&it.full.all()));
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
        ask_all(&self.all_workers(), question).await
    }

    /// Whether `source`, a link's name or a bridge's client ID, should wait for a subscriber on this
    /// node. Only messages that arrive after a recent call for `source` are considered.
    pub async fn is_behind(&self, source: Arc<str>) -> bool {
        self.ask_all(move |worker| vec![worker.is_behind(&source)]).await.contains(&true)
    }

    /// Whether every session store is writable. False after a write failure, until it recovers.
    #[must_use]
    pub fn keeps(&self) -> bool {
        !self.each().iter().any(|it| it.store.as_ref().is_some_and(|it| it.is_failing()))
    }

    /// Stops accepting, and sends DISCONNECT 0x8B to every client. Sessions stay in the store and the
    /// directory. Waits at most `deadline` for each step.
    pub async fn stop(&self, deadline: Duration) {
        let instances = self.host.instances.read().clone();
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
