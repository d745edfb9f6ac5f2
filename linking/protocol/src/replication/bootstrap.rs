//! A route bootstrap: sends a snapshot of all local routes, one acknowledged batch at a time
//! (W-22).

use super::PacketToken;
use crate::message::{BatchLimits, Batches, RouteAction, RouteKey, RouteOp};
use std::time::Instant;

pub(super) struct Bootstrap {
    started: Instant,
    /// The batches still to send; `None` until the route snapshot has arrived.
    batches: Option<Batches>,
    outstanding: Option<Outstanding>,
    /// The end of a pause for the remote's rate limit.
    resume_at: Option<Instant>,
}

struct Outstanding {
    token: PacketToken,
    deadline: Instant,
    batch: Vec<RouteOp>,
}

impl Bootstrap {
    pub(super) fn new(now: Instant) -> Bootstrap {
        Bootstrap { started: now, batches: None, outstanding: None, resume_at: None }
    }

    pub(super) fn started(&self) -> Instant {
        self.started
    }

    /// Splits the route snapshot into batches. A second snapshot is ignored.
    pub(super) fn begin(&mut self, routes: Vec<RouteKey>, actor: &str, limits: BatchLimits) {
        if self.batches.is_none() {
            let add = |key| RouteOp { action: RouteAction::Add, key };
            self.batches = Some(Batches::new(routes.into_iter().map(add), actor, limits));
        }
    }

    /// The next batch of routes to send. `None` while the previous batch awaits its PUBACK, during
    /// a pause, or if no routes are left.
    pub(super) fn next_batch(&mut self, now: Instant, limits: BatchLimits) -> Option<Vec<RouteOp>> {
        self.resume_at.take_if(|at| now >= *at);
        if self.outstanding.is_some() || self.resume_at.is_some() {
            return None;
        }
        let batches = self.batches.as_mut()?;
        batches.set_limits(limits);
        batches.next()
    }

    pub(super) fn pause(&mut self, until: Instant) {
        self.resume_at = Some(until);
    }

    pub(super) fn resume_at(&self) -> Option<Instant> {
        self.resume_at
    }

    /// Requeues the outstanding batch, which the remote has refused.
    pub(super) fn unsent(&mut self) {
        if let (Some(outstanding), Some(batches)) = (self.outstanding.take(), &mut self.batches) {
            batches.put_back(outstanding.batch);
        }
    }

    pub(super) fn sent(&mut self, token: PacketToken, deadline: Instant, batch: Vec<RouteOp>) {
        self.outstanding = Some(Outstanding { token, deadline, batch });
    }

    pub(super) fn postpone(&mut self, deadline: Instant) {
        self.outstanding.iter_mut().for_each(|outstanding| outstanding.deadline = deadline);
    }

    pub(super) fn awaits(&self, token: PacketToken) -> bool {
        self.outstanding.as_ref().is_some_and(|outstanding| outstanding.token == token)
    }

    /// Records the PUBACK of the outstanding batch, and returns its number of routes.
    pub(super) fn acknowledged(&mut self) -> u64 {
        self.outstanding.take().map_or(0, |outstanding| outstanding.batch.len() as u64)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.outstanding.as_ref().map(|outstanding| outstanding.deadline)
    }

    pub(super) fn is_done(&self) -> bool {
        self.outstanding.is_none() && self.batches.as_ref().is_some_and(Batches::is_empty)
    }
}
