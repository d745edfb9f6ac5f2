//! Handles the replies to the batches of earlier ticks: from Raft, the journal, peers and links.

use spanmq_reason_code::ReasonCode;
use spanmq_state::Reply;

use crate::ports::{BUSY, Outcome, Outcomes, ProposeError};
use crate::routing::visibility::RouteOutcome;
use crate::session_store::Stored;
use crate::worker::Worker;
use crate::worker::handlers::{sending, subscribe};
use crate::worker::mail::HomeKey;
use crate::worker::outbox::CommandWaiter;
use crate::worker::peer_batch::PeerBatch;
use crate::worker::proposals::{self, FollowUp};
use crate::worker::router::Question;
use crate::worker::store_gate::Released;
use crate::worker::ticket::NO_TICKET;

impl Worker {
    pub(crate) fn on_replies(
        &mut self,
        waiters: &[CommandWaiter],
        replies: Result<Vec<Reply>, ProposeError>,
    ) {
        if let Err(error) = &replies
            && let Some(suppressed) = self.cx.shared.log_limit.allow()
        {
            tracing::warn!(%error, commands = waiters.len(), suppressed, "changes were not committed");
        }
        for (index, waiter) in waiters.iter().enumerate() {
            let reply = replies.as_ref().ok().and_then(|replies| replies.get(index));
            let reply = reply.ok_or(replies.as_ref().err());
            match proposals::on_reply(&mut self.cx, &mut self.homes, waiter, reply) {
                Some(FollowUp::Release(ticket, outcome)) => self.release(ticket, outcome),
                Some(FollowUp::FinishWill(index)) => self.wills.finish(index),
                None => {}
            }
        }
    }

    /// Handles the news that a partition's route changes up to `batch` have become visible to
    /// publishers, or have failed: continues the SUBACKs that waited for them.
    pub(super) fn on_routes(&mut self, home: HomeKey, batch: u64, outcome: RouteOutcome) {
        self.homes.cx(home).into_iter().for_each(|it| it.route_waits.advance(batch));
        while let Some((restores, outcome)) =
            self.homes.cx(home).and_then(|it| it.restore_waits.next_subacks(batch, outcome))
        {
            restores.into_iter().for_each(|it| _ = it.send(outcome));
        }
        while let Some((subacks, outcome)) =
            self.homes.cx(home).and_then(|it| it.route_waits.next_subacks(batch, outcome))
        {
            for pending in subacks {
                let key = pending.key;
                if self.homes.slot(key).is_some() {
                    self.guarded(key, |it| {
                        it.handle(key, |cx| subscribe::on_routes(cx, pending, outcome))
                    });
                } else if let Some(home) = self.homes.cx(home) {
                    for (_, filter) in &pending.added {
                        home.tentative.grant(&(key, filter.clone()));
                    }
                    pending.end_without_slot(outcome);
                }
            }
        }
    }

    /// Handles the result of a journal write, and releases the acknowledgements, client output and
    /// messages for other homes that waited for that write.
    pub(super) fn on_stored(&mut self, home: HomeKey, stored: Stored) {
        let (batch, Some(it)) = (stored.batch, self.homes.get_mut(home)) else { return };
        let outcome = it.cx.store.confirm(stored, &mut it.slots, &it.cx.shared.clients);
        while let Some(released) =
            self.homes.get_mut(home).and_then(|it| it.cx.store.next_released())
        {
            match released {
                Released::Tickets(tickets) => {
                    for ticket in tickets {
                        self.release(ticket, outcome);
                    }
                }
                Released::Output(key) => _ = self.handle(key, |cx| sending::on_stored(cx, batch)),
                Released::Peers(batches) => self.forward(batches),
                Released::RefusedPeers(batches) => {
                    for ticket in batches.iter().flat_map(PeerBatch::awaited) {
                        self.release(ticket, Outcome::Refused(BUSY));
                    }
                }
            }
        }
    }

    pub(super) fn on_external(&mut self, tickets: &[u32], outcomes: Option<&Outcomes>) {
        if outcomes.is_none() && self.cx.shared.stop.has_begun() {
            // During shutdown, the messages' destination may stop just before this worker. Leave
            // the publishers without an acknowledgement instead of refusing their messages.
            return;
        }
        for (index, ticket) in tickets.iter().enumerate() {
            if *ticket != NO_TICKET {
                // If `outcomes` is `None`, the destination is gone, so refuse the messages.
                let gone = Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR);
                let outcome = outcomes.map_or(gone, |outcomes| outcomes.get(index));
                self.release(*ticket, outcome);
            }
        }
    }

    /// Handles the answer that the queue of a home on this node has drained.
    pub(crate) fn on_drained(&mut self, question: Question) {
        // This tick's messages join the held ones, because direct ones would overtake them.
        let collected = self.cx.outbox.peers.take();
        self.forward(collected);
        let held = self.router.drained(question);
        self.forward(held);
    }
}
