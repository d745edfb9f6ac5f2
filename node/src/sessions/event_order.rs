//! Orders client events across homes. A new connection asks the node of its predecessor to close
//! that connection, and to answer when its `disconnected` event is delivered.

mod recent;
mod sinks;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_mqtt::EVENT_WAIT_MAX;
use spanmq_raft::{Events, RaftNode};
use spanmq_state::{Epoch, Event, NodeId};
use spanmq_transport::HomeRouter;

use self::recent::{FormerHome, RecentEnds};
pub(crate) use self::sinks::LinkBuffers;
use self::sinks::Sinks;
use crate::query_kind::QueryKind;

pub(crate) struct EventOrder {
    raft: RaftNode,
    router: Arc<HomeRouter>,
    /// Set by the first connection whose events are wanted, so that nothing is recorded before.
    recording: OnceLock<(Arc<Mutex<RecentEnds>>, Events)>,
}

impl EventOrder {
    /// Also registers the handler for the queries of other nodes.
    pub(crate) fn start(
        raft: RaftNode,
        router: Arc<HomeRouter>,
        links: Arc<dyn LinkBuffers>,
    ) -> Arc<Self> {
        let (homes, sinks) = (router.clone(), Arc::new(Sinks::new(links)));
        raft.peers().on_query(QueryKind::FormerEvents, move |_, body| {
            let (homes, sinks) = (homes.clone(), sinks.clone());
            async move {
                if let Ok((client_id, epoch)) = serde_json::from_slice(&body) {
                    finish_here(&homes, &client_id, epoch, None).await;
                    // Ignore a timeout: the new connection has stopped waiting by then.
                    let _ = tokio::time::timeout(EVENT_WAIT_MAX, sinks.sent()).await;
                }
                Ok(Bytes::new())
            }
        });
        Arc::new(Self { raft, router, recording: OnceLock::new() })
    }

    /// Waits until the client's connections before `epoch` in other homes than `own` are closed,
    /// and their `disconnected` events delivered. The caller limits the time.
    pub(crate) async fn former(self: Arc<Self>, own: NodeId, client_id: Arc<str>, epoch: Epoch) {
        let peers = self.peers_to_ask(&client_id);
        // Always look at this node's homes, because a single node leaves clean sessions out of the
        // directory.
        finish_here(&self.router, &client_id, epoch, Some(own)).await;
        for peer in peers {
            let question = serde_json::json!([client_id, epoch]).to_string().into();
            let kind = QueryKind::FormerEvents;
            if let Err(error) = self.raft.peers().query(peer, kind, question, EVENT_WAIT_MAX).await
            {
                tracing::debug!(%error, ?client_id, peer, "cannot wait for a disconnected event");
            }
        }
    }

    /// The reachable peers that may have served the client's previous connection.
    fn peers_to_ask(&self, client_id: &str) -> BTreeSet<NodeId> {
        let (recent, _) = self.recording.get_or_init(|| record(&self.raft));
        let former = recent.lock().home_of(Instant::now(), client_id);
        let mut peers = match former {
            FormerHome::None => return BTreeSet::new(),
            FormerHome::Known(home) => {
                BTreeSet::from([self.router.register(home).map_or(home, |it| it.server)])
            }
            FormerHome::Unknown => self.router.registers().values().map(|it| it.server).collect(),
        };
        let is_up = |node| self.raft.peers().state(node).is_some_and(|it| it.borrow().is_up());
        peers.retain(|node| *node != self.raft.id() && is_up(*node));
        peers
    }
}

/// Records the sessions that end, for as long as the returned listener exists.
fn record(raft: &RaftNode) -> (Arc<Mutex<RecentEnds>>, Events) {
    let recent = Arc::new(Mutex::new(RecentEnds::new(Instant::now(), EVENT_WAIT_MAX)));
    let ends = recent.clone();
    // Record in the filter, because it runs before the reply to a later claim. A task that reads
    // the events could lag behind that reply.
    let listener = raft.events(move |event| {
        if let Event::SessionEnded { client_id, owner } = event {
            ends.lock().note(Instant::now(), client_id.clone(), owner.node);
        }
        false
    });
    (recent, listener)
}

/// Finishes the client's older connections in this node's homes. Skips the home `own`, in which the
/// new connection holds the lock on the client ID.
async fn finish_here(router: &HomeRouter, client_id: &Arc<str>, epoch: Epoch, own: Option<NodeId>) {
    let homes: Vec<_> = {
        let served = router.served();
        let others = served.iter().filter(|(home, _)| Some(**home) != own);
        others.map(|(_, it)| it.home.clone()).collect()
    };
    for home in homes {
        home.finish_connection(client_id, epoch).await;
    }
}
