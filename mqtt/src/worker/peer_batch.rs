//! The messages that a worker collects for other homes during a tick.

use std::sync::Arc;

use spanmq_session::Message;

use super::source::Source;
use super::ticket::NO_TICKET;
use crate::ports::{Forward, HomeId};

/// One batch for each home that has messages.
#[derive(Default)]
pub(super) struct PeerBatches(Vec<PeerBatch>);

impl PeerBatches {
    /// The batch for a home; the caller adds a message to it.
    pub(super) fn of(&mut self, home: HomeId) -> &mut PeerBatch {
        let at = self.0.iter().position(|batch| batch.home == home).unwrap_or_else(|| {
            self.0.push(PeerBatch::new(home));
            self.0.len() - 1
        });
        &mut self.0[at]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn take(&mut self) -> Vec<PeerBatch> {
        std::mem::take(&mut self.0)
    }
}

/// The messages for one home. They are grouped into bursts as they are added (decision 25).
pub(crate) struct PeerBatch {
    pub(super) home: HomeId,
    pub(super) forwards: Vec<Forward>,
    /// One ticket per message, including the messages within bursts.
    pub(super) tickets: Vec<u32>,
}

impl PeerBatch {
    pub(super) fn new(home: HomeId) -> Self {
        Self { home, forwards: Vec::new(), tickets: Vec::new() }
    }

    /// The tickets that wait for an outcome.
    pub(super) fn awaited(&self) -> impl Iterator<Item = u32> {
        self.tickets.iter().copied().filter(|it| *it != NO_TICKET)
    }

    /// Adds a message outside any burst, because a shared-group message may need to be rerouted
    /// alone.
    pub(super) fn push(&mut self, forward: Forward, ticket: Option<u32>) {
        self.forwards.push(forward);
        self.tickets.push(ticket.unwrap_or(NO_TICKET));
    }

    /// Adds a message for subscribers outside shared groups. It joins the last burst if it fits.
    pub(super) fn push_plain(
        &mut self,
        message: &Arc<Message>,
        source: &Source,
        ticket: Option<u32>,
    ) {
        let Source { lane, is_fanned_out, .. } = *source;
        if !self.last_burst(lane).is_some_and(|last| last.rest.push(&last.message, message)) {
            self.forwards.push(Forward { is_fanned_out, ..Forward::plain(message.clone(), lane) });
        }
        self.tickets.push(ticket.unwrap_or(NO_TICKET));
    }

    fn last_burst(&mut self, lane: u64) -> Option<&mut Forward> {
        self.forwards.last_mut().filter(|it| it.lane == lane && it.plain && it.groups.is_empty())
    }
}
