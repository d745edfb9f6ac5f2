//! Adds and removes the broker instances of homes, and the handle that acts on one of them.

use std::sync::Arc;
use std::time::Duration;

use spanmq_session::codec::decode_export;

use super::instance::{Instance, Starting};
use super::{BrokerHandle, StartError};
use crate::ports::Ports;
use crate::session_store::{HomeJournal, StoreHandle};
use crate::worker::mail::Mail;
use crate::worker::shared::Shared;
use crate::worker::{Close, CloseReason, Worker, ask, handover};

/// The handle of one home that this node serves. Cheap to clone; thread-safe.
#[derive(Clone)]
pub struct HomeHandle {
    broker: BrokerHandle,
    instance: Arc<Instance>,
}

/// A broker instance that loads sessions but does not write or send anything. Its methods block while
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
        let (broker, (instance, loading)) = (self.broker, self.starting.run(has_mirrors)?);
        Ok(async move { loading.await.map(|()| broker.add(instance)) })
    }
}

impl BrokerHandle {
    /// Starts a broker instance for a home. It does not serve clients yet.
    #[must_use]
    pub fn prepare(&self, ports: Ports, journal: Arc<HomeJournal>) -> Standby {
        let starting = Starting::new(&self.host.resources, ports, Some(journal));
        Standby { broker: self.clone(), starting }
    }

    fn add(self, instance: Arc<Instance>) -> HomeHandle {
        self.host.instances.write().push(instance.clone());
        // A reload may have missed the instance while it was starting.
        for mailbox in &instance.shared.workers {
            mailbox.send(Mail::Task(Box::new(|worker| {
                worker.reload_limits();
                worker.reload_listeners();
            })));
        }
        HomeHandle { broker: self, instance }
    }

    /// Appends a batch from [`OldQueues`](crate::OldQueues) to its session's queue. Returns false if
    /// the session is not on this node or the batch could not be stored.
    pub async fn take_old_queue(&self, batch: &[u8]) -> bool {
        let Ok(export) = decode_export(batch, spanmq_clock::Instant::now()) else { return false };
        let shared = &self.holder_of(&export.client_id);
        let _claim = shared.clients.claim(export.client_id.clone()).await;
        let Some(place) = shared.clients.place(&export.client_id) else { return false };
        let mailbox = &shared.workers[usize::from(place.worker)];
        match ask(mailbox, move |worker| worker.take_old_queue(place.key, &export)).await.flatten()
        {
            Some(stored) => stored.await == Ok(true),
            None => false,
        }
    }
}

impl HomeHandle {
    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.instance.shared
    }

    /// The broker of the whole node.
    #[must_use]
    pub fn broker(&self) -> &BrokerHandle {
        &self.broker
    }

    /// Announces all routes of this home again, because the cluster may have removed them while the
    /// node was unreachable.
    pub fn announce_routes(&self) {
        self.shared().routes.forgotten();
    }

    /// Whether the journal is writable. False after a write failure, until it recovers.
    #[must_use]
    pub fn keeps(&self) -> bool {
        !self.shared().store.as_ref().is_some_and(StoreHandle::is_failing)
    }

    /// How long the journal's oldest unfinished request has taken.
    #[must_use]
    pub fn journal_busy_for(&self) -> Duration {
        self.shared().store.as_ref().map_or(Duration::ZERO, StoreHandle::busy_for)
    }

    /// Whether the home is stopping. Requests that are still pending will not be answered.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.shared().is_stopping()
    }

    /// Disconnects the home's clients and ends its tasks. Waits at most `deadline` for each step.
    pub async fn stop(&self, deadline: Duration) {
        self.instance.drain(deadline).await;
        self.instance.end(deadline).await;
    }

    /// Makes this home the one through which the node publishes. Does nothing while a
    /// publish through the front is unanswered, because a later one could overtake it.
    pub fn publish_through_this(&self) {
        let (host, instance) = (&self.broker.host, &self.instance);
        if Arc::ptr_eq(&host.instances.read()[0], instance) {
            return;
        }
        let mut instances = host.instances.write();
        if Arc::strong_count(&host.front_publishes) == 1 {
            put_first(&mut instances, instance);
        }
    }

    /// Writes all persistent sessions to the journal, and from then on all their changes. With
    /// `durability = memory` this must precede a move. Returns whether the journal has them.
    pub async fn start_journal(&self) -> bool {
        let mut is_written = true;
        for mailbox in &self.shared().workers {
            let Some(stored) = ask(mailbox, Worker::start_journal).await.flatten() else {
                return false;
            };
            is_written &= stored.await == Ok(true);
        }
        is_written
    }

    /// Waits until the workers have answered the messages whose journal writes are confirmed.
    pub async fn send_answers(&self) {
        // An answer may pass from one worker to another first.
        for mailbox in self.shared().workers.iter().chain(&self.shared().workers) {
            ask(mailbox, Worker::flush).await;
        }
    }

    /// The fast first half of [`HomeHandle::stop`]: disconnects the clients and releases the
    /// journal's files. A planned move passes how long to wait for wills and redeliveries; the
    /// wills of persistent clients are then deferred.
    pub async fn release(&self, planned: Option<Duration>) {
        let (host, instance) = (&self.broker.host, &self.instance);
        {
            let mut instances = host.instances.write();
            if Arc::ptr_eq(&instances[0], instance) {
                put_first(&mut instances, &host.front);
            }
            instances.retain(|it| !Arc::ptr_eq(it, instance));
        }
        let close = host.front.shared.forced_close(false).unwrap_or(match planned {
            Some(_) => Close::moved(),
            None => Close::reason(CloseReason::Deposed),
        });
        instance.disconnect(close).await;
        instance.settle(planned.unwrap_or_default()).await;
        if planned.is_some() {
            handover::save(&instance.shared).await;
        }
        if let Some(store) = &instance.shared.store {
            store.release().await;
        }
    }
}

fn put_first(instances: &mut [Arc<Instance>], instance: &Arc<Instance>) {
    if let Some(at) = instances.iter().position(|it| Arc::ptr_eq(it, instance)) {
        instances.swap(0, at);
    }
}
