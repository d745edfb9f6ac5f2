//! What other nodes ask of a session's former owner. To be deleted with `worker::handover`.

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
    /// Another node has claimed a session: its connection here ends (0x8E), and from now on it is
    /// noted what comes for it. Its subscriptions, encoded for [`crate::ports::HandoverPeers::freeze`];
    /// `None`: it is not here, or newer than the claim.
    pub async fn freeze(&self, client_id: Arc<str>, epoch: Epoch) -> Option<Vec<u8>> {
        let shared = &self.shared();
        // A CONNECT that is under way here ends first.
        let _claim = shared.clients.claim(client_id.clone()).await;
        let place = shared.clients.place(&client_id)?;
        let mailbox = &shared.workers[usize::from(place.worker)];
        let name = client_id.clone();
        let frozen = ask(mailbox, move |worker| worker.freeze_for(&name, epoch)).await.flatten()?;
        encode_frozen(&client_id, frozen)
    }

    /// Gives another node a copy of a frozen session, encoded for
    /// [`crate::ports::HandoverPeers::take_over`]. It stays here until [`BrokerHandle::forget_session`];
    /// what the nodes `pending_sources` bring for it after that follows it.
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

    /// Answers when everything that this node had routed to another one has come there. False: the
    /// other one does not take it now; a queue or the spool here holds it.
    pub async fn fence(&self, to: NodeId) -> bool {
        fence(&self.shared(), to).await
    }

    /// Another node has claimed the session (`Event::SessionClaimed`): its connection here ends
    /// (0x8E), and it waits for [`BrokerHandle::hand_over`] or [`BrokerHandle::claim_returned`].
    pub async fn claimed_elsewhere(&self, client_id: Arc<str>, epoch: Epoch) {
        // What it answers is for the claimant, who asks itself.
        let _ = self.freeze(client_id, epoch).await;
    }

    /// The claim was given up (`Event::SessionReturned`).
    pub async fn claim_returned(&self, client_id: Arc<str>) {
        let shared = &self.shared();
        let _claim = shared.clients.claim(client_id.clone()).await;
        if let Some(place) = shared.clients.place(&client_id) {
            let mailbox = &shared.workers[usize::from(place.worker)];
            let _ = ask(mailbox, move |worker| worker.thaw(&client_id)).await;
        }
    }

    /// What lies here for a session that another node took over while this one was unreachable, in batches
    /// for [`BrokerHandle::take_late`] there. What the nodes `pending_sources` bring for it later follows it.
    pub async fn late_batches(
        &self,
        client_id: Arc<str>,
        epoch: Epoch,
        pending_sources: Vec<NodeId>,
    ) -> Vec<Vec<u8>> {
        let Some(transfer) = self.copy(&client_id, epoch, pending_sources).await else {
            return Vec::new();
        };
        let mut waits = queued(&transfer.export, 0);
        waits.retain(|(message, options)| is_acknowledged(message, options));
        let (mut waits, mut batches) = (&waits[..], Vec::new());
        while !waits.is_empty() {
            let part =
                portion(&client_id, waits.iter().map(|(message, options)| (message, options)));
            waits = waits.get(part.messages.len()..).unwrap_or_default();
            match encode_export(&part, spanmq_clock::Instant::now()) {
                Ok(batch) => batches.push(batch),
                Err(error) => tracing::error!(%error, %client_id, "messages cannot follow"),
            }
        }
        batches
    }

    /// [`BrokerHandle::take_late`] of whichever instance on this node serves `home`.
    pub async fn take_late_in(&self, home: NodeId, batch: &[u8]) -> bool {
        match self.serving(home) {
            Some(broker) => broker.take_late(batch).await,
            None => false,
        }
    }

    /// Takes another node's [`BrokerHandle::late_batches`]. False: the session is not here.
    pub async fn take_late(&self, batch: &[u8]) -> bool {
        let Ok(export) = decode_export(batch, spanmq_clock::Instant::now()) else { return false };
        let shared = &self.holder_of(&export.client_id);
        let _claim = shared.clients.claim(export.client_id.clone()).await;
        let Some(place) = shared.clients.place(&export.client_id) else { return false };
        let mailbox = &shared.workers[usize::from(place.worker)];
        let taken =
            ask(mailbox, move |worker| worker.take_late(&export).then(|| worker.when_stored()));
        match taken.await.flatten() {
            Some(stored) => stored.await == Ok(true),
            None => false,
        }
    }

    /// Nodes that may hold something for sessions that have left this one, and a mark for
    /// [`BrokerHandle::settled`].
    #[must_use]
    pub fn pending_sources(&self) -> (HashSet<NodeId>, u64) {
        self.shared().late_messages.pending_sources()
    }

    /// A fence of `node` to this one has passed, that was asked for after `pending_sources` gave the mark: it
    /// holds nothing more for sessions that had left by then.
    pub async fn settled(&self, node: NodeId, mark: u64) {
        let shared = &self.shared();
        // What came ahead of the fence may still wait for another worker than the fence did.
        if Barrier::raise(&shared.workers, 0).await.is_ok() {
            shared.late_messages.settled(node, mark);
        }
    }

    /// What has come for sessions that left: client id, number of messages, and a batch for
    /// [`BrokerHandle::take_late`] where they are now. Tell [`BrokerHandle::followed`] then.
    #[must_use]
    pub fn following(&self) -> Vec<(Arc<str>, usize, Vec<u8>)> {
        if !self.shared().late_messages.any() {
            return Vec::new();
        }
        let parts = self.shared().late_messages.parts().into_iter();
        let encoded = parts.filter_map(|part| {
            let batch = encode_export(&part.export, spanmq_clock::Instant::now());
            let batch = batch.inspect_err(|error| {
                tracing::error!(%error, client_id = %part.client_id, "a message cannot follow");
            });
            Some((part.client_id, part.count, batch.ok()?))
        });
        encoded.collect()
    }

    /// The first messages of [`BrokerHandle::following`] are with the session's node.
    pub fn followed(&self, client_id: &str, count: usize) {
        let shared = &self.shared();
        shared.metrics.messages_followed.add(count as u64);
        answer_all(shared, shared.late_messages.given(client_id, count), Outcome::Held);
    }

    /// The session has ended: what comes for it is for nobody.
    pub fn stop_following(&self, client_id: &str) {
        let shared = &self.shared();
        answer_all(shared, shared.late_messages.forget(client_id), Outcome::NoSubscribers);
    }
}
