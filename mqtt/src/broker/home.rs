//! Adds homes to the broker, and the handle that acts on one of them.

use std::sync::Arc;
use std::time::Duration;

use spanmq_session::codec::decode_export;

use super::lifecycle::{self, Running, Starting};
use super::{BrokerHandle, Host, StartError};
use crate::ports::{Fence, HomePorts};
use crate::session_store::{HomeJournal, StoreHandle};
use crate::worker::handlers::delivery;
use crate::worker::home::Home;
use crate::worker::{Close, CloseReason, Partition, Worker, ask, handover};

/// The handle of one home that this node serves. Cheap to clone; thread-safe.
#[derive(Clone)]
pub struct HomeHandle {
    broker: BrokerHandle,
    running: Arc<Running>,
}

/// A home that loads its sessions but does not write or send anything. Its methods block while
/// they read the journal, and return a future that completes when the workers have the sessions.
pub struct Standby {
    broker: BrokerHandle,
    starting: Starting,
}

impl Standby {
    /// Loads the sessions that have changed since the last call. The first call loads all of them.
    ///
    /// # Errors
    /// [`StartError`]: the journal cannot be read.
    pub fn catch_up(
        &self,
    ) -> Result<impl Future<Output = Result<(), StartError>> + Send + use<>, StartError> {
        self.starting.catch_up()
    }

    /// Loads the remaining journal changes and starts to serve the home. With `durability = memory`,
    /// the journal is emptied and no longer written, unless the home `has_mirrors`.
    ///
    /// # Errors
    /// [`StartError`]; nothing has changed.
    pub fn serve(
        self,
        has_mirrors: bool,
    ) -> Result<impl Future<Output = Result<HomeHandle, StartError>> + Send, StartError> {
        let (broker, (running, loading)) = (self.broker, self.starting.run(has_mirrors)?);
        Ok(async move { loading.await.map(|()| broker.add(running)) })
    }
}

impl BrokerHandle {
    /// Adds a home as a standby. It does not serve clients yet.
    #[must_use]
    pub fn prepare(&self, ports: HomePorts, journal: Arc<HomeJournal>) -> Standby {
        let Host { shared, threads, store, .. } = &*self.host;
        let handle = StoreHandle::new(journal.clone(), shared.config.store.space.clone());
        let home = Arc::new(Home::new(shared.clone(), ports, handle));
        Standby {
            broker: self.clone(),
            starting: Starting::new(home, journal, (&threads.system, store.clone())),
        }
    }

    fn add(self, running: Arc<Running>) -> HomeHandle {
        self.host.served.write().push(running.clone());
        HomeHandle { broker: self, running }
    }

    /// Appends a batch from [`OldQueues`](crate::OldQueues) to its session's queue. Returns false if
    /// the session is not on this node or the batch could not be stored.
    pub async fn take_old_queue(&self, batch: &[u8]) -> bool {
        let Ok(export) = decode_export(batch, spanmq_clock::Instant::now()) else { return false };
        let client_id = export.client_id.clone();
        let Some(home) = self.home_of(&client_id) else { return false };
        let _claim = home.clients.claim(client_id.clone()).await;
        match home
            .ask_session(&client_id, move |worker, key| {
                worker.handle(key, |cx| delivery::take_old_queue(cx, &export))?
            })
            .await
            .flatten()
        {
            Some(stored) => stored.await == Ok(true),
            None => false,
        }
    }
}

impl HomeHandle {
    pub(super) fn home(&self) -> &Arc<Home> {
        &self.running.home
    }

    /// Begins to admit this node's clients, and to deliver its messages without the home's queue. The
    /// caller must have checked that the home's epoch still holds.
    pub async fn open(&self) {
        self.running.open().await;
    }

    /// Shows whether this node may still act for the home.
    #[must_use]
    pub fn fence(&self) -> &Fence {
        &self.home().fence
    }

    /// Ends this node's work for the home: it proposes nothing more, and its next primary gets all
    /// messages that it has not confirmed.
    pub fn raise_fence(&self) {
        lifecycle::fence(self.home());
    }

    /// The broker of the whole node.
    #[must_use]
    pub fn broker(&self) -> &BrokerHandle {
        &self.broker
    }

    /// Announces all routes of this home again, because the cluster may have removed them while the
    /// node was unreachable.
    pub fn announce_routes(&self) {
        self.home().routes.forgotten();
    }

    /// Whether the journal is writable. False after a write failure, until it recovers.
    #[must_use]
    pub fn keeps(&self) -> bool {
        !self.home().store.is_failing()
    }

    /// Whether the home is stopping. Requests that are still pending will not be answered.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.home().stop.has_begun()
    }

    /// Whether the home refuses messages for persistent sessions, for lack of disk space.
    #[must_use]
    pub fn lacks_space(&self) -> bool {
        self.home().is_short_of_space() || self.home().store.is_failing()
    }

    /// Whether only some sessions take messages again after a failed write. They would get a duplicate of
    /// each one that the others refuse.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.home().store.is_recovering()
    }

    /// Disconnects the home's clients and removes it from the broker. Waits at most `deadline` for each step.
    pub async fn stop(&self, deadline: Duration) {
        self.running.drain(deadline).await;
        self.running.end(deadline).await;
    }

    /// Writes all persistent sessions to the journal, and from then on all their changes. With
    /// `durability = memory` this must precede a move. Returns whether the journal has them.
    pub async fn start_journal(&self) -> bool {
        let mut is_written = true;
        for mailbox in &self.broker.shared().workers {
            let Some(stored) =
                self.home().ask_partition(mailbox, Partition::start_journal).await.flatten()
            else {
                return false;
            };
            is_written &= stored.await == Ok(true);
        }
        is_written
    }

    /// Waits until the workers have answered the messages whose journal writes are confirmed.
    pub async fn send_answers(&self) {
        // An answer may pass from one worker to another first.
        for mailbox in self.broker.shared().workers.iter().chain(&self.broker.shared().workers) {
            ask(mailbox, Worker::flush).await;
        }
    }

    /// The fast first half of [`HomeHandle::stop`]: disconnects the clients and releases the
    /// journal's files. A planned move passes how long to wait for wills and redeliveries; the
    /// wills of persistent clients are then deferred.
    pub async fn release(&self, planned: Option<Duration>) {
        let (running, shared) = (&self.running, self.broker.shared());
        self.broker.host.served.write().retain(|it| !Arc::ptr_eq(it, running));
        let close = shared.forced_close(&shared.stop, false).unwrap_or(match planned {
            Some(_) => Close::moved(),
            None => Close::reason(CloseReason::Deposed),
        });
        running.disconnect(close).await;
        running.settle(planned.unwrap_or_default()).await;
        if planned.is_some() {
            handover::save(&running.home).await;
        }
        running.home.store.release().await;
    }
}
