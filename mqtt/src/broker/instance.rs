//! One instance of the broker: the tasks that serve the sessions of one home, on the threads that
//! all instances share.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_supervisor::Critical;
use tokio::sync::{mpsc, oneshot};

use super::StartError;
use super::threads::Threads;
use crate::config::BrokerConfig;
use crate::mailbox::Mailbox;
use crate::ports::Ports;
use crate::routing::announce::Announcer;
use crate::session_store::{self, DiskThread, HomeJournal, StoreHandle, Updates, Writer};
use crate::worker::mail::Mail;
use crate::worker::shared::{NodeWide, Shared};
use crate::worker::{self, Close, Worker, WorkerCell, ask};

/// How long a stopping node waits for pending wills and shared-subscription redeliveries.
const SETTLE_LIMIT: Duration = Duration::from_secs(1);
/// Delay before the memory used to load the journal is freed, so that clients can reconnect first.
const FREE_AFTER: Duration = Duration::from_secs(4);
/// How many sessions a worker loads before it lets the other instances on its thread run.
const LOADED_AT_ONCE: usize = 256;

/// The node-wide configuration and resources from which broker instances are started.
pub(crate) struct NodeResources {
    pub(crate) config: BrokerConfig,
    pub(crate) node: NodeWide,
    pub(crate) threads: Threads,
    pub(crate) store: DiskThread,
}

pub(crate) struct Instance {
    pub(crate) shared: Arc<Shared>,
    /// Dropping the sender ends the instance's tasks. The receiver completes once they have ended.
    stop: Mutex<Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>>,
}

/// A broker instance whose workers are loading sessions but do not serve clients yet. Dropping it
/// ends its tasks.
pub(crate) struct Starting {
    shared: Arc<Shared>,
    journal: JournalTracking,
    disk: DiskThread,
    steps: mpsc::UnboundedSender<(Step, Finished)>,
    ended: oneshot::Receiver<()>,
}

/// On drop, makes the journal forget which sessions it has already passed to this broker instance,
/// so that the next instance loads all of them.
struct JournalTracking(Arc<HomeJournal>);

impl Drop for JournalTracking {
    fn drop(&mut self) {
        self.0.forget_updates();
    }
}

/// A startup command for the instance's tasks. A standby waits for each round, so at most one round and
/// the start are queued.
enum Step {
    Recover(Updates),
    Run(session_store::Opened, oneshot::Receiver<()>),
}

type Finished = oneshot::Sender<()>;

/// Completes when the workers have loaded the sessions that were read for them.
pub(crate) trait Loading: Future<Output = Result<(), StartError>> + Send + 'static {}

impl<T: Future<Output = Result<(), StartError>> + Send + 'static> Loading for T {}

impl Starting {
    /// Only the front has no journal.
    pub(crate) fn new(
        resources: &NodeResources,
        ports: Ports,
        journal: Option<Arc<HomeJournal>>,
    ) -> Self {
        let NodeResources { config, node, threads, store } = resources;
        let mailboxes: Vec<Mailbox<Mail>> =
            threads.workers.iter().map(|_| Mailbox::new()).collect();
        let disk = store.clone();
        let store = journal.clone().map(|it| StoreHandle::new(it, config.store.space.clone()));
        let shared = Shared::new(config.clone(), ports, mailboxes, store, node.clone());
        let shared = Arc::new(shared);
        let ((steps, taken), (ending, ended)) = (mpsc::unbounded_channel(), oneshot::channel());
        let (workers, instance) = (Workers::start(threads, &shared), shared.clone());
        threads.system.spawn("a broker instance", move |_| async move {
            run(instance, workers, taken).await;
            drop(ending);
        });
        Self { shared, journal: JournalTracking(journal.unwrap_or_default()), disk, steps, ended }
    }

    /// Passes the journal's changes since the last call to the workers. Blocks.
    pub(crate) fn catch_up(&self) -> Result<impl Loading + use<>, StartError> {
        let Shared { config, ports, .. } = &*self.shared;
        let limits = &Arc::new(self.shared.limits());
        let updates = self.journal.0.updates(&config.store, limits, &*ports.propose)?;
        Ok(self.step(Step::Recover(updates)))
    }

    /// Reads the rest of the journal and starts to serve its sessions. `has_mirrors` keeps the
    /// journal in use even with `durability = memory`. Blocks.
    pub(crate) fn run(
        self,
        has_mirrors: bool,
    ) -> Result<(Arc<Instance>, impl Loading), StartError> {
        let Shared { config, ports, store, .. } = &*self.shared;
        let limits = &Arc::new(self.shared.limits());
        let (directory, workers) = (&*ports.propose, &self.shared.recipients(Mail::Stored));
        let opened = match store {
            Some(store) => {
                let writer = Writer { disk: &self.disk, handle: store, workers };
                session_store::open(&config.store, has_mirrors, limits, directory, writer)?
            }
            None => session_store::Opened::default(),
        };
        let (stop, stopped) = oneshot::channel();
        self.shared.serves_since_ms.store(crate::clock::expiry_clock_ms(), Ordering::Relaxed);
        let loading = self.step(Step::Run(opened, stopped));
        let stop = Mutex::new(Some((stop, self.ended)));
        Ok((Arc::new(Instance { shared: self.shared, stop }), loading))
    }

    fn step(&self, step: Step) -> impl Loading + use<> {
        let (finished, has_finished) = oneshot::channel();
        let _ = self.steps.send((step, finished));
        let ended = |_| std::io::Error::other("the MQTT thread ended while starting");
        async move { has_finished.await.map_err(ended).map_err(StartError::Threads) }
    }
}

impl Instance {
    /// Stops accepting clients and disconnects the connected ones.
    pub(crate) async fn disconnect(&self, close: Close) {
        let close = self.shared.begin_stop(close);
        for mailbox in &self.shared.workers {
            mailbox.send(Mail::Task(Box::new(move |worker| worker.disconnect_all(close))));
        }
        for mailbox in &self.shared.workers {
            // Wait for the reply to an empty request. The mailbox is FIFO, so by then the worker
            // has closed its connections.
            ask(mailbox, |_| ()).await;
        }
    }

    /// Waits at most `limit` until the directory has recorded all wills as published, and the
    /// journal has recorded all redeliveries to other shared-group members. Otherwise the home's
    /// next primary would send both again. Then waits for the `disconnected` events, which the
    /// next primary's `connected` events must not overtake.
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
            while !self.shared.events.is_empty() {
                pause().await;
            }
        };
        let _ = tokio::time::timeout(limit, settled).await;
    }

    /// Disconnects all clients, and waits until their connections and wills are dealt with.
    pub(crate) async fn drain(&self, deadline: Duration) {
        let drained = async {
            self.disconnect(Close::shutdown()).await;
            while Arc::strong_count(&self.shared.open) > 1 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            self.settle(SETTLE_LIMIT).await;
        };
        if tokio::time::timeout(deadline, drained).await.is_err() {
            tracing::warn!("some connections did not end in time");
        }
    }

    /// Ends the instance's tasks and closes its journal.
    pub(crate) async fn end(&self, deadline: Duration) {
        let Some((stop, ended)) = self.stop.lock().take() else { return };
        if tokio::time::timeout(deadline, worker::handover::save(&self.shared)).await.is_err() {
            tracing::warn!("the queued QoS 0 messages of a home were not saved in time");
        }
        drop(stop);
        if tokio::time::timeout(deadline, ended).await.is_err() {
            tracing::error!("a broker instance did not end in time");
        }
    }
}

/// The instance's task on `mqtt-sys`.
async fn run(
    shared: Arc<Shared>,
    workers: Workers,
    mut steps: mpsc::UnboundedReceiver<(Step, Finished)>,
) {
    let mut routes = Announcer::new(
        shared.routes.clone(),
        &shared.ports,
        shared.config.subscribe_visibility,
        shared.recipients(|(batch, outcome)| Mail::Routes { batch, outcome }),
    );
    let (store, stopped, started) = loop {
        match steps.recv().await {
            Some((Step::Recover(updates), finished)) => {
                workers.recover(&shared, updates, None).await;
                routes.recover();
                let _ = finished.send(());
            }
            Some((Step::Run(store, stopped), started)) => break (store, stopped, started),
            None => return,
        }
    };
    let session_store::Opened { sessions, volatile, task, is_written, spent } = store;
    workers.recover(&shared, sessions, None).await;
    workers.recover(&shared, volatile, Some(is_written)).await;
    routes.recover();
    let mut tasks = tokio::task::JoinSet::new();
    if shared.ports.identity.has_home() {
        tasks.spawn_local(Critical::of("the route announcer", routes.run()));
    }
    // A send error means that the starter does not wait.
    let _ = started.send(());
    tokio::task::spawn_local(async move {
        tokio::time::sleep(FREE_AFTER).await;
        spanmq_host::spawn_blocking(move || drop(spent));
    });
    let _ = stopped.await;
    drop(tasks);
    workers.stop().await;
    // Stop the store after the workers, so that all their records are written.
    if let Some(task) = task {
        task.stop().await;
    }
}

/// One worker's share of the recovered sessions.
struct Share {
    updates: Updates,
    /// Set in the last share, after which the worker starts to run: whether it writes the journal.
    is_journaled: Option<bool>,
    /// Dropped when the worker has added the sessions to its tables, which signals completion.
    _taking: mpsc::Sender<()>,
}

/// The instance's task on each worker thread. A task ends when its channel is closed.
struct Workers {
    shares: Vec<mpsc::Sender<Share>>,
    /// Closed when all tasks have stopped serving.
    running: mpsc::Receiver<()>,
}

impl Workers {
    fn start(threads: &Threads, shared: &Arc<Shared>) -> Self {
        let (is_running, running) = mpsc::channel(1);
        let start = |(id, thread): (u16, &super::threads::Spawner)| {
            let (shared, reader) = (shared.clone(), shared.routes.reader());
            let ((give, shares), is_running) = (mpsc::channel(1), is_running.clone());
            thread.spawn("a worker", move |siblings| async move {
                let worker = Worker::new(id, shared, reader, siblings);
                recover_and_run(&worker, shares).await;
                drop(is_running);
                worker::free(worker).await;
            });
            give
        };
        Self { shares: (0..).zip(&threads.workers).map(start).collect(), running }
    }

    /// Passes each session update to the worker that holds the session, and spreads new sessions
    /// across the workers.
    async fn recover(&self, shared: &Shared, updates: Updates, is_journaled: Option<bool>) {
        let mut shares: Vec<Updates> = self.shares.iter().map(|_| Vec::new()).collect();
        for (index, (client_id, update)) in updates.into_iter().enumerate() {
            let worker =
                shared.clients.place(&client_id).map_or(index, |place| place.worker.into());
            shares[worker % self.shares.len()].push((client_id, update));
        }
        let (taking, mut taken) = mpsc::channel(1);
        for (worker, updates) in self.shares.iter().zip(shares) {
            // Ignore a send error: it means that the worker has panicked, which ends the node.
            let _ = worker.send(Share { updates, is_journaled, _taking: taking.clone() }).await;
        }
        drop(taking);
        taken.recv().await;
    }

    async fn stop(mut self) {
        self.shares.clear();
        self.running.recv().await;
    }
}

async fn recover_and_run(worker: &WorkerCell, mut shares: mpsc::Receiver<Share>) {
    loop {
        let Some(share) = shares.recv().await else { return };
        let mut updates = share.updates.into_iter();
        while updates.len() > 0 {
            worker.borrow_mut().recover(updates.by_ref().take(LOADED_AT_ONCE));
            tokio::task::yield_now().await;
        }
        if let Some(is_journaled) = share.is_journaled {
            worker.borrow_mut().end_recovery(is_journaled);
            break;
        }
    }
    worker::run(worker, shares.recv()).await;
}
