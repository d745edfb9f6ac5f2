//! Status reports about homes, for peers that consider a failover and for operators.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_api::{HomeCopy, HomeInfo, HomeState, HomesInfo};
use spanmq_port::RequestError;
use spanmq_replica::CopyStatus;
use spanmq_state::command::HOMES_LEVEL;
use spanmq_state::{Home, NodeId};
use tokio::task::JoinSet;

use super::wire::json;
use super::{COPIES, Homes};
use crate::query_kind::QueryKind;

const ANSWER_LIMIT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) standing: CopyStatus,
    /// Whether the node is willing to become the home's primary.
    pub(super) is_willing: bool,
    /// The state of all of the home's copies if the reporting node is its primary, otherwise empty.
    copies: Vec<HomeCopy>,
}

pub(super) enum Unanswered {
    /// The node is dead or unreachable.
    Gone,
    /// The node is busy, or is still reading its copy from disk.
    Slow,
}

pub(super) fn serve(homes: &Arc<Homes>) {
    let asked = homes.clone();
    homes.raft.peers().on_query(QueryKind::HomeReport, move |_, body| {
        let report = serde_json::from_slice(&body).ok().and_then(|home| asked.report(home));
        async move { Ok(json(&report)) }
    });
}

impl Homes {
    pub(super) async fn ask(&self, node: NodeId, home: NodeId) -> Result<Report, Unanswered> {
        if node == self.raft.id() {
            return self.report(home).ok_or(Unanswered::Gone);
        }
        let kind = QueryKind::HomeReport;
        match self.raft.peers().query(node, kind, json(&home), ANSWER_LIMIT).await {
            Ok(answer) => serde_json::from_slice(&answer).map_err(|_| Unanswered::Slow),
            Err(RequestError::Deadline) if self.is_up(node) => Err(Unanswered::Slow),
            Err(_) => Err(Unanswered::Gone),
        }
    }

    fn report(&self, id: NodeId) -> Option<Report> {
        let (copy, home) = (self.copies.lock().get(&id)?.clone(), self.router.register(id)?);
        let is_served = self.router.served().contains_key(&id);
        let feeds = copy.feeds.lock().upgrade().filter(|_| is_served);
        let copies = feeds.map(|feeds| {
            let nodes = self.place(&home, &self.members()).into_iter().chain(feeds.nodes());
            let one = |node| {
                let in_sync = node == home.server || feeds.primary(|it| it.is_in_sync(node));
                let (progress, problem) = if in_sync { (1.0, None) } else { feeds.progress(node) };
                HomeCopy { in_sync, progress, problem, ..self.copy_on(node) }
            };
            nodes.collect::<BTreeSet<_>>().into_iter().map(one).collect()
        });
        let is_willing = self.is_willing() && self.raft.lease_held() && copy.is_fit();
        Some(Report {
            standing: copy.known_status()?,
            is_willing,
            copies: copies.unwrap_or_default(),
        })
    }

    fn name_of(&self, node: NodeId) -> String {
        self.raft
            .state()
            .cluster()
            .member(node)
            .map_or_else(|| node.to_string(), |it| it.name.to_string())
    }

    /// Describes the copy on `node`, assuming that it is in sync.
    fn copy_on(&self, node: NodeId) -> HomeCopy {
        let problem = (!self.is_up(node)).then(|| "its node does not answer".to_owned());
        HomeCopy {
            node: self.name_of(node),
            zone: self.zone_of(node),
            in_sync: true,
            progress: 1.0,
            problem,
        }
    }

    /// A home with fewer copies than this counts as under-replicated.
    fn copies_due(&self) -> usize {
        if self.asked.is_none() && self.members().len() < COPIES { 1 } else { self.copies_asked() }
    }

    fn is_upgraded(&self) -> bool {
        self.raft.state().cluster().members().all(|it| it.features >= HOMES_LEVEL)
    }

    /// Returns the status of all homes, each as reported by its primary.
    pub(crate) async fn status(self: Arc<Self>) -> HomesInfo {
        let mut ids: BTreeSet<_> = self.members().into_iter().collect();
        ids.extend(self.router.registers().keys());
        let asked = ids.into_iter().map(|id| {
            let homes = self.clone();
            async move {
                match homes.router.register(id) {
                    Some(home) => homes.registered(home).await,
                    None => homes.unregistered(id),
                }
            }
        });
        let mut homes = asked.collect::<JoinSet<_>>().join_all().await;
        homes.iter_mut().for_each(|home| home.copies.sort_by(|a, b| a.node.cmp(&b.node)));
        homes.sort_by(|a, b| a.home.cmp(&b.home));
        HomesInfo { copies: self.copies_due(), homes }
    }

    fn unregistered(&self, id: NodeId) -> HomeInfo {
        let (state, advice) = if !self.is_up(id) {
            (
                HomeState::Unavailable,
                Some("Its only copy is on a node that does not answer. Start that node."),
            )
        } else if self.copies_due() == 1 {
            (HomeState::Ok, None)
        } else if self.members().len() < COPIES {
            (HomeState::Degraded, Some(TOO_FEW))
        } else if self.is_upgraded() {
            (HomeState::Copying, Some(UNEQUAL))
        } else {
            (HomeState::Degraded, Some("Copies are made once all nodes are upgraded."))
        };
        let (name, advice) = (self.name_of(id), advice.map(str::to_owned));
        HomeInfo { home: name.clone(), server: name, state, advice, copies: vec![self.copy_on(id)] }
    }

    async fn registered(&self, home: Home) -> HomeInfo {
        let mut copies =
            self.ask(home.server, home.id).await.map(|it| it.copies).unwrap_or_default();
        let in_sync = copies.iter().filter(|copy| copy.in_sync).count();
        let broken = copies.iter().find_map(|copy| Some((&copy.node, copy.problem.as_ref()?)));
        let is_filling = copies.iter().any(|copy| !copy.in_sync && copy.problem.is_none());
        let (state, advice) = match broken {
            _ if copies.is_empty() => {
                copies = home.in_sync.iter().map(|copy| self.copy_on(copy.node)).collect();
                let advice = if self.has_sessions(home.id) {
                    "No node serves it. If this persists, start a majority of the nodes, including one that has a copy."
                } else {
                    "It has no persistent sessions, and waits for its node."
                };
                (HomeState::Unavailable, Some(advice.to_owned()))
            }
            _ if is_filling || self.is_returning(&home).await => (HomeState::Copying, None),
            _ if in_sync >= self.copies_due() => (HomeState::Ok, None),
            Some((node, problem)) => (
                HomeState::Degraded,
                Some(format!(
                    "The copy on {node} is out of sync: {problem}. Repair or replace that node."
                )),
            ),
            None if self.members().len() < COPIES => {
                (HomeState::Degraded, Some(TOO_FEW.to_owned()))
            }
            None => (HomeState::Degraded, Some(UNEQUAL.to_owned())),
        };
        let former = if self.members().contains(&home.id) { "" } else { " (removed)" };
        HomeInfo {
            home: format!("{}{former}", home.name),
            server: self.name_of(home.server),
            state,
            advice,
            copies,
        }
    }

    /// Whether a home is about to move back to the node that it belongs to, from the node that is
    /// its primary now.
    async fn is_returning(&self, home: &Home) -> bool {
        home.server != home.id
            && home.is_on(home.id)
            && self.ask(home.id, home.id).await.is_ok_and(|it| it.is_willing)
    }

    /// Returns the primaries of all under-replicated homes.
    pub(crate) fn short_of_copies(&self) -> BTreeSet<NodeId> {
        let (due, registers) = (self.copies_due(), self.router.registers().clone());
        let is_short =
            |home: &&Home| home.in_sync.iter().filter(|it| self.is_up(it.node)).count() < due;
        let alone = self.members().into_iter().filter(|id| due > 1 && !registers.contains_key(id));
        registers.values().filter(is_short).map(|home| home.server).chain(alone).collect()
    }

    /// Counts the homes that still depend on this node: it is their primary, or too few in-sync
    /// copies are on other nodes.
    pub(crate) fn depending(&self) -> usize {
        let (me, registers) = (self.raft.id(), self.router.registers().clone());
        let elsewhere = (self.copies_asked() - 1).min(self.members().len().saturating_sub(1));
        let depends = |home: &&Home| {
            let others =
                home.in_sync.iter().filter(|it| it.node != me && self.is_up(it.node)).count();
            home.is_on(me)
                && self.has_sessions(home.id)
                && (others < elsewhere || home.server == me && others > 0)
        };
        registers.values().filter(depends).count()
    }
}

const TOO_FEW: &str = "Three copies need three nodes. Add nodes, or set `session.copies = 1`.";
const UNEQUAL: &str =
    "If this persists, give all nodes the same `session.copies` and `durability`.";
