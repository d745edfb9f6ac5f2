//! One instance of the broker: the threads that serve the sessions of one home.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use ntex_rt::{Arbiter, System};
use parking_lot::Mutex;
use spanmq_session::Limits;
use spanmq_state::NodeId;
use spanmq_supervisor::Critical;
use tokio::sync::{mpsc, oneshot};

use super::runtime::LocalRuntime;
use super::{BoundListener, StartError};
use crate::config::{BrokerConfig, Durability};
use crate::mailbox::Mailbox;
use crate::net::listener::{Gate, ListenerState};
use crate::ports::Ports;
use crate::routing::announce::Announcer;
use crate::session_store::{self, HomeJournal, StoreHandle, Updates};
use crate::worker::mail::Mail;
use crate::worker::shared::{NodeWide, Shared};
use crate::worker::{self, Worker, WorkerCell, ask};

/// How long a stopping node waits for pending wills and shared-subscription redeliveries.
const SETTLE_LIMIT: Duration = Duration::from_secs(1);
/// Delay before the memory used to load the journal is freed, so that clients can reconnect first.
const FREE_AFTER: Duration = Duration::from_secs(4);
/// Maximum number of workers, because sets of workers are 64-bit masks.
const WORKERS_MAX: usize = 64;

/// The role of a broker instance on its node.
pub enum Role {
    /// Serves this node's own home, and accepts connections on the listeners.
    Own(Arc<HomeJournal>),
    /// Serves the home of another node. Its clients reach it through relayed connections.
    Guest(Arc<HomeJournal>),
    /// Accepts connections while another node serves this node's home, and relays every client.
    Gateway {
        /// The home to which clients without a session are relayed.
        home: NodeId,
        /// Delay before accepting starts, because the home is expected to return. Until then,
        /// connections wait in the listen backlog.
        accepts_after: Duration,
    },
}

/// The node-wide configuration and resources from which broker instances are started.
pub(crate) struct NodeResources {
    pub(crate) config: BrokerConfig,
    pub(crate) node: NodeWide,
    pub(crate) gate: Arc<Gate>,
    /// The listening sockets, which stay bound while instances start and stop.
    pub(crate) listeners: Mutex<Vec<Listening>>,
}

pub(crate) struct Listening {
    pub(crate) state: Arc<ListenerState>,
    pub(crate) socket: std::net::TcpListener,
    pub(crate) bound: BoundListener,
}

/// One instance's handle on a listening socket.
struct Accepting {
    gate: Arc<Gate>,
    state: Arc<ListenerState>,
    socket: std::net::TcpListener,
    after: Duration,
}

impl NodeResources {
    fn accepting(&self, after: Duration) -> Result<Vec<Accepting>, StartError> {
        let one = |it: &Listening| {
            let socket = it.socket.try_clone().map_err(StartError::Threads)?;
            Ok(Accepting { gate: self.gate.clone(), state: it.state.clone(), socket, after })
        };
        self.listeners.lock().iter().map(one).collect()
    }
}

impl Accepting {
    /// Accepts connections until the instance stops. Later connections wait in the listen backlog
    /// for the next instance.
    async fn run(self, shared: Arc<Shared>) {
        let Self { gate, state, socket, after } = self;
        let accept = async {
            tokio::time::sleep(after).await;
            let socket = mio::net::TcpListener::from_std(socket);
            crate::connection::accept::accept(shared.clone(), gate, state, socket).await;
        };
        tokio::select! {
            biased;
            () = shared.stopped() => {}
            () = accept => {}
        }
    }
}

pub(crate) struct Instance {
    pub(crate) shared: Arc<Shared>,
    stop: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

/// A broker instance whose workers are loading sessions but do not serve clients yet. Dropping it
/// ends its threads.
pub(crate) struct Starting {
    shared: Arc<Shared>,
    journal: JournalTracking,
    steps: mpsc::UnboundedSender<(Step, Finished)>,
    thread: JoinHandle<()>,
}

/// On drop, makes the journal forget which sessions it has already passed to this broker instance,
/// so that the next instance loads all of them.
struct JournalTracking(Arc<HomeJournal>);

impl Drop for JournalTracking {
    fn drop(&mut self) {
        self.0.forget_updates();
    }
}

/// A startup command for the instance's threads. The sender waits for each step to finish, so at
/// most one is queued.
enum Step {
    Recover(Updates),
    Run(session_store::Opened, oneshot::Receiver<()>),
}

type Finished = std::sync::mpsc::Sender<()>;

impl Starting {
    pub(crate) fn new(
        resources: &NodeResources,
        ports: Ports,
        role: Role,
    ) -> Result<Self, StartError> {
        let mut config = resources.config.clone();
        let (journal, gateway_to, listeners) = match role {
            Role::Own(journal) => (journal, None, resources.accepting(Duration::ZERO)?),
            Role::Guest(journal) => (journal, None, Vec::new()),
            Role::Gateway { home, accepts_after } => {
                (config.store.durability, config.store.dir) = (Durability::Memory, None);
                (Arc::default(), Some(home), resources.accepting(accepts_after)?)
            }
        };
        if journal.reader().is_some() && config.store.durability == Durability::Memory {
            tracing::warn!(
                "durability is `memory`, but the journal stays on disk because this home was replicated"
            );
            config.store.durability = Durability::Local;
        }
        let workers = config.workers.clamp(1, WORKERS_MAX);
        let mailboxes: Vec<Mailbox<Mail>> = (0..workers).map(|_| Mailbox::new()).collect();
        let limits = limits(&config);
        let store = (config.store.durability != Durability::Memory)
            .then(|| StoreHandle::new(journal.clone()));
        let node = resources.node.clone();
        let shared =
            Arc::new(Shared::new(config, limits, ports, mailboxes, store, node, gateway_to));
        let (steps, step_receiver) = mpsc::unbounded_channel();
        let thread = std::thread::Builder::new().name("mqtt-sys".into()).spawn({
            let shared = shared.clone();
            move || {
                let _critical = Critical("the main thread of MQTT");
                run_system(shared, listeners, step_receiver);
            }
        });
        let thread = thread.map_err(StartError::Threads)?;
        Ok(Self { shared, journal: JournalTracking(journal), steps, thread })
    }

    /// Passes the journal's changes since the last call to the workers.
    pub(crate) fn catch_up(&self) -> Result<(), StartError> {
        let updates = self.journal.0.updates(&self.shared.limits, &*self.shared.ports.propose)?;
        self.step(Step::Recover(updates))
    }

    /// Reads the rest of the journal and starts to serve its sessions.
    pub(crate) fn run(self) -> Result<Arc<Instance>, StartError> {
        let Shared { config, limits, ports, store, .. } = &*self.shared;
        let workers = &self.shared.recipients(Mail::Stored);
        let opened =
            session_store::open(&config.store, limits, &*ports.propose, workers, store.as_ref())?;
        let (stop, stopped) = oneshot::channel();
        self.shared.serves_since_ms.store(crate::clock::expiry_clock_ms(), Ordering::Relaxed);
        self.step(Step::Run(opened, stopped))?;
        Ok(Arc::new(Instance { shared: self.shared, stop: Mutex::new(Some((stop, self.thread))) }))
    }

    fn step(&self, step: Step) -> Result<(), StartError> {
        let (finished, has_finished) = std::sync::mpsc::channel();
        let _ = self.steps.send((step, finished));
        has_finished.recv().map_err(|_| {
            StartError::Threads(std::io::Error::other("the MQTT thread ended while starting"))
        })
    }
}

impl Instance {
    /// Stops accepting clients and disconnects the connected ones.
    pub(crate) async fn disconnect(&self) {
        self.shared.begin_stop();
        for mailbox in &self.shared.workers {
            mailbox.send(Mail::Task(Box::new(Worker::disconnect_all)));
        }
        for mailbox in &self.shared.workers {
            // Wait for the reply to an empty request. The mailbox is FIFO, so by then the worker
            // has closed its connections.
            ask(mailbox, |_| ()).await;
        }
    }

    /// Waits at most `limit` until the directory has recorded all wills as published, and the
    /// journal has recorded all redeliveries to other shared-group members. Otherwise the home's
    /// next primary would send both again.
    pub(crate) async fn settle(&self, limit: Duration) {
        let pause = || tokio::time::sleep(Duration::from_millis(2));
        let settled = async {
            while !self.shared.wills.is_empty() {
                pause().await;
            }
            for mailbox in &self.shared.workers {
                while ask(mailbox, Worker::finish_redeliveries).await == Some(false) {
                    pause().await;
                }
            }
        };
        let _ = tokio::time::timeout(limit, settled).await;
    }

    pub(crate) async fn stop(&self, deadline: Duration) {
        let Some((stop, thread)) = self.stop.lock().take() else { return };
        let drained = async {
            self.disconnect().await;
            while Arc::strong_count(&self.shared.open) > 1 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            self.settle(SETTLE_LIMIT).await;
        };
        if tokio::time::timeout(deadline, drained).await.is_err() {
            tracing::warn!("some connections did not end in time");
        }
        let _ = stop.send(());
        let joined = tokio::task::spawn_blocking(move || thread.join());
        if tokio::time::timeout(deadline, joined).await.is_err() {
            tracing::error!("the MQTT threads did not end in time");
        }
    }
}

/// The session limits to apply. Spilling to disk is disabled if there is no session store.
fn limits(config: &BrokerConfig) -> Arc<Limits> {
    let mut limits = config.limits.clone();
    if config.store.durability == Durability::Memory {
        limits.spill_messages_max = 0;
    }
    Arc::new(limits)
}

/// The body of thread `mqtt-sys`.
fn run_system(
    shared: Arc<Shared>,
    listeners: Vec<Accepting>,
    mut steps: mpsc::UnboundedReceiver<(Step, Finished)>,
) {
    // Disable ntex's pings between threads: they would only wake idle workers.
    let system = System::build().name("mqtt").ping_interval(0).build(LocalRuntime);
    system.block_on(async move {
        let mut routes = Announcer::new(
            shared.routes.clone(),
            &shared.ports,
            shared.config.subscribe_visibility,
            shared.recipients(|(batch, outcome)| Mail::Routes { batch, outcome }),
        );
        let workers = WorkerThreads::start(&shared);
        let (mut store, stopped, started) = loop {
            match steps.recv().await {
                Some((Step::Recover(updates), finished)) => {
                    workers.recover(&shared, updates, false).await;
                    routes.recover();
                    let _ = finished.send(());
                }
                Some((Step::Run(store, stopped), started)) => break (store, stopped, started),
                None => return workers.stop(),
            }
        };
        crate::worker::handover::owner::recover(&shared, &mut store.sessions).await;
        workers.recover(&shared, store.sessions, true).await;
        if let Some(over) = store.over {
            over.remove();
        }
        if shared.gateway_to.is_none() {
            routes.recover();
            tokio::task::spawn_local(Critical::of("the route announcer", routes.run()));
        }
        for listener in listeners {
            tokio::task::spawn_local(Critical::of(
                "the task that accepts clients",
                listener.run(shared.clone()),
            ));
        }
        if !shared.config.sys_interval.is_zero() {
            tokio::task::spawn_local(crate::broker::sys::publish(shared.clone()));
        }
        // Notify the thread that started the instance. A send error means it no longer waits.
        let _ = started.send(());
        tokio::task::spawn_local(async move {
            tokio::time::sleep(FREE_AFTER).await;
            drop(store.spent);
        });
        let _ = stopped.await;
        workers.stop();
        // Stop the store after the workers, so that all their records are written.
        drop(store.thread);
    });
}

/// One worker's share of the recovered sessions.
struct Share {
    updates: Updates,
    /// Whether this is the last batch of recovered sessions, after which the worker starts to run.
    is_last: bool,
    /// Dropped when the worker has added the sessions to its tables, which signals completion.
    _taking: mpsc::Sender<()>,
}

struct WorkerThreads(Vec<(Arbiter, mpsc::Sender<Share>)>);

impl WorkerThreads {
    fn start(shared: &Arc<Shared>) -> Self {
        let start = |id: usize| {
            let arbiter = Arbiter::with_name(format!("mqtt:worker:{id}"));
            let (shared, reader) = (shared.clone(), shared.routes.reader());
            let (give, shares) = mpsc::channel(1);
            arbiter.handle().spawn(async move {
                let worker = Worker::new(id as u16, shared, reader);
                tokio::task::spawn_local(Critical::of("a worker", recover_and_run(worker, shares)));
            });
            (arbiter, give)
        };
        Self((0..shared.workers.len()).map(start).collect())
    }

    /// Passes each session update to the worker that holds the session, and spreads new sessions
    /// across the workers.
    async fn recover(&self, shared: &Shared, updates: Updates, is_last: bool) {
        let mut shares: Vec<Updates> = self.0.iter().map(|_| Vec::new()).collect();
        for (index, (client_id, update)) in updates.into_iter().enumerate() {
            let worker =
                shared.clients.place(&client_id).map_or(index, |place| place.worker.into());
            shares[worker % self.0.len()].push((client_id, update));
        }
        let (taking, mut taken) = mpsc::channel(1);
        for ((_, worker), updates) in self.0.iter().zip(shares) {
            // Ignore a send error: it means that the worker has panicked, which ends the node.
            let _ = worker.send(Share { updates, is_last, _taking: taking.clone() }).await;
        }
        drop(taking);
        taken.recv().await;
    }

    fn stop(self) {
        for (mut arbiter, _shares) in self.0 {
            arbiter.stop();
            // Ignore a worker's panic here: it was reported when it occurred.
            let _ = arbiter.join();
        }
    }
}

async fn recover_and_run(worker: WorkerCell, mut shares: mpsc::Receiver<Share>) {
    loop {
        let Some(share) = shares.recv().await else { return };
        worker.borrow_mut().recover(share.updates);
        if share.is_last {
            worker.borrow_mut().end_recovery();
            break;
        }
    }
    worker::run(worker).await;
}
