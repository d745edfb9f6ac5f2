//! The demo's MQTT clients: trucks that publish, at first in us-east; one service per truck that
//! subscribes in eu-west; and a monitor of the trucks' status in each cluster. They use persistent
//! sessions and reconnect to the next node, so killing a node must not lose a message.

mod shared;
mod subscriber;
#[cfg(test)]
mod tests;
mod truck;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::layout::{CLIENTS, Layout, NAMES};
use crate::ledger::Ledger;
use crate::model::Event;
use crate::wait::Waiter;
use shared::{Shared, spawn};
use subscriber::Subscriber;
use truck::Truck;

/// The number of filters that are subscribed to in eu-west: those of the services and the monitor.
pub(crate) const FILTERS: usize = CLIENTS as usize + 1;

/// All publishers and subscribers of the demo. Dropping this value stops their threads.
pub(crate) struct Traffic {
    shared: Arc<Shared>,
    subscribers: Vec<Arc<Subscriber>>,
    trucks: Vec<JoinHandle<()>>,
    listeners: Vec<JoinHandle<()>>,
}

impl Traffic {
    /// Starts the demo's subscribers. All clients report the status of the trucks to `events`.
    pub(crate) fn listen(
        layout: Layout,
        ledger: Arc<Mutex<Ledger>>,
        events: Sender<Event>,
    ) -> anyhow::Result<Self> {
        let shared = Arc::new(Shared::new(layout, ledger, events));
        let services = (0..CLIENTS).map(Subscriber::service);
        let monitors = (0..NAMES.len()).map(Subscriber::monitor);
        let subscribers = services.chain(monitors).map(Arc::new).collect();
        let mut traffic = Self { shared, subscribers, trucks: Vec::new(), listeners: Vec::new() };
        for subscriber in &traffic.subscribers {
            let (shared, subscriber) = (traffic.shared.clone(), subscriber.clone());
            traffic.listeners.push(spawn("subscriber", move || subscriber.serve(&shared))?);
        }
        Ok(traffic)
    }

    /// Whether all subscribers have their SUBACK. A route can reach the other cluster earlier, even
    /// that of a subscription that is then refused.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscribers.iter().all(|it| it.is_subscribed())
    }

    /// Starts the demo's publishers (the trucks), which together send `rate` messages per second.
    pub(crate) fn publish(&mut self, rate: u32) -> anyhow::Result<()> {
        let pause = Duration::from_secs(1) * u32::from(CLIENTS) / rate;
        for number in 0..CLIENTS {
            let (shared, truck) = (self.shared.clone(), Truck::new(number, pause));
            self.trucks.push(spawn("truck", move || truck.drive(&shared))?);
        }
        Ok(())
    }

    /// The index of the cluster to which the trucks connect.
    pub(crate) fn cluster(&self) -> usize {
        self.shared.cluster()
    }

    /// Makes the trucks connect to this cluster, without closing their current connections.
    pub(crate) fn move_trucks(&self, cluster: usize) {
        self.shared.cluster.store(cluster, Ordering::Relaxed);
    }

    /// Whether a truck has sent a message.
    pub(crate) fn has_published(&self) -> bool {
        self.shared.ledger.lock().numbers(Instant::now()).published > 0
    }

    /// Stops publishing and waits up to `limit` for all acknowledged messages to arrive. Returns
    /// early if `waiter` is cancelled. The result tells whether any message arrived meanwhile.
    pub(crate) fn finish(&self, limit: Duration, waiter: &Waiter) -> bool {
        self.shared.publishing.store(false, Ordering::Relaxed);
        let crossed = || self.shared.ledger.lock().numbers(Instant::now()).crossed;
        let (start, before) = (Instant::now(), crossed());
        let is_open = || {
            let waiting = self.shared.ledger.lock().numbers(Instant::now()).waiting;
            waiting > 0 || self.trucks.iter().any(|truck| !truck.is_finished())
        };
        while is_open() && start.elapsed() < limit && !waiter.is_over() {
            std::thread::sleep(Duration::from_millis(10));
        }
        crossed() > before
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.shared.running.store(false, Ordering::Relaxed);
        for thread in self.trucks.drain(..).chain(self.listeners.drain(..)) {
            let _ = thread.join();
        }
    }
}
