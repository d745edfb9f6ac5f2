//! Finds out which nodes reach the remote of an MQTT link. The rules are in
//! `spanmq_link_protocol::placement::paths`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::{Handler, Message, ResponseFuture};
use futures_util::future::join_all;
use spanmq_link_protocol::placement::paths::{Contact, TEST_LIMIT};
use spanmq_state::NodeId;

use crate::Linking;
use crate::client::{self, Login};
use crate::nodes::{self, Kind};
use crate::probe::LIMIT;
use crate::reconciler::Reconciler;
use crate::registry::LinkState;

impl Linking {
    /// What the owner of an MQTT link reports. Every node shows the owner's state as its own.
    #[must_use]
    pub fn contact(&self, link: &str) -> Contact {
        match self.registry.get(link) {
            Some(state) if state.status.is_online() => Contact::Online,
            Some(state) => {
                state.status.why_down().as_ref().map_or(Contact::Other, Contact::of_failure)
            }
            None => Contact::Other,
        }
    }

    /// Has `members` dial a link's remote. Returns whether each one that answers has reached it.
    pub async fn test_paths(
        &self,
        link: &str,
        members: BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, bool> {
        let ask = |node: NodeId| async move {
            let request = nodes::request(Kind::Dial, link, []);
            let answer = if node == self.common.node_id {
                tokio::time::timeout(TEST_LIMIT, self.answer(request)).await.ok()
            } else {
                self.common.ports.cluster.ask(node, request, TEST_LIMIT).await
            };
            Some((node, nodes::parse::<bool>(&answer?)?))
        };
        join_all(members.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Whether this node completes the TCP and TLS handshakes with a link's remote. It sends no
    /// CONNECT, so the link's session is safe. The bytes count against the link's cap, and nothing is
    /// tried once its volume is used up.
    pub(crate) async fn dial(&self, state: &LinkState) -> Option<bool> {
        let link = state.entry.read().config.clone();
        let is_used_up = state.volume.lock().is_some_and(|it| it.is_used_up());
        if !link.enable || is_used_up {
            return None;
        }
        let login = Login::ordinary(&link, state.status.server(), 0).within(LIMIT);
        self.reconciler.send(Dial(login)).await.ok()
    }
}

/// Dials on the thread of the links, because their streams cannot move between threads.
#[derive(Message)]
#[rtype(result = "bool")]
struct Dial(Login);

impl Handler<Dial> for Reconciler {
    type Result = ResponseFuture<bool>;

    fn handle(&mut self, Dial(login): Dial, _: &mut Self::Context) -> Self::Result {
        // The login's own timeout grows with the round trip, and a late answer would count as none.
        let limit = TEST_LIMIT - Duration::from_secs(2);
        Box::pin(async move {
            matches!(tokio::time::timeout(limit, client::dial(&login)).await, Ok(Ok(_)))
        })
    }
}
