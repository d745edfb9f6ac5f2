//! Runs the [`Balancer`] on the leader, takes its requests on every node, and makes the plans that
//! operators ask for.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_api::{BalancingInfo, BalancingState, HomeMove};
use spanmq_port::RequestError;
use spanmq_replica::{Availability, BalanceStep, Balancer, Balancing, Layout, Move, NodeStatus};
use spanmq_state::{Command, Home, NodeId};
use spanmq_supervisor::ticker;
use tokio::task::JoinSet;

use super::Homes;
use super::wire::json;
use crate::home_records::{balancing, put_balancing};
use crate::query_kind::QueryKind;

const ROUND: Duration = Duration::from_millis(500);
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const UNEVEN: &str = "The persistent sessions are spread unevenly. Run `spanmq cluster rebalance` \
                      to even them out; the clients that move reconnect once.";

/// What a node tells the balancer.
#[derive(Debug, Serialize, Deserialize)]
struct BalanceStatus {
    /// Its `session.balance` setting.
    is_on: bool,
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
            is_willing: self.is_willing() && !self.is_low(),
            anchor: self.launcher.placer.anchor(),
        }
    }

    pub(crate) fn request_move(&self, home: NodeId, to: NodeId) {
        if let Some(copy) = self.copy(home) {
            copy.wishes.lock().requested = Some(to);
            copy.changed.notify_one();
        }
    }

    pub(super) fn balancing(&self) -> Balancing {
        balancing(self.raft.state().cluster())
    }

    /// Asks a member for its status. `None` if it is unreachable or still starting.
    async fn balance_status(&self, node: NodeId) -> Option<BalanceStatus> {
        if node == self.raft.id() || !self.is_up(node) {
            return (node == self.raft.id()).then(|| self.own_balance_status());
        }
        let kind = QueryKind::BalanceStatus;
        match self.raft.peers().query(node, kind, Default::default(), ANSWER_LIMIT).await {
            Ok(answer) => serde_json::from_slice(&answer).ok(),
            // A member that is only busy must not count as lost, because that starts balancing.
            Err(RequestError::Deadline) if self.is_up(node) => {
                let is_willing = self.balancing().was_available(node);
                Some(BalanceStatus { is_on: true, is_willing, anchor: None })
            }
            Err(_) => None,
        }
    }

    /// Asks all members for their status, and adds the homes.
    pub(super) async fn layout(self: &Arc<Self>) -> Layout {
        let members: Vec<_> = self.raft.state().cluster().members().cloned().collect();
        let asking = members.into_iter().map(|member| {
            let homes = self.clone();
            async move { (homes.balance_status(member.id).await, member) }
        });
        let answers = asking.collect::<JoinSet<_>>().join_all().await;
        let is_automatic = answers.iter().flat_map(|(status, _)| status).all(|it| it.is_on);
        let nodes = answers.into_iter().map(|(status, member)| NodeStatus {
            node: member.id,
            incarnation: member.incarnation,
            availability: match &status {
                None => Availability::Down,
                Some(status) if !status.is_willing => Availability::Leaving,
                Some(_) if self.failures(member.id).is_on_probation => Availability::OnProbation,
                Some(_) => Availability::Ready,
            },
            anchor: status.and_then(|it| it.anchor),
        });
        Layout { nodes: nodes.collect(), homes: self.homes_with_sizes(), is_automatic }
    }

    fn homes_with_sizes(&self) -> Vec<(Home, u64)> {
        let with_size = |home: Home| {
            let sessions = self.sessions_in(home.id);
            (home, sessions)
        };
        self.registers().into_iter().map(with_size).collect()
    }

    pub(super) async fn balance(self: Arc<Self>) {
        let (mut rounds, mut registers) = (ticker(ROUND), self.router.watch_registers());
        let mut balancer = None;
        loop {
            tokio::select! {
                _ = rounds.tick() => {}
                _ = registers.changed() => {}
            }
            let stored = self.avoid_planned_homes();
            if self.broker.is_draining() && self.raft.is_leader() {
                self.pass_leadership_on().await;
            }
            let was_always_alone = self.members().len() < 2 && stored == Balancing::default();
            if self.raft.is_leader() && self.raft.lease_held() && !was_always_alone {
                let new = || Balancer::new(Instant::now(), self.config.balance_delay);
                self.round(balancer.get_or_insert_with(new)).await;
            } else {
                balancer = None;
            }
        }
    }

    /// Tells the intake which homes are about to leave this node. Returns the stored state.
    fn avoid_planned_homes(&self) -> Balancing {
        let stored = self.balancing();
        let leaving = stored.moves.iter().filter(|it| it.from == self.raft.id());
        let leaving = leaving.map(|it| it.home).collect();
        self.launcher.placer.with_intake(|intake| intake.avoid(leaving));
        stored
    }

    /// A draining node can become the leader, for example if the leader is drained with it.
    async fn pass_leadership_on(self: &Arc<Self>) {
        for node in self.members() {
            let status = self.balance_status(node).await;
            let is_willing = status.is_some_and(|it| it.is_willing) && self.raft.is_leader();
            if is_willing && self.raft.transfer_leader(Some(node)).await.is_ok() {
                return;
            }
        }
    }

    async fn round(self: &Arc<Self>, balancer: &mut Balancer) {
        let mut layout = self.layout().await;
        let mut step = balancer.tick(Instant::now(), &self.balancing(), &layout);
        if matches!(step, BalanceStep::Store(_)) {
            // A stored decision is final, so it must include the sessions of the last moment.
            self.forget_session_counts();
            layout.homes = self.homes_with_sizes();
            step = balancer.tick(Instant::now(), &self.balancing(), &layout);
        }
        if let BalanceStep::Store(next) = &step {
            if self.balancing().is_due && !next.moves.is_empty() {
                tracing::info!(moves = next.moves.len(), "balancing after a change of membership");
            }
            self.propose(put_balancing(next)).await;
            step = balancer.tick(Instant::now(), &self.avoid_planned_homes(), &layout);
        }
        let BalanceStep::Request(moves) = step else { return };
        for Move { home, from, to, .. } in moves {
            if from == self.raft.id() {
                self.request_move(home, to);
            } else {
                // Ignore a failure: the next round repeats the request.
                let (kind, request) = (QueryKind::MoveHome, json(&(home, to)));
                let _ = self.raft.peers().query(from, kind, request, ANSWER_LIMIT).await;
            }
        }
    }

    /// Makes a plan for an operator, and the command that starts it. There is no command if a plan is
    /// running or nothing can move.
    pub(crate) async fn plan_rebalance(self: Arc<Self>) -> (BalancingInfo, Option<Command>) {
        self.forget_session_counts();
        let layout = self.layout().await;
        let info = self.balancing_info(self.balancing(), &layout);
        let can_start = matches!(info.state, BalancingState::Uneven | BalancingState::Waiting);
        (info, can_start.then(|| Command::Cluster(put_balancing(&Balancing::planned(&layout)))))
    }

    /// Describes the running plan, or else the one that would be made now.
    pub(super) fn balancing_info(&self, stored: Balancing, layout: &Layout) -> BalancingInfo {
        let Balancing { is_due, moves: mut running, .. } = stored;
        running.retain(|it| layout.is_pending(it));
        let (state, moves) = match layout.plan() {
            _ if !running.is_empty() => (BalancingState::Moving, running),
            plan if plan.is_empty() => (BalancingState::Idle, plan),
            plan if is_due => (BalancingState::Waiting, plan),
            plan => (BalancingState::Uneven, plan),
        };
        let describe = |planned: Move| {
            let (home, sessions) = layout.homes.iter().find(|it| it.0.id == planned.home)?;
            let (from, to) = (self.name_of(planned.from), self.name_of(planned.to));
            Some(HomeMove { home: home.name.to_string(), from, to, sessions: *sessions })
        };
        let advice = (state == BalancingState::Uneven).then(|| UNEVEN.to_owned());
        BalancingInfo { state, moves: moves.into_iter().filter_map(describe).collect(), advice }
    }
}
