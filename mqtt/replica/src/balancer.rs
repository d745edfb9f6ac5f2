//! Decides when homes are balanced, and paces the moves (decision 41).
//!
//! Only a change of membership or an operator starts balancing. It then makes one plan, carries it
//! out, and stops. The balancer runs on the leader and only asks: each primary carries out its own
//! move, and the home's register decides.

mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_state::{Incarnation, NodeId};

pub use self::plan::{Availability, Layout, Move, NodeStatus};

/// A move that has not completed after this long is dropped from the plan. Planning waits as long
/// for failovers and drains to complete.
const MOVE_TIMEOUT: Duration = Duration::from_secs(600);

/// The replicated state of balancing. With it, a new leader neither starts a plan nor loses one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancing {
    /// The members as last seen, each with its incarnation if it was available.
    members: BTreeMap<NodeId, Option<Incarnation>>,
    /// Whether the membership has changed, and the plan for that is not made yet.
    pub is_due: bool,
    /// The moves of the plan that have not completed.
    pub moves: Vec<Move>,
}

impl Balancing {
    /// Makes the plan for the cluster as it is now.
    #[must_use]
    pub fn planned(layout: &Layout) -> Self {
        Self { members: members_of(layout), is_due: false, moves: layout.plan() }
    }

    /// Forgets a member whose homes have failed over, so that the leader sees a change of membership
    /// even if the member never stopped answering. `None` if the loss is known.
    #[must_use]
    pub fn after_loss(mut self, node: NodeId) -> Option<Self> {
        self.members.remove(&node).flatten().map(|_| self)
    }

    /// Whether a member was available when the balancer last looked.
    #[must_use]
    pub fn was_available(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(Option::is_some)
    }
}

fn members_of(layout: &Layout) -> BTreeMap<NodeId, Option<Incarnation>> {
    layout.nodes.iter().map(|it| (it.node, it.is_available().then_some(it.incarnation))).collect()
}

/// What the leader must do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BalanceStep {
    /// Replicate this state. If that fails, a later tick returns it again.
    Store(Balancing),
    /// Ask the primaries for these moves. Each node takes part in at most one.
    Request(Vec<Move>),
}

/// The timers of the balancer during one term of a leader.
#[derive(Debug)]
pub struct Balancer {
    delay: Duration,
    /// The time of the last change of membership, or the start of the term.
    changed_at: Instant,
    /// The moves under way, and when each was first requested.
    started: BTreeMap<Move, Instant>,
}

impl Balancer {
    /// Creates a balancer that plans `delay` after the last change of membership. While a member is
    /// unavailable it waits 2.5 times as long, because that member may only be restarting.
    #[must_use]
    pub fn new(now: Instant, delay: Duration) -> Self {
        Self { delay, changed_at: now, started: BTreeMap::new() }
    }

    pub fn tick(&mut self, now: Instant, stored: &Balancing, layout: &Layout) -> BalanceStep {
        self.started.retain(|it, _| stored.moves.contains(it));
        let members = members_of(layout);
        if members != stored.members {
            self.changed_at = now;
            // A cluster that has nothing to move now makes no plan, or it would move the clients
            // that connect during the delay.
            let is_due = layout.is_automatic && layout.movable().next().is_some();
            return BalanceStep::Store(Balancing { members, is_due, moves: Vec::new() });
        }
        let is_whole = layout.nodes.iter().all(NodeStatus::is_available);
        let delay = if is_whole { self.delay } else { self.delay * 5 / 2 };
        let delay = if layout.is_changing() { delay + MOVE_TIMEOUT } else { delay };
        if stored.is_due && now - self.changed_at >= delay {
            return BalanceStep::Store(Balancing::planned(layout));
        }
        let is_late = |it: &Move| self.started.get(it).is_some_and(|at| now - *at >= MOVE_TIMEOUT);
        let mut moves = stored.moves.clone();
        moves.retain(|it| layout.is_pending(it) && !is_late(it));
        if moves != stored.moves {
            return BalanceStep::Store(Balancing { moves, ..stored.clone() });
        }
        BalanceStep::Request(self.start(now, moves))
    }

    /// Starts each move whose two nodes are free, and returns all that are under way.
    fn start(&mut self, now: Instant, moves: Vec<Move>) -> Vec<Move> {
        let mut busy: BTreeSet<_> = self.started.keys().flat_map(|it| [it.from, it.to]).collect();
        for next in moves {
            if !busy.contains(&next.from) && !busy.contains(&next.to) {
                busy.extend([next.from, next.to]);
                self.started.insert(next, now);
            }
        }
        self.started.keys().copied().collect()
    }
}
