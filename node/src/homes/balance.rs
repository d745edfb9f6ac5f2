//! Runs the [`Balancer`] on the leader, and takes its requests on every node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_replica::{Balancer, NodeStatus};
use spanmq_state::NodeId;
use spanmq_supervisor::ticker;
use tokio::task::JoinSet;

use super::Homes;
use super::wire::json;
use crate::query_kind::QueryKind;

const ROUND: Duration = Duration::from_millis(500);
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// What a node tells the balancer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BalanceStatus {
    /// Its `session.balance` setting.
    pub(super) is_on: bool,
    is_willing: bool,
    anchor: Option<NodeId>,
}

pub(super) fn serve(homes: &Arc<Homes>) {
    let asked = homes.clone();
    homes.raft.peers().on_query(QueryKind::BalanceStatus, move |_, _| {
        std::future::ready(Ok(json(&asked.own_balance_status())))
    });
    let asked = homes.clone();
    homes.raft.peers().on_query(QueryKind::MoveHome, move |_, body| {
        serde_json::from_slice(&body)
            .into_iter()
            .for_each(|(home, to)| asked.request_move(home, to));
        std::future::ready(Ok(bytes::Bytes::new()))
    });
}

impl Homes {
    fn own_balance_status(&self) -> BalanceStatus {
        BalanceStatus {
            is_on: self.config.balance,
            is_willing: self.is_willing(),
            anchor: self.launcher.placer.anchor(),
        }
    }

    fn request_move(&self, home: NodeId, to: NodeId) {
        if let Some(copy) = self.copy(home) {
            copy.wishes.lock().requested = Some(to);
            copy.changed.notify_one();
        }
    }

    /// Asks all members for their status, and sorts them by ID. `None` stands for no answer.
    pub(super) async fn balance_statuses(self: &Arc<Self>) -> Vec<(NodeId, Option<BalanceStatus>)> {
        let ask = |node| {
            let homes = self.clone();
            async move {
                if node == homes.raft.id() || !homes.is_up(node) {
                    return (node, (node == homes.raft.id()).then(|| homes.own_balance_status()));
                }
                let kind = QueryKind::BalanceStatus;
                let answer =
                    homes.raft.peers().query(node, kind, Default::default(), ANSWER_LIMIT).await;
                (node, answer.ok().and_then(|it| serde_json::from_slice(&it).ok()))
            }
        };
        let mut all = self.members().into_iter().map(ask).collect::<JoinSet<_>>().join_all().await;
        all.sort_by_key(|(node, _)| *node);
        all
    }

    pub(super) async fn balance(self: Arc<Self>) {
        let (mut rounds, mut balancer) = (ticker(ROUND), None);
        loop {
            rounds.tick().await;
            if self.broker.is_draining() && self.raft.is_leader() {
                self.pass_leadership_on().await;
            }
            // A node's first home stays with it, so there is nothing to move without other homes.
            let can_move = || {
                let members = self.members();
                members.len() > 1 && self.router.registers().keys().any(|id| !members.contains(id))
            };
            if self.config.balance && self.raft.is_leader() && can_move() {
                self.round(
                    balancer.get_or_insert_with(|| Balancer::new(self.config.balance_delay)),
                )
                .await;
            } else {
                balancer = None;
            }
        }
    }

    /// A draining node can become the leader, for example if the leader is drained with it.
    async fn pass_leadership_on(self: &Arc<Self>) {
        for (node, status) in self.balance_statuses().await {
            let is_willing = status.is_some_and(|it| it.is_willing) && self.raft.is_leader();
            if is_willing && self.raft.transfer_leader(Some(node)).await.is_ok() {
                return;
            }
        }
    }

    async fn round(self: &Arc<Self>, balancer: &mut Balancer) {
        let statuses = self.balance_statuses().await;
        if statuses.iter().any(|(_, status)| status.as_ref().is_some_and(|it| !it.is_on)) {
            return;
        }
        let status = |(node, status): (_, Option<BalanceStatus>)| NodeStatus {
            node,
            is_available: status.as_ref().is_some_and(|it| it.is_willing),
            anchor: status.and_then(|it| it.anchor),
        };
        let (nodes, registers) =
            (Vec::from_iter(statuses.into_iter().map(status)), self.registers());
        let loads: Vec<_> =
            registers.iter().map(|home| (home, self.sessions_in(home.id))).collect();
        for (home, to) in balancer.tick(Instant::now(), &nodes, &loads) {
            let primary = self.raft.state().cluster().primary_of(home);
            if primary == self.raft.id() {
                self.request_move(home, to);
            } else {
                // Ignore a failure: the next round repeats the request.
                let request = json(&(home, to));
                let _ = self
                    .raft
                    .peers()
                    .query(primary, QueryKind::MoveHome, request, ANSWER_LIMIT)
                    .await;
            }
        }
    }
}
