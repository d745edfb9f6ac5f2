//! Applies a reloaded configuration to the sessions and connections of a worker.

use std::sync::Arc;

use super::{Close, Worker};
use crate::rate::PublishLimiter;

impl Worker {
    /// Gives all sessions the node's current limits.
    pub(crate) fn reload_limits(&mut self) {
        let limits = self.shared.limits();
        if limits != *self.limits {
            self.limits = Arc::new(limits);
            self.slots.iter_mut().for_each(|slot| slot.session.set_limits(self.limits.clone()));
        }
    }

    /// Closes the connections that their listener has dismissed, and gives the others its current
    /// rates.
    pub(crate) fn reload_listeners(&mut self) {
        self.relayed.close_outdated();
        let dismissed = self
            .slots
            .iter()
            .filter_map(|(key, slot)| slot.conn.as_ref()?.listener.is_dismissed().then_some(key));
        for key in Vec::from_iter(dismissed) {
            self.close(key, Close::listener_changed());
        }
        for conn in self.slots.iter_mut().filter_map(|slot| slot.conn.as_mut()) {
            let rates = conn.listener.publish_rates();
            if conn.limiter.as_ref().map(|it| it.rates) != rates {
                conn.limiter = rates.map(|rates| PublishLimiter::new(rates, self.now));
                // End a pause that the previous rates have caused.
                conn.resume = None;
            }
        }
    }
}
