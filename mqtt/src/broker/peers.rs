//! Passes the messages from the queues of peers to the workers.
//!
//! A few messages stay on the worker whose thread has read them, which saves a wake-up. A large batch
//! is spread by lane, so that all workers decode it. To keep each lane in order, the choice changes
//! only when all earlier messages from that node are routed.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use spanmq_queue::Gather;
use spanmq_reason_code::ReasonCode;
use spanmq_state::NodeId;
use tokio::runtime::Handle;

use super::BrokerHandle;
use super::home::HomeHandle;
use crate::passes::PeerPass;
use crate::ports::{BUSY, Done, Outcome, Outcomes, PeerMessage};
use crate::worker::mail::{Mail, Unrouted};

/// A batch of this many messages is worth the wake-ups of other workers.
const SPREAD_FROM: usize = 64;

/// Which workers route the messages from one node to one home.
#[derive(Debug, Default)]
pub struct PeerLanes {
    is_spread: bool,
    unrouted: Unrouted,
}

impl PeerLanes {
    /// Decides whether the next batch is spread by lane.
    fn spreads(&mut self, messages: usize) -> bool {
        if self.unrouted.is_empty() {
            self.is_spread = messages >= SPREAD_FROM;
        }
        self.is_spread
    }
}

impl BrokerHandle {
    /// The runtime of the worker that should read the frames of `node`.
    #[must_use]
    pub fn reader_for(&self, node: NodeId) -> Handle {
        let runtimes = &self.host.threads.runtimes;
        runtimes[(node % runtimes.len() as u64) as usize].clone()
    }
}

impl HomeHandle {
    /// Begins a pass of a peer through its queue for this home.
    #[must_use]
    pub fn begin_pass(&self) -> PeerPass {
        self.home().shared.passes.begin()
    }

    /// Delivers messages that `node` has forwarded to local sessions. Order is kept per lane among the
    /// calls with the same `lanes`.
    pub fn receive_peer(
        &self,
        (node, lanes): (NodeId, &mut PeerLanes),
        batch: Vec<PeerMessage>,
        done: Done<Outcomes>,
    ) {
        let Some(lane) = batch.first().map(|first| first.lane) else {
            return done.answer(Outcomes::Each(Vec::new()));
        };
        if !lanes.spreads(batch.iter().map(PeerMessage::messages).sum()) {
            self.post(node, batch, done, &lanes.unrouted);
        } else if batch.iter().all(|it| it.lane == lane) || self.home().shared.workers.len() == 1 {
            self.post(lane, batch, done, &lanes.unrouted);
        } else {
            self.spread(batch, done, &lanes.unrouted);
        }
    }

    /// Splits a batch among the workers by lane, and calls `done` once every worker has reported the
    /// outcomes of its part.
    fn spread(&self, batch: Vec<PeerMessage>, done: Done<Outcomes>, unrouted: &Unrouted) {
        let workers = self.home().shared.workers.len();
        let (mut total, share) = (0, batch.len() * 3 / 2 / workers);
        let mut parts: Vec<(Vec<Range<usize>>, Vec<PeerMessage>)> =
            (0..workers).map(|_| (Vec::with_capacity(share), Vec::with_capacity(share))).collect();
        for forward in batch {
            let part = &mut parts[(forward.lane % workers as u64) as usize];
            part.0.push(total..total + forward.messages());
            total += forward.messages();
            part.1.push(forward);
        }
        parts.retain(|(indexes, _)| !indexes.is_empty());
        let unanswered = vec![Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR); total];
        let gather = Gather::new(unanswered, parts.len(), done);
        let gather = Arc::new(Mutex::new(gather));
        for (indexes, part) in parts {
            let gather = gather.clone();
            let lane = part.first().map_or(0, |forward| forward.lane);
            let done = Done::new(move |outcomes: Option<Outcomes>| {
                // If a worker ended without reporting outcomes, return, so that the whole batch
                // stays unanswered.
                let Some(outcomes) = outcomes else { return };
                let part = indexes.into_iter().flatten().zip((0..).map(|at| outcomes.get(at)));
                if let Some((done, all)) = gather.lock().add(part) {
                    done.answer(Outcomes::Each(all));
                }
            });
            self.post(lane, part, done, unrouted);
        }
    }

    fn post(&self, lane: u64, batch: Vec<PeerMessage>, done: Done<Outcomes>, unrouted: &Unrouted) {
        let (home, (messages, bytes)) = (self.home(), PeerMessage::measure(&batch));
        let mailbox = home.shared.worker(lane);
        if !home.shared.reserve(mailbox, messages, bytes) {
            return done.answer(Outcomes::All(Outcome::Refused(BUSY)));
        }
        mailbox.send(Mail::FromPeer { home: home.key, batch, done, unrouted: unrouted.clone() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choice_of_workers_changes_only_when_earlier_batches_are_routed() {
        let mut lanes = PeerLanes::default();
        for (first, second) in [(1, SPREAD_FROM), (SPREAD_FROM, 1)] {
            let (is_spread, unrouted) = (lanes.spreads(first), lanes.unrouted.clone());
            assert_eq!((is_spread, lanes.spreads(second)), (first > 1, first > 1));
            drop(unrouted);
            assert_eq!(lanes.spreads(second), second > 1);
        }
    }
}
