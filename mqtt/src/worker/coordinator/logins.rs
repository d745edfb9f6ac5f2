//! Applies the removal or demotion of a user to its sessions.

use crate::ports::Standing;
use crate::worker::handlers::suspension;
use crate::worker::mail::SlotKey;
use crate::worker::{Close, Worker};

impl Worker {
    /// Closes the session's connection if its user has been removed, and applies the rules to the
    /// subscriptions of a former superuser.
    pub(crate) fn recheck_login(&mut self, key: SlotKey) {
        self.close_if_removed(key);
        self.handle(key, suspension::recheck_recovered);
    }

    /// Closes the session's connection if its user has been removed since its login.
    pub(crate) fn close_if_removed(&mut self, key: SlotKey) {
        let logins = &self.cx.shared.ports.authenticate;
        let connected = self.homes.slot(key).filter(|slot| slot.conn.is_some());
        if connected.is_some_and(|slot| logins.standing(&slot.client) == Standing::Removed) {
            self.close(key, Close::user_removed());
        }
    }
}
