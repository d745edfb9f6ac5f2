//! Chooses the homes to move, so that all nodes serve about the same number of persistent sessions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use spanmq_state::{Home, Incarnation, NodeId};

/// Two nodes count as even if they differ by less than the mean load divided by this.
const TOLERANCE: u64 = 5;

/// Whether a member may get more homes, and if not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    Ready,
    OnProbation,
    /// It gives up its homes, because it drains, stops or has a full disk.
    Leaving,
    Down,
}

/// A member of the cluster, as the balancer sees it.
#[derive(Debug, Clone, Copy)]
pub struct NodeStatus {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub availability: Availability,
    /// The home with the node's clean sessions, which must not move.
    pub anchor: Option<NodeId>,
}

impl NodeStatus {
    #[must_use]
    pub fn is_available(&self) -> bool {
        self.availability == Availability::Ready
    }
}

/// One move of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Move {
    pub home: NodeId,
    /// The home's epoch when the plan was made. Any change of its primary ends the move.
    pub epoch: u64,
    pub from: NodeId,
    pub to: NodeId,
}

/// The members of a cluster and the homes that they serve.
#[derive(Debug, Clone)]
pub struct Layout {
    pub nodes: Vec<NodeStatus>,
    /// Each home, with its number of persistent sessions.
    pub homes: Vec<(Home, u64)>,
    /// Whether a change of membership starts balancing.
    pub is_automatic: bool,
}

impl Layout {
    /// The moves that would even out the load. No home appears twice, and a second plan after these
    /// moves would be empty.
    #[must_use]
    pub fn plan(&self) -> Vec<Move> {
        let (mut loads, mut moves) = (self.loads(), Vec::<Move>::new());
        let mut homes: Vec<_> = self.movable().cloned().collect();
        // Each step lowers the sum of the squared loads, so the loop ends.
        while let Some((at, to)) = best_move(&loads, &homes) {
            let (home, size) = &mut homes[at];
            let from = std::mem::replace(&mut home.server, to);
            loads.entry(from).and_modify(|load| *load -= *size);
            loads.entry(to).and_modify(|load| *load += *size);
            match moves.iter_mut().find(|it| it.home == home.id) {
                Some(earlier) => earlier.to = to,
                None => moves.push(Move { home: home.id, epoch: home.epoch, from, to }),
            }
        }
        moves.retain(|it| it.from != it.to);
        moves
    }

    /// Whether a move has not happened yet, and is still possible.
    #[must_use]
    pub fn is_pending(&self, planned: &Move) -> bool {
        self.movable().any(|(home, _)| home.id == planned.home && home.epoch == planned.epoch)
    }

    /// Whether a failover, an adoption or a drain is about to take sessions to a node that is not known
    /// yet. Messages for them wait on the nodes of their publishers, and a move would overtake those.
    pub(super) fn is_changing(&self) -> bool {
        let serves = |it: &NodeStatus| {
            matches!(it.availability, Availability::Ready | Availability::OnProbation)
        };
        let is_served =
            |home: &Home| self.nodes.iter().any(|it| it.node == home.server && serves(it));
        self.homes.iter().any(|(home, size)| *size > 0 && !is_served(home))
    }

    /// The homes with persistent sessions, except for first homes and those with clean sessions.
    pub(super) fn movable(&self) -> impl Iterator<Item = &(Home, u64)> {
        let is_fixed = |id| self.nodes.iter().any(|it| it.node == id || it.anchor == Some(id));
        self.homes.iter().filter(move |(home, size)| *size > 0 && !is_fixed(home.id))
    }

    /// The sessions of each available node, once each first home has returned to its node.
    fn loads(&self) -> BTreeMap<NodeId, u64> {
        let mut loads: BTreeMap<_, _> =
            self.nodes.iter().filter(|it| it.is_available()).map(|it| (it.node, 0)).collect();
        for (home, sessions) in &self.homes {
            let node = if loads.contains_key(&home.id) { home.id } else { home.server };
            loads.entry(node).and_modify(|load| *load += sessions);
        }
        loads
    }
}

/// Chooses a move from a busy node to an idle one that leaves both below the busy node's load.
/// Returns the index of the home and its next primary.
fn best_move(loads: &BTreeMap<NodeId, u64>, homes: &[(Home, u64)]) -> Option<(usize, NodeId)> {
    let mean = loads.values().sum::<u64>().checked_div(loads.len() as u64)?;
    let options = (0..homes.len()).flat_map(|at| loads.iter().map(move |to| (at, to)));
    let ranked = options.filter_map(|(at, (&to, &to_load))| {
        let (home, size) = (&homes[at].0, homes[at].1);
        let from_load = *loads.get(&home.server)?;
        let gap = from_load.checked_sub(to_load).filter(|gap| *gap > mean / TOLERANCE)?;
        // Require a gain that is worth the reconnects of the home's clients.
        let gain = size.min(gap.checked_sub(size)?);
        let is_worth_it = gain > size / 4 && from_load > mean && to_load < mean.max(1);
        let order = (from_load, Reverse(to_load), gain * 4 >= size * 3, home.is_on(to), gain);
        is_worth_it.then_some((order, home.id, at, to))
    });
    ranked.max().map(|(.., at, to)| (at, to))
}
