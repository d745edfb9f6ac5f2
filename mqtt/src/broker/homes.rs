//! Adds and removes the broker instances of homes.

use std::sync::Arc;
use std::time::Duration;

use spanmq_session::codec::decode_export;

use super::BrokerHandle;
use super::instance::{Instance, Starting};
use super::standby::Standby;
use crate::ports::Ports;
use crate::session_store::HomeJournal;
use crate::worker::mail::Mail;
use crate::worker::{Close, CloseReason, Worker, ask, handover};

impl BrokerHandle {
    /// Starts a broker instance for a home. It does not serve clients yet.
    #[must_use]
    pub fn prepare(&self, ports: Ports, journal: Arc<HomeJournal>) -> Standby {
        let starting = Starting::new(&self.host.resources, ports, Some(journal));
        Standby { all: self.clone(), starting }
    }

    pub(super) fn add(&self, instance: Arc<Instance>) -> Self {
        self.host.instances.write().push(instance.clone());
        // A reload may have missed the instance while it was starting.
        for mailbox in &instance.shared.workers {
            mailbox.send(Mail::Task(Box::new(|worker| {
                worker.reload_limits();
                worker.reload_listeners();
            })));
        }
        self.of(instance)
    }

    /// Makes this handle's instance the one through which the node publishes. Does nothing while a
    /// publish through the front is unanswered, because a later one could overtake it.
    pub fn publish_through_this(&self) {
        let Some(instance) = &self.only else { return };
        if Arc::ptr_eq(&self.host.instances.read()[0], instance) {
            return;
        }
        let mut instances = self.host.instances.write();
        if Arc::strong_count(&self.host.front_publishes) == 1 {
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

    /// The fast first half of [`BrokerHandle::stop`]: disconnects the clients and releases the
    /// journal's files. A planned move passes how long to wait for wills and redeliveries; the
    /// wills of persistent clients are then deferred.
    pub async fn release(&self, planned: Option<Duration>) {
        let Some(instance) = &self.only else { return };
        {
            let mut instances = self.host.instances.write();
            if Arc::ptr_eq(&instances[0], instance) {
                put_first(&mut instances, &self.host.front);
            }
            instances.retain(|it| !Arc::ptr_eq(it, instance));
        }
        let close = self.host.front.shared.forced_close(false).unwrap_or(match planned {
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

fn put_first(instances: &mut [Arc<Instance>], instance: &Arc<Instance>) {
    if let Some(at) = instances.iter().position(|it| Arc::ptr_eq(it, instance)) {
        instances.swap(0, at);
    }
}
