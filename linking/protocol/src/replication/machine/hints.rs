//! What the replication actor does when another part of the link has learnt something about the remote.

use std::time::Instant;

use super::Replication;
use crate::replication::state::State;
use crate::replication::{Command, Phase};

impl Replication {
    /// Retries a rejected link early: a handshake from the remote suggests that its side was fixed.
    pub(super) fn remote_spoke(&mut self, now: Instant, out: &mut Vec<Command>) {
        if let (State::Disconnected { retry_at }, Phase::Rejected) = (&mut self.state, self.shown.0)
        {
            *retry_at = self.retry.soonest(now).min(*retry_at);
            self.tick(now, out);
        }
    }

    /// Repeats the handshake on a new connection, because EMQX accepts only one per connection.
    pub(super) fn recheck(&mut self, now: Instant, out: &mut Vec<Command>) {
        if self.shown.0 == Phase::Online && !self.is_rechecking {
            self.syncer.unsent();
            self.is_rechecking = true;
            out.push(Command::Close);
            self.connect(now, out);
        }
    }

    /// Sends all routes again, unless a bootstrap has begun since the remote was found to lack them.
    pub(super) fn forgotten(&mut self, now: Instant, found_at: Instant) {
        if self.bootstrap_at.is_some_and(|at| at >= found_at) {
            return;
        }
        (self.bootstrapped, self.resync_at) = (false, Some(now));
    }
}
