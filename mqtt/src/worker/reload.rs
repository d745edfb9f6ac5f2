//! Applies a reloaded configuration to the sessions and connections of a worker.

use super::partition::Partition;
use super::{Close, Worker};
use crate::rate::PublishLimiter;

impl Worker {
    /// Gives all sessions the node's current limits.
    pub(crate) fn reload_limits(&mut self) {
        self.cx.limits = self.cx.shared.limits();
        self.homes.iter_mut().for_each(Partition::reload_limits);
    }

    /// Closes the connections that their listener has dismissed, and gives the others its current
    /// rates.
    pub(crate) fn reload_listeners(&mut self) {
        self.relayed.close_outdated();
        for key in
            self.homes.keys(|slot| slot.conn.as_ref().is_some_and(|it| it.listener.is_dismissed()))
        {
            self.close(key, Close::listener_changed());
        }
        for conn in self.homes.connections() {
            let rates = conn.listener.publish_rates();
            if conn.limiter.as_ref().map(|it| it.rates) != rates {
                conn.limiter = rates.map(|rates| PublishLimiter::new(rates, self.cx.now));
                // End a pause that the previous rates have caused.
                conn.resume = None;
            }
        }
    }
}
