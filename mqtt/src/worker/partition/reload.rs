//! Applies a reloaded configuration to the sessions and connections of a worker.

use super::{Partition, Partitions};
use crate::rate::PublishLimiter;
use crate::worker::context::WorkerCx;
use crate::worker::mail::SlotKey;

impl Partitions {
    /// Gives all sessions the node's current limits.
    pub(crate) fn reload_limits(&mut self, worker: &mut WorkerCx) {
        worker.limits = worker.shared.limits();
        self.iter_mut().for_each(Partition::reload_limits);
    }

    /// The sessions whose connection its listener has dismissed.
    pub(crate) fn dismissed(&self) -> Vec<SlotKey> {
        self.keys(|slot| slot.conn.as_ref().is_some_and(|it| it.listener.is_dismissed()))
    }

    /// Gives all connections the current rates of their listeners.
    pub(crate) fn reload_rates(&mut self, worker: &WorkerCx) {
        for conn in self.connections() {
            let rates = conn.listener.publish_rates();
            if conn.limiter.as_ref().map(|it| it.rates) != rates {
                conn.limiter = rates.map(|rates| PublishLimiter::new(rates, worker.now));
                // End a pause that the previous rates have caused.
                conn.resume = None;
            }
        }
    }
}
