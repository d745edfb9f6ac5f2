//! Handles requests from other nodes during a session hand-over. Delete this module if
//! `worker::handover` is ever removed.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::codec::{decode_export, encode_export};
use spanmq_state::{Epoch, NodeId};

use super::BrokerHandle;
use crate::ports::Outcome;
use crate::worker::ask;
use crate::worker::barrier::Barrier;
use crate::worker::handover::claimant::{encode_frozen, encode_transfer, fence};
use crate::worker::handover::owner::copy;
use crate::worker::handover::steps::{answer_all, queued};
use crate::worker::late_messages::{is_acknowledged, portion};
use crate::worker::takeover::Transfer;

impl BrokerHandle {
    /// Freezes a session that another node has claimed: closes its connection (0x8E) and starts to
    /// record the IDs of the messages that it receives. Returns its subscriptions, encoded for
    /// [`crate::ports::HandoverPeers::freeze`], or `None` if the session is not on this node or is
    /// newer than the claim.
    pub async fn freeze(&self, client_id: Arc<str>, epoch: Epoch) -> Option<Vec<u8>> {
        let shared = &self.shared();
        // Wait for any CONNECT with this client ID that is in progress on this node.
        let _claim = shared.clients.claim(client_id.clone()).await;
        let place = shared.clients.place(&client_id)?;
        let mailbox = &shared.workers[usize::from(place.worker)];
        let name = client_id.clone();
        let frozen = ask(mailbox, move |worker| worker.freeze_for(&name, epoch)).await.flatten()?;
        encode_frozen(&client_id, frozen)
    }

    /// Returns a copy of a frozen session, encoded for [`crate::ports::HandoverPeers::take_over`].
    /// The session stays on this node until [`BrokerHandle::forget_session`]. Messages that arrive
    /// for it later from the nodes in `pending_sources` are forwarded to its new node.
    pub async fn hand_over(
        &self,
        client_id: Arc<str>,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> Option<Vec<u8>> {
        encode_transfer(&self.copy(&client_id, epoch, pending_sources).await?)
    }

    async fn copy(
        &self,
        client_id: &Arc<str>,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> Option<Transfer> {
        let shared = &self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        copy(shared, client_id, epoch, pending_sources).await
    }

    /// Waits until all messages that this node has routed to node `to` have arrived there. Returns
    /// false if `to` does not accept them at present, so they remain in a local queue or spool.
    pub async fn fence(&self, to: NodeId) -> bool {
        fence(&self.shared(), to).await
    }

    /// Handles a claim of the session by another node (`Event::SessionClaimed`): closes its
    /// connection (0x8E) and freezes it until [`BrokerHandle::hand_over`] or
    /// [`BrokerHandle::claim_returned`].
    pub async fn claimed_elsewhere(&self, client_id: Arc<str>, epoch: Epoch) {
        // Ignore the frozen session's subscriptions: the claiming node requests them separately.
        let _ = self.freeze(client_id, epoch).await;
    }

    /// Unfreezes a session after the other node abandoned its claim (`Event::SessionReturned`).
    pub async fn claim_returned(&self, client_id: Arc<str>) {
        let shared = &self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        if let Some(place) = shared.clients.place(&client_id) {
            let mailbox = &shared.workers[usize::from(place.worker)];
            let _ = ask(mailbox, move |worker| worker.thaw(&client_id)).await;
        }
    }

    /// Returns the queued messages of a session that another node took over while this one was
    /// unreachable, in batches for [`BrokerHandle::take_late`] on that node. Messages that arrive
    /// later from the nodes in `pending_sources` are forwarded too.
    pub async fn late_batches(
        &self,
        client_id: Arc<str>,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> Vec<Vec<u8>> {
        let Some(transfer) = self.copy(&client_id, epoch, pending_sources).await else {
            return Vec::new();
        };
        let mut backlog = queued(&transfer.export, 0);
        backlog.retain(|(message, options)| is_acknowledged(message, options));
        let (mut backlog, mut batches) = (&backlog[..], Vec::new());
        while !backlog.is_empty() {
            let part =
                portion(&client_id, backlog.iter().map(|(message, options)| (message, options)));
            backlog = backlog.get(part.messages.len()..).unwrap_or_default();
            match encode_export(&part, spanmq_clock::Instant::now()) {
                Ok(batch) => batches.push(batch),
                Err(error) => {
                    tracing::error!(%error, %client_id, "cannot encode late messages for a moved session")
                }
            }
        }
        batches
    }

    /// Queues a batch of messages from a session's previous owner in that session, by calling
    /// [`BrokerHandle::take_late`] on this node's broker instance for `home`.
    pub async fn take_late_in(&self, home: NodeId, batch: &[u8]) -> bool {
        match self.serving(home) {
            Some(broker) => broker.take_late(batch).await,
            None => false,
        }
    }

    /// Queues a batch from another node's [`BrokerHandle::late_batches`] in its session. Returns
    /// false if the session is not on this node or the batch could not be stored.
    pub async fn take_late(&self, batch: &[u8]) -> bool {
        let Ok(export) = decode_export(batch, spanmq_clock::Instant::now()) else { return false };
        let shared = &self.holder_of(&export.client_id);
        let _claim = shared.clients.claim(export.client_id.clone()).await;
        let Some(place) = shared.clients.place(&export.client_id) else { return false };
        let mailbox = &shared.workers[usize::from(place.worker)];
        let taken = ask(mailbox, move |worker| {
            worker.take_late(&export).then(|| worker.store.when_stored())
        });
        match taken.await.flatten() {
            Some(stored) => stored.await == Ok(true),
            None => false,
        }
    }

    /// Returns the nodes that may still hold messages for sessions that have moved away from this
    /// node, and a marker of this moment to pass to [`BrokerHandle::settled`].
    #[must_use]
    pub fn pending_sources(&self) -> (HashSet<NodeId>, u64) {
        self.shared().late_messages.pending_sources()
    }

    /// Records that `node` holds no more messages for the sessions that had moved away when
    /// `pending_sources` returned `mark`. Call it once `node`, asked after that moment, has
    /// confirmed that all messages it routed to this node have arrived.
    pub async fn settled(&self, node: NodeId, mark: u64) {
        let shared = &self.shared();
        // Wait for every worker, as any of them may still have messages from `node` in its mailbox.
        if Barrier::raise(&shared.workers, 0).await.is_ok() {
            shared.late_messages.settled(node, mark);
        }
    }

    /// Returns the messages that arrived here for sessions that had already moved to another node.
    /// For each session: client ID, message count, and a batch for [`BrokerHandle::take_late`] on
    /// its current node. Call [`BrokerHandle::followed`] once a batch is delivered.
    #[must_use]
    pub fn following(&self) -> Vec<(Arc<str>, usize, Vec<u8>)> {
        if !self.shared().late_messages.any() {
            return Vec::new();
        }
        let parts = self.shared().late_messages.parts().into_iter();
        let encoded = parts.filter_map(|part| {
            let batch = encode_export(&part.export, spanmq_clock::Instant::now());
            let batch = batch.inspect_err(|error| {
                tracing::error!(%error, client_id = %part.client_id, "cannot encode late messages for a moved session");
            });
            Some((part.client_id, part.count, batch.ok()?))
        });
        encoded.collect()
    }

    /// Records that the session's current node has received the first `count` messages from
    /// [`BrokerHandle::following`].
    pub fn followed(&self, client_id: &str, count: usize) {
        let shared = &self.shared();
        shared.metrics.messages_followed.add(count as u64);
        answer_all(shared, shared.late_messages.given(client_id, count), Outcome::Held);
    }

    /// Stops forwarding messages to a session that moved to another node and has ended there, and
    /// discards those still queued for it.
    pub fn stop_following(&self, client_id: &str) {
        let shared = &self.shared();
        answer_all(shared, shared.late_messages.forget(client_id), Outcome::NoSubscribers);
    }
}
