//! Status reports about homes, for peers that consider a failover and for operators.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spanmq_api::{HomeCopy, HomeInfo, HomeState, HomesInfo, NodeLoad};
use spanmq_port::RequestError;
use spanmq_replica::{Answer, CopyStatus};
use spanmq_state::{Home, NodeId};
use tokio::task::JoinSet;

use super::Homes;
use super::wire::json;
use crate::query_kind::QueryKind;

const ANSWER_LIMIT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    standing: CopyStatus,
    /// Whether the node is willing to become the home's primary.
    pub(super) is_willing: bool,
    /// The state of all of the home's copies if the reporting node is its primary, otherwise empty.
    copies: Vec<HomeCopy>,
    reaches_primary: bool,
    /// The node to which the reporting primary is moving the home.
    moving_to: Option<NodeId>,
    /// Whether the node's disk is down to its reserve.
    pub(super) is_low: bool,
    /// Whether the home takes the clean sessions of the reporting node, which keeps it there.
    is_anchor: bool,
}

impl From<Report> for Answer {
    fn from(Report { standing, is_willing, reaches_primary, is_low, .. }: Report) -> Self {
        Self::Status { status: standing, is_willing: is_willing && !is_low, reaches_primary }
    }
}

pub(super) fn serve(homes: &Arc<Homes>) {
    let asked = homes.clone();
    homes.raft.peers().on_query(QueryKind::HomeReport, move |_, body| {
        let report = serde_json::from_slice(&body).ok().and_then(|home| asked.report(home));
        async move { Ok(json(&report)) }
    });
}

impl Homes {
    pub(super) async fn ask(&self, node: NodeId, home: NodeId) -> Result<Report, Answer> {
        if node == self.raft.id() {
            return self.report(home).ok_or(Answer::Gone);
        }
        let kind = QueryKind::HomeReport;
        match self.raft.peers().query(node, kind, json(&home), ANSWER_LIMIT).await {
            Ok(answer) => serde_json::from_slice(&answer).map_err(|_| Answer::Slow),
            Err(RequestError::Deadline) if self.is_up(node) => Err(Answer::Slow),
            Err(RequestError::UnknownKind { .. }) => Err(Answer::Starting),
            Err(_) => Err(Answer::Gone),
        }
    }

    fn report(&self, id: NodeId) -> Option<Report> {
        let (copy, home) = (self.copy(id)?, self.router.register(id)?);
        let is_served = self.router.served().contains_key(&id);
        let feeds = copy.feeds.lock().upgrade().filter(|_| is_served);
        let moving_to = copy.wishes.lock().moving_to;
        let copies = feeds.map(|feeds| {
            let nodes = self
                .view(id)
                .facts()
                .place(&home, moving_to, |_| true)
                .into_iter()
                .chain(feeds.nodes());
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
            reaches_primary: self.is_up(home.server),
            moving_to,
            is_low: self.is_low(),
            is_anchor: self.launcher.placer.anchor() == Some(id),
        })
    }

    pub(super) fn name_of(&self, node: NodeId) -> String {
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
            zone: self.zone_of(node).map(|zone| zone.to_string()),
            in_sync: true,
            progress: 1.0,
            problem,
        }
    }

    /// Returns the status of all homes, each as reported by its primary.
    pub(crate) async fn status(self: Arc<Self>) -> HomesInfo {
        let (stored, registers, members) = (self.balancing(), self.registers(), self.members());
        let asked = registers.iter().map(|home| self.clone().registered(home.clone()));
        let asked: JoinSet<_> = asked.collect();
        let mut layout = self.layout().await;
        // Describe the plan by the same registers as the homes.
        layout.homes = registers.iter().map(|it| (it.clone(), self.sessions_in(it.id))).collect();
        let mut homes = asked.join_all().await;
        let new = members.iter().filter(|id| registers.iter().all(|home| home.id != **id));
        homes.extend(new.map(|id| self.unregistered(*id)));
        homes.iter_mut().for_each(|home| home.copies.sort_by(|a, b| a.node.cmp(&b.node)));
        homes.sort_by_key(|it| (it.home.clone(), it.name.len(), it.name.clone()));
        let load = |node: &NodeId| {
            let served = || registers.iter().filter(|home| home.server == *node);
            let failures = self.failures(*node);
            NodeLoad {
                node: self.name_of(*node),
                homes: served().count(),
                sessions: served().map(|home| self.sessions_in(home.id)).sum(),
                mirrors: registers
                    .iter()
                    .filter(|it| it.server != *node && it.is_on(*node))
                    .count(),
                failures: failures.count,
                probation_s: failures.probation(self.config.balance_delay).map(|it| it.as_secs()),
            }
        };
        let mut nodes: Vec<_> = members.iter().map(load).collect();
        nodes.sort_by(|a, b| a.node.cmp(&b.node));
        let (balance, balancing) = (layout.is_automatic, self.balancing_info(stored, &layout));
        HomesInfo { copies: self.copies_due(), balance, balancing, homes, nodes }
    }

    /// Describes a member's first home that has no register yet: the member is starting, or has not
    /// run since 0.1.0 or 0.2.0.
    fn unregistered(&self, id: NodeId) -> HomeInfo {
        let (state, advice) = match self.is_up(id) {
            true => (HomeState::Copying, None),
            false => (HomeState::Unavailable, Some(ONLY_COPY.to_owned())),
        };
        let (name, copies, sessions) =
            (self.name_of(id), vec![self.copy_on(id)], self.sessions_in(id));
        let advice = advice.map(|it| self.upgrade_advice(&copies).unwrap_or(it));
        HomeInfo {
            home: name.clone(),
            name: name.clone(),
            server: name,
            state,
            advice,
            copies,
            sessions,
            moving_to: None,
        }
    }

    async fn registered(self: Arc<Self>, home: Home) -> HomeInfo {
        let report = self.ask(home.server, home.id).await;
        let (mut copies, moving_to, is_anchor) =
            report.map(|it| (it.copies, it.moving_to, it.is_anchor)).unwrap_or_default();
        let sessions = self.sessions_in(home.id);
        let in_sync = copies.iter().filter(|copy| copy.in_sync).count();
        let broken = copies.iter().find_map(|copy| Some((&copy.node, copy.problem.as_ref()?)));
        let is_filling = copies.iter().any(|copy| !copy.in_sync && copy.problem.is_none());
        let (state, advice) = match broken {
            _ if copies.is_empty() => {
                copies = home.in_sync.iter().map(|copy| self.copy_on(copy.node)).collect();
                let advice = match sessions {
                    0 if !self.has_content(home.id) => {
                        "It has no persistent sessions, and waits for its node."
                    }
                    _ if !home.has_mirrors() && !self.is_up(home.server) => ONLY_COPY,
                    _ => {
                        "No node serves it. If this persists, start a majority of the nodes, including one that has a copy."
                    }
                };
                (HomeState::Unavailable, Some(advice.to_owned()))
            }
            _ if is_filling
                || moving_to.is_some()
                || !is_anchor && self.is_returning(&home).await =>
            {
                (HomeState::Copying, None)
            }
            _ if in_sync >= self.copies_due() => (HomeState::Ok, None),
            Some((node, problem)) => (
                HomeState::Degraded,
                Some(format!(
                    "The copy on {node} is out of sync: {problem}. Repair or replace that node."
                )),
            ),
            None if self.has_enough_members() => (HomeState::Degraded, Some(UNEQUAL.to_owned())),
            None => (HomeState::Degraded, Some(TOO_FEW.to_owned())),
        };
        let advice = advice.map(|it| self.upgrade_advice(&copies).unwrap_or(it));
        let is_member = {
            let state = self.raft.state();
            let is_first = home.origin() == &*home.name;
            state
                .cluster()
                .members()
                .any(|it| if is_first { it.id == home.id } else { *it.name == *home.origin() })
        };
        HomeInfo {
            home: format!("{}{}", home.origin(), if is_member { "" } else { " (removed)" }),
            name: home.name.to_string(),
            server: self.name_of(home.server),
            state,
            advice,
            copies,
            sessions,
            moving_to: moving_to.map(|node| self.name_of(node)),
        }
    }

    /// The advice for a home that waits for members of an earlier release, if it does.
    fn upgrade_advice(&self, copies: &[HomeCopy]) -> Option<String> {
        let state = self.raft.state();
        let old = state.cluster().members().filter(|it| it.needs_upgrade()).map(|it| &*it.name);
        let names = Vec::from_iter(old.filter(|name| copies.iter().any(|it| it.node == *name)));
        (!names.is_empty()).then(|| {
            let names = names.join(" and ");
            format!("It waits for the upgrade of {names}. Keep the data there: removing a member discards its copies.")
        })
    }

    /// Whether a node's first home is about to move back to that node.
    async fn is_returning(&self, home: &Home) -> bool {
        home.server != home.id
            && self.is_up(home.id)
            && !self.failures(home.id).is_on_probation
            && self.ask(home.id, home.id).await.is_ok_and(|it| it.is_willing && !it.is_low)
    }

    /// Returns the primaries of all under-replicated homes.
    pub(crate) fn short_of_copies(&self) -> BTreeSet<NodeId> {
        let due = self.copies_due();
        let is_short = |home: &Home| {
            due > 1 && home.in_sync.iter().filter(|it| self.is_up(it.node)).count() < due
        };
        self.registers().into_iter().filter(is_short).map(|home| home.server).collect()
    }

    /// Counts the homes that still depend on this node: it is their primary although another node
    /// could be, or too few in-sync copies are on other nodes.
    pub(crate) fn depending(&self) -> usize {
        let (me, members, copies) = (self.raft.id(), self.members(), self.copies_kept());
        let elsewhere = (copies - 1).min(members.len().saturating_sub(1));
        let has_company = members.iter().any(|node| *node != me && self.is_up(*node));
        let depends = |home: &&Home| {
            let others =
                home.in_sync.iter().filter(|it| it.node != me && self.is_up(it.node)).count();
            let could_move = home.server == me && (others > 0 || copies == 1 && has_company);
            home.is_on(me) && self.has_content(home.id) && (others < elsewhere || could_move)
        };
        self.registers().iter().filter(depends).count()
    }
}

const ONLY_COPY: &str = "Its only copy is on a node that does not answer. Start that node.";
const TOO_FEW: &str = "Three copies need three nodes. Add nodes, or set `session.copies = 1`.";
const UNEQUAL: &str =
    "If this persists, give all nodes the same `session.copies` and `durability`.";
