//! A series: PUBLISH packets in one read that differ only in packet ID and payload.
//!
//! If the first packet is routed only to peers, the others are copied from the read buffer straight
//! into the same bursts. All had arrived when the first was authorized and routed, so those
//! decisions apply to them too (decision 25).

use spanmq_session::Message;
use spanmq_session::codec::BURST_MESSAGE_BYTES_MAX;

use super::Worker;
use super::close_reason::Close;
use super::mail::SlotKey;
use super::ticket::Owner;
use crate::codec::{self, PublishHead};

impl Worker {
    /// Forwards the remaining packets of a series, which are at the start of the unparsed input
    /// `later`, to the peers that got its `first` message. Requires that `first` went only to
    /// peers. Any packet that needs its own authorization or routing is left for the caller.
    #[inline(never)] // Keeps the loop for local messages small.
    pub(super) fn forward_series(
        &mut self,
        key: SlotKey,
        first: &Message,
        head: &PublishHead<'_>,
        later: &mut &[u8],
        publishes: &mut u64,
    ) -> Result<(), Close> {
        let Some(conn) = self.slots.get(key).and_then(|slot| slot.conn.as_ref()) else {
            return Ok(());
        };
        let limit = conn.listener.config.packet_bytes_max.min(BURST_MESSAGE_BYTES_MAX as u32);
        let (lane, me) = (conn.lane, self.shared.ports.identity.node);
        while let Ok(Some(frame)) = codec::cut(later, limit)
            && let Some(body) = later.get(frame.header..frame.total)
            && let Some((packet_id, payload)) = head.strip(frame.first, body)
            && !self.is_backpressured(key, frame)
        {
            *later = &later[frame.total..];
            *publishes += 1;
            let Some(flow) = self.begin_flow(key, packet_id, first.qos)? else { break };
            let ticket = flow.map(|flow| self.tickets.open_matched(Owner::Flow { key, flow }));
            let id = self.ids.next();
            let peers = self.scratch.targets.nodes.iter().filter(|node| **node != me);
            for (before, &node) in peers.enumerate() {
                if let Some(ticket) = ticket.filter(|_| before > 0) {
                    self.tickets.hold(ticket);
                }
                self.outbox.peer(node).push_like(first, (id, payload), lane, ticket);
            }
        }
        Ok(())
    }
}
