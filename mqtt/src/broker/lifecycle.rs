//! Adds a home to the workers, loads its sessions, and removes it again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use spanmq_supervisor::Critical;
use tokio::sync::{mpsc, oneshot};

use super::StartError;
use super::threads::Spawner;
use crate::routing::announce::Announcer;
use crate::session_store::{self, DiskThread, HomeJournal, Updates, Writer};
use crate::worker::handlers::recovery;
use crate::worker::home::Home;
use crate::worker::mail::Mail;
use crate::worker::{self, Close, Partition, Worker, ask};

/// How long a stopping node waits for pending wills and shared-subscription redeliveries.
const SETTLE_LIMIT: Duration = Duration::from_secs(1);
/// Delay before the memory used to load the journal is freed, so that clients can reconnect first.
const FREE_AFTER: Duration = Duration::from_secs(4);
/// How many sessions a worker loads before it serves the clients of other homes again.
const LOADED_AT_ONCE: usize = 256;

/// A home whose workers serve its sessions.
pub(crate) struct Running {
    pub(crate) home: Arc<Home>,
    /// Dropping the sender ends the home's task. The receiver completes once that has ended.
    stop: Mutex<Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>>,
}

/// A home whose workers are loading sessions but do not serve them yet. Dropping it removes the home.
pub(crate) struct Starting {
    home: Arc<Home>,
    journal: JournalTracking,
    disk: DiskThread,
    steps: mpsc::UnboundedSender<(Step, Finished)>,
    ended: oneshot::Receiver<()>,
}

/// On drop, makes the journal forget which sessions it has already passed on, so that the next
/// standby loads all of them.
struct JournalTracking(Arc<HomeJournal>);

impl Drop for JournalTracking {
    fn drop(&mut self) {
        self.0.forget_updates();
    }
}

/// A startup command for the home's task. A standby waits for each round, so at most one round and the
/// start are queued.
enum Step {
    Recover(Updates),
    Run(session_store::Opened, oneshot::Receiver<()>),
}

type Finished = oneshot::Sender<()>;

/// Completes when the workers have loaded the sessions that were read for them.
pub(crate) trait Loading: Future<Output = Result<(), StartError>> + Send + 'static {}

impl<T: Future<Output = Result<(), StartError>> + Send + 'static> Loading for T {}

impl Starting {
    pub(crate) fn new(
        home: Arc<Home>,
        journal: Arc<HomeJournal>,
        (system, disk): (&Spawner, DiskThread),
    ) -> Self {
        let ((steps, taken), (ending, ended)) = (mpsc::unbounded_channel(), oneshot::channel());
        let own = home.clone();
        system.spawn("the task of a home", move || async move {
            run(own, taken).await;
            drop(ending);
        });
        Self { home, journal: JournalTracking(journal), disk, steps, ended }
    }

    /// Passes the journal's changes since the last call to the workers. Blocks.
    pub(crate) fn catch_up(&self) -> Result<impl Loading + use<>, StartError> {
        let Home { shared, ports, .. } = &*self.home;
        let limits = &Arc::new(self.home.limits());
        let updates = self.journal.0.updates(&shared.config.store, limits, &*ports.directory)?;
        Ok(self.step(Step::Recover(updates)))
    }

    /// Reads the rest of the journal and starts to serve its sessions. `has_mirrors` keeps the
    /// journal in use even with `durability = memory`. Blocks.
    pub(crate) fn run(self, has_mirrors: bool) -> Result<(Arc<Running>, impl Loading), StartError> {
        let Home { shared, ports, store, .. } = &*self.home;
        let (limits, workers) =
            (&Arc::new(self.home.limits()), &self.home.recipients(Mail::Stored));
        let writer = Writer { disk: &self.disk, handle: store, workers };
        let opened = session_store::open(
            &shared.config.store,
            has_mirrors,
            limits,
            &*ports.directory,
            writer,
        )?;
        let (stop, stopped) = oneshot::channel();
        self.home.serves_since_ms.store(crate::clock::expiry_clock_ms(), Ordering::Relaxed);
        let loading = self.step(Step::Run(opened, stopped));
        let stop = Mutex::new(Some((stop, self.ended)));
        Ok((Arc::new(Running { home: self.home, stop }), loading))
    }

    fn step(&self, step: Step) -> impl Loading + use<> {
        let (finished, has_finished) = oneshot::channel();
        let _ = self.steps.send((step, finished));
        let ended = |_| std::io::Error::other("a worker could not load the sessions of a home");
        async move { has_finished.await.map_err(ended).map_err(StartError::Threads) }
    }
}

impl Running {
    /// Lets the workers pass messages and new clients to the home.
    pub(crate) async fn open(&self) {
        let key = self.home.key;
        on_all(&self.home, move |worker| worker.router.serve_home(&worker.cx, &worker.homes, key))
            .await;
    }

    /// Stops accepting clients and disconnects the connected ones.
    pub(crate) async fn disconnect(&self, close: Close) {
        let (close, key) = (self.home.stop.begin(close), self.home.key);
        on_all(&self.home, move |worker| {
            let connected =
                worker.homes.get(key).map(|it| it.slots.keys(|slot| slot.conn.is_some()));
            worker.close_all(&connected.unwrap_or_default(), close);
            worker.flush();
        })
        .await;
    }

    /// Waits at most `limit` until the directory has recorded all wills as published, and the
    /// journal has recorded all redeliveries to other shared-group members. Otherwise the home's
    /// next primary would send both again. Then waits for the `disconnected` events, which the
    /// next primary's `connected` events must not overtake.
    pub(crate) async fn settle(&self, limit: Duration) {
        let (home, key) = (&self.home, self.home.key);
        let pause = || tokio::time::sleep(Duration::from_millis(2));
        let has_redeliveries = move |worker: &mut Worker| {
            worker.homes.get_mut(key).into_iter().for_each(Partition::finish_redeliveries);
            worker.flush();
            worker.homes.get(key).is_some_and(Partition::has_redeliveries)
        };
        let settled = async {
            while !home.wills.is_empty() {
                pause().await;
            }
            for mailbox in &home.shared.workers {
                while ask(mailbox, has_redeliveries).await == Some(true) {
                    pause().await;
                }
            }
            while !home.events.is_empty() {
                pause().await;
            }
        };
        let _ = tokio::time::timeout(limit, settled).await;
    }

    /// Disconnects all clients, and waits until their connections and wills are dealt with.
    pub(crate) async fn drain(&self, deadline: Duration) {
        let drained = async {
            self.disconnect(Close::shutdown()).await;
            all_closed(&self.home.open).await;
            self.settle(SETTLE_LIMIT).await;
        };
        if tokio::time::timeout(deadline, drained).await.is_err() {
            tracing::warn!("some connections did not end in time");
        }
    }

    /// Removes the home from the workers and closes its journal.
    pub(crate) async fn end(&self, deadline: Duration) {
        let Some((stop, ended)) = self.stop.lock().take() else { return };
        if tokio::time::timeout(deadline, worker::handover::save(&self.home)).await.is_err() {
            tracing::warn!("the queued QoS 0 messages of a home were not saved in time");
        }
        drop(stop);
        if tokio::time::timeout(deadline, ended).await.is_err() {
            tracing::error!("a home did not end in time");
        }
    }
}

/// Waits until no connection holds a clone of `open`.
pub(super) async fn all_closed(open: &Arc<()>) {
    while Arc::strong_count(open) > 1 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Raises the home's fence. Each worker then leaves its messages for the home to the home's queue.
pub(super) fn fence(home: &Home) {
    let key = home.key;
    home.fence.raise();
    for mailbox in &home.shared.workers {
        mailbox
            .send(Mail::Task(Box::new(move |worker| worker.router.on_fenced(&mut worker.cx, key))));
    }
}

/// Runs `task` on all workers at once. Returns `None` if one has stopped, or if the task has panicked.
async fn on_all(
    home: &Home,
    task: impl FnOnce(&mut Worker) + Send + Clone + 'static,
) -> Option<()> {
    join_all(home.shared.workers.iter().map(|it| ask(it, task.clone()))).await.into_iter().collect()
}

/// The home's task on `mqtt-sys`.
async fn run(home: Arc<Home>, steps: mpsc::UnboundedReceiver<(Step, Finished)>) {
    let (own, key, mut store) = (home.clone(), home.key, None);
    on_all(&home, move |worker| worker.homes.add(&worker.cx, own)).await;
    serve(&home, steps, &mut store).await;
    // Every worker must have queued its unconfirmed messages before another gives them up.
    home.stop.begin(Close::shutdown());
    fence(&home);
    on_all(&home, move |worker| worker.remove_partition(key)).await;
    // Stop the store after the workers, so that all their records are written.
    if let Some(store) = store {
        store.stop().await;
    }
}

/// Carries out the steps, and returns when the home has to end.
async fn serve(
    home: &Home,
    mut steps: mpsc::UnboundedReceiver<(Step, Finished)>,
    store: &mut Option<session_store::StoreTask>,
) -> Option<()> {
    let mut routes = Announcer::new(
        home.routes.clone(),
        home.shared.ports.propose.clone(),
        (home.ports.clone(), home.fence.clone()),
        home.shared.config.subscribe_visibility,
        home.recipients(|home, (batch, outcome)| Mail::Routes { home, batch, outcome }),
    );
    let (opened, stopped, started) = loop {
        match steps.recv().await? {
            (Step::Recover(updates), finished) => {
                recover(home, updates).await?;
                routes.recover();
                let _ = finished.send(());
            }
            (Step::Run(opened, stopped), started) => break (opened, stopped, started),
        }
    };
    let session_store::Opened { sessions, volatile, task, is_written, spent } = opened;
    *store = task;
    recover(home, sessions).await?;
    recover(home, volatile).await?;
    routes.recover();
    let key = home.key;
    on_all(home, move |worker| {
        worker.homes.get_mut(key).into_iter().for_each(|it| it.end_recovery(is_written))
    })
    .await?;
    home.visit(|worker, key| worker.handle(key, recovery::continue_timers)).await;

    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn_local(Critical::of("the route announcer", routes.run()));
    // A send error means that the starter does not wait.
    let _ = started.send(());
    tokio::task::spawn_local(async move {
        tokio::time::sleep(FREE_AFTER).await;
        spanmq_host::spawn_blocking(move || drop(spent));
    });
    stopped.await.ok()
}

/// Passes each session update to the worker that holds the session, and spreads new sessions across
/// the workers.
async fn recover(home: &Home, updates: Updates) -> Option<()> {
    let (workers, key) = (&home.shared.workers, home.key);
    let mut shares: Vec<Updates> = workers.iter().map(|_| Vec::new()).collect();
    for (index, (client_id, update)) in updates.into_iter().enumerate() {
        let worker = home.clients.place(&client_id).map_or(index, |place| place.worker.into());
        shares[worker % workers.len()].push((client_id, update));
    }
    let loading = workers.iter().zip(shares).map(|(mailbox, share)| async move {
        let mut share = share.into_iter();
        while share.len() > 0 {
            let updates = share.by_ref().take(LOADED_AT_ONCE).collect();
            ask(mailbox, move |worker| {
                worker.homes.get_mut(key).map(|it| it.recover(&mut worker.cx, updates))
            })
            .await?;
        }
        Some(())
    });
    join_all(loading).await.into_iter().collect()
}
