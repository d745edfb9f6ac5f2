//! Gives `linking` access to the cluster. Each MQTT link runs on its owner, which other nodes reach
//! through queries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::stand_in::STAND_INS;
use spanmq_linking::Linking;
use spanmq_linking::ports::{BoxFuture, Cluster};
use spanmq_raft::{RaftNode, StateNotification};
use spanmq_session::codec::decode_message;
use spanmq_state::{Event, NodeId, RetainedMessage, State};
use tokio::sync::watch;

use super::owners;
use crate::query_kind::QueryKind;

pub(crate) struct ClusterPort {
    raft: RaftNode,
    leader: watch::Receiver<Option<NodeId>>,
}

impl ClusterPort {
    pub(crate) fn new(raft: &RaftNode) -> Self {
        Self { raft: raft.clone(), leader: raft.leader() }
    }
}

pub(crate) fn serve(raft: &RaftNode, linking: Arc<Linking>) {
    raft.peers().on_query(QueryKind::Linking, move |_, request| {
        let linking = linking.clone();
        async move { Ok(linking.answer(request).await) }
    });
}

impl Cluster for ClusterPort {
    fn read(&self, visit: &mut dyn FnMut(&State)) {
        visit(&self.raft.state());
    }

    fn has_quorum(&self) -> bool {
        self.raft.status().has_quorum()
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.raft.applied()
    }

    fn configured(&self) -> watch::Receiver<u64> {
        self.raft.configured()
    }

    fn subscription_events(&self) -> spanmq_linking::ports::SubscriptionEvents {
        let wants =
            |it: &Event| matches!(it, Event::Route { .. } | Event::PersistentSubscribed { .. });
        let mut events = self.raft.events(wants);
        Box::new(move || {
            let mut all = Some(Vec::new());
            while let Some(notification) = events.try_next() {
                match notification {
                    StateNotification::Events(more) => {
                        all.iter_mut().for_each(|it| it.extend_from_slice(&more))
                    }
                    StateNotification::Missed => all = None,
                }
            }
            all
        })
    }

    fn events(&self, wants: fn(&Event) -> bool) -> spanmq_linking::ports::StateEvents {
        Box::pin(futures_util::stream::unfold(self.raft.events(wants), |mut events| async {
            let batch = match events.next().await {
                StateNotification::Events(batch) => Some(batch),
                StateNotification::Missed => None,
            };
            Some((batch, events))
        }))
    }

    fn date_ms(&self) -> u64 {
        self.raft.date_ms()
    }

    fn has_lease(&self) -> bool {
        self.raft.lease_held()
    }

    fn is_current(&self) -> bool {
        self.raft.lease_held() && !self.raft.is_behind()
    }

    fn runner(&self, link: &LinkConfig) -> Option<NodeId> {
        // Check the lease before the state: a node regains its lease only after it has applied the
        // moves that it missed.
        let (me, has_lease) = (self.raft.id(), self.raft.lease_held());
        // A partitioned leader still considers itself the leader.
        let leader = self.leader.borrow().filter(|leader| *leader != me || has_lease);
        let state = self.raft.state();
        let chosen = if link.mqtt.is_some() {
            owners::owner(&state, &link.name)
        } else {
            let stand_in = state.cluster().setting(&format!("{STAND_INS}{}", link.name));
            let Some(stand_in) = stand_in else { return leader };
            stand_in.value.parse().ok()
        };
        chosen.filter(|node| has_lease || (*node != me && leader.is_some()))
    }

    fn fence(&self) -> Option<BoxFuture<bool>> {
        let (raft, state) = (self.raft.clone(), self.raft.state());
        if state.cluster().members().len() == 1 {
            return None;
        }
        // Naming this node as the exception means that no other node is skipped.
        Some(Box::pin(async move { raft.visible_without(raft.id()).await.is_ok() }))
    }

    fn flush_retained(&self) -> BoxFuture<()> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.flush_members().await })
    }

    fn read_barrier(&self) -> BoxFuture<bool> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.read_barrier().await.is_ok() })
    }

    fn ask(&self, node: NodeId, request: Bytes, limit: Duration) -> BoxFuture<Option<Bytes>> {
        let raft = self.raft.clone();
        Box::pin(
            async move { raft.peers().query(node, QueryKind::Linking, request, limit).await.ok() },
        )
    }

    fn decode(&self, retained: &RetainedMessage) -> Option<(MessageRecord, Option<Arc<str>>)> {
        let message =
            decode_message(&retained.message.read(), spanmq_clock::Instant::now(), Duration::ZERO)
                .ok()?;
        let mut record = super::records::to_record(&message);
        if let Some(expiry_at_ms) = retained.ends_ms(spanmq_clock::shift_ms) {
            super::records::expire_at(&mut record, expiry_at_ms);
        }
        Some((record, message.origin.link().cloned()))
    }
}
