//! Incremental route changes, sent to the remote while the actor is online (W-23).

use super::super::state::{BATCH_ERRORS_MAX, ERROR_PAUSE, ERROR_RETRY, GATHER};
use super::super::{BATCH_ACK_LIMIT, Command};
use super::{Replication, State};
use crate::message::{RouteKey, RouteOp};
use crate::reason::{Reason, ReasonWord};
use std::time::Instant;

impl Replication {
    /// Whether the actor is online and the remote has acknowledged `route`. The caller must already
    /// have passed the route to this state machine as a local change.
    pub fn has_announced(&self, route: &RouteKey) -> bool {
        matches!(self.state, State::Online(_)) && !self.syncer.is_adding(route)
    }

    /// Sends the pending route changes now, without the usual batching delay.
    pub(super) fn hurry(&mut self, now: Instant, out: &mut Vec<Command>) {
        if let State::Online(sync) = &mut self.state
            && sync.errors == 0
            && sync.not_before.is_none_or(|at| now >= at)
        {
            sync.send_at = sync.send_at.map(|at| at.min(now));
            self.send_changes(now, out);
        }
    }

    pub(super) fn changed(&mut self, now: Instant, ops: Vec<RouteOp>, out: &mut Vec<Command>) {
        if !self.collecting || ops.is_empty() {
            return;
        }
        for op in ops {
            self.syncer.push(op);
        }
        if self.syncer.len() > self.settings.pending_keys_max {
            return self.start_over(now, out);
        }
        if let State::Online(sync) = &mut self.state
            && sync.outstanding.is_none()
        {
            let soon = sync.not_before.map_or(now + GATHER, |at| at.max(now + GATHER));
            sync.send_at = Some(sync.send_at.map_or(soon, |at| at.min(soon)));
        }
    }

    pub(super) fn send_changes(&mut self, now: Instant, out: &mut Vec<Command>) {
        let State::Online(sync) = &mut self.state else { return };
        if sync.outstanding.is_some() || sync.send_at.is_none_or(|at| now < at) {
            return;
        }
        sync.send_at = None;
        let limits = self.quota.lower(self.limits);
        let batch = self.syncer.next_batch(self.settings.actor.len(), limits).to_vec();
        if batch.is_empty() {
            return;
        }
        let token = self.token();
        if let State::Online(sync) = &mut self.state {
            sync.outstanding = Some((token, now + BATCH_ACK_LIMIT));
        }
        (self.counters.batches, self.asked_at) = (self.counters.batches + 1, now);
        out.push(self.route_packet(token, &batch));
    }

    /// Restarts with a new incarnation when too many changes are pending. A bootstrap only adds
    /// routes, so the pending deletes can be discarded only because a new incarnation makes the
    /// remote drop all old routes (W-23).
    fn start_over(&mut self, now: Instant, out: &mut Vec<Command>) {
        self.syncer.clear();
        self.collecting = false;
        self.bootstrapped = false;
        self.incarnation = None;
        self.fail(now, ReasonWord::SyncOverflow.into(), out);
        self.state = State::Disconnected { retry_at: now };
        out.push(Command::RenewIncarnation);
    }

    /// Handles an error code in a batch's PUBACK: retries on the same connection, unless access was
    /// denied or the errors persist (W-23, W-26).
    pub(super) fn batch_refused(&mut self, now: Instant, reason: Reason, out: &mut Vec<Command>) {
        self.syncer.unsent();
        let State::Online(sync) = &mut self.state else { return };
        sync.errors += 1;
        if reason.word == ReasonWord::AclDenied || sync.errors >= BATCH_ERRORS_MAX {
            return self.fail(now, reason, out);
        }
        sync.not_before = Some(now + ERROR_PAUSE);
        sync.send_at = Some(now + ERROR_RETRY);
    }
}
