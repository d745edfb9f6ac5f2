//! Decides for the primary of a home which nodes it feeds, when the home moves, and when it ends.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use spanmq_state::{Home, NodeId};

use crate::failover::move_to;
use crate::placement::Facts;
use crate::primary::Primary;

/// A copy that has been failing for this long is replaced, if another node is available. A normal
/// restart takes less time.
const REPLACE_AFTER: Duration = Duration::from_secs(30);
/// A primary that cannot write its journal or update the home's register for this long lets a
/// mirror take over.
const STUCK_AFTER: Duration = Duration::from_secs(3);
/// How long the primary of a node that has stepped aside waits for a mirror to take over, before it
/// feeds its mirrors again.
const RELEASE_FOR: Duration = Duration::from_secs(10);
/// How long the balancer's request for a move counts. The balancer repeats it every second.
const REQUEST_FOR: Duration = Duration::from_secs(5);
/// A home ends after being empty for this long, unless it is a member's first home.
const EMPTY_FOR: Duration = Duration::from_secs(5);

/// Whether the primary's node is giving up its homes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Departure {
    #[default]
    Staying,
    /// The node stops in a few seconds, which is too soon to make a new copy.
    Stopping,
    Drained,
}

/// The condition of a home on its primary.
#[derive(Debug, Clone, Default)]
pub struct Condition {
    pub departure: Departure,
    /// Whether the home takes its node's clean sessions, which a move would disconnect.
    pub is_anchor: bool,
    /// Whether the home has something besides persistent sessions: other clients, or messages for links.
    pub is_in_use: bool,
    pub cannot_write: bool,
    /// The nodes to which replication is failing.
    pub failing: Vec<NodeId>,
}

/// A change of the home's register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Put(Home),
    Remove,
}

/// What the primary must do until its next tick.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The nodes that should have a replication stream.
    pub feed: Vec<NodeId>,
    /// The change to propose, unless a proposal is pending.
    pub change: Option<Change>,
    /// False if the primary is stuck or slow, and has closed its streams so that a mirror takes over.
    pub is_active: bool,
    /// How many copies the home lacks.
    pub missing: usize,
    /// The nodes to ask, in this order, whether they would serve the home. Pass the first that would
    /// to [`Steward::chose`]. The home moves once that node is in sync.
    pub successors: Vec<NodeId>,
}

/// Keeps a home's copies in place during one epoch of its primary.
#[derive(Debug, Default)]
pub struct Steward {
    /// For each node whose copy is failing, the time at which it began to fail.
    failing: BTreeMap<NodeId, Instant>,
    stuck_since: Option<Instant>,
    released_at: Option<Instant>,
    empty_since: Option<Instant>,
    requested: Option<(NodeId, Instant)>,
    moving_to: Option<NodeId>,
}

impl Steward {
    /// Notes that the balancer wants the home on another node.
    pub fn request_move(&mut self, now: Instant, to: NodeId) {
        self.requested = Some((to, now));
    }

    /// Notes which of [`Plan::successors`] is willing to serve the home, if any.
    pub fn chose(&mut self, successor: Option<NodeId>) {
        self.moving_to = successor;
    }

    /// The node that the home is moving to.
    #[must_use]
    pub fn moving_to(&self) -> Option<NodeId> {
        self.moving_to
    }

    pub fn tick(
        &mut self,
        now: Instant,
        home: &Home,
        primary: &mut Primary,
        condition: &Condition,
        facts: &Facts<'_>,
    ) -> Plan {
        primary.registered(home);
        let successors = self.successors(now, home, primary, condition, facts);
        self.moving_to.take_if(|node| !successors.contains(node));
        let copies = facts.copies.min(facts.members.len());
        let (aside, others): (Vec<_>, Vec<_>) =
            facts.members.iter().map(|it| it.node).partition(|node| facts.is_aside(*node));
        let healthy = 1 + others.iter().filter(|node| primary.is_in_sync(**node)).count();
        primary.avoid(aside);
        let since = |node: &NodeId| (*node, self.failing.get(node).copied().unwrap_or(now));
        self.failing = condition.failing.iter().map(since).collect();
        // A node that has only just failed may be restarting, and keeps its place unless the primary
        // has no other mirror.
        let is_usable = |node| {
            self.failing.get(&node).is_none_or(|since| healthy > 1 && now - *since < REPLACE_AFTER)
        };
        let wanted = facts.place(home, self.moving_to, is_usable);
        // Also feed the failing nodes, so that they become mirrors again when they recover.
        let mut feed = [wanted.clone(), facts.place(home, self.moving_to, |_| true)].concat();
        feed.extend(home.in_sync.iter().map(|copy| copy.node));
        feed.retain(|node| *node != home.server);
        for node in &feed {
            if primary.acked_by(*node).is_none() && !facts.is_up(*node) {
                primary.lost(*node);
            }
        }
        let next = primary.plan(now, &wanted, copies);
        let is_stuck = next.is_some() && !facts.has_lease || condition.cannot_write;
        let could_move = home.has_mirrors() && facts.has_sessions;
        let is_active = !lasts(&mut self.stuck_since, now, is_stuck && could_move, STUCK_AFTER)
            && !self.releases(
                now,
                healthy > 1 && copies > 1 && (facts.has_sessions || condition.is_in_use),
                facts,
            );
        let is_needed = facts.is_member(home.id)
            || facts.has_sessions
            || condition.is_anchor
            || condition.is_in_use;
        let has_ended = lasts(&mut self.empty_since, now, !is_needed, EMPTY_FOR);
        Plan {
            feed: if is_active { feed } else { Vec::new() },
            change: if has_ended { Some(Change::Remove) } else { next.map(Change::Put) },
            is_active,
            missing: copies.saturating_sub(healthy),
            successors,
        }
    }

    /// Whether to leave the home to a mirror, because this node has stepped aside. A planned move would
    /// have to wait for what is slow.
    fn releases(&mut self, now: Instant, has_successor: bool, facts: &Facts<'_>) -> bool {
        let is_aside = facts.is_aside(facts.me);
        self.released_at.take_if(|at| !is_aside || now - *at >= RELEASE_FOR);
        if is_aside && has_successor {
            self.released_at.get_or_insert(now);
        }
        self.released_at.is_some()
    }

    fn successors(
        &self,
        now: Instant,
        home: &Home,
        primary: &Primary,
        condition: &Condition,
        facts: &Facts<'_>,
    ) -> Vec<NodeId> {
        let departure = condition.departure;
        let leaves = departure != Departure::Staying && (home.id != facts.me || facts.has_sessions);
        let requested = self.requested.filter(|(_, at)| now - *at < REQUEST_FOR).map(|it| it.0);
        let is_successor = |node: &NodeId| match leaves {
            true => {
                primary.is_in_sync(*node) || departure == Departure::Drained && facts.copies == 1
            }
            false if condition.is_anchor || facts.is_on_probation(*node) => false,
            false => *node == home.id || Some(*node) == requested,
        };
        let others = facts.members.iter().filter(|it| it.is_up && it.node != facts.me);
        let mut successors: Vec<_> = others.map(|it| it.node).filter(is_successor).collect();
        successors.sort_by_key(|node| (facts.is_on_probation(*node), facts.rank(home.id, *node)));
        successors
    }

    /// The register that completes a move, to be proposed after the primary has stopped serving.
    /// `None` if the successor is no longer in sync; the mirrors then notice that there is no
    /// primary, and one takes over.
    #[must_use]
    pub fn moved(home: &Home, to: NodeId, facts: &Facts<'_>) -> Option<Home> {
        let mut next = home.is_on(to).then(|| move_to(home, to))?;
        if facts.copies == 1 {
            next.in_sync.retain(|copy| copy.node == to);
        }
        Some(next)
    }
}

/// Tracks since when a condition holds, and returns whether it has held for `limit`.
fn lasts(since: &mut Option<Instant>, now: Instant, holds: bool, limit: Duration) -> bool {
    *since = holds.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now - since >= limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::tests::{facts, home, members};

    /// Ticks a new steward of `home` at each of `seconds`, and returns the last plan.
    fn plan(home: &Home, condition: &Condition, facts: &Facts<'_>, seconds: &[u64]) -> Plan {
        let (start, mut steward) = (Instant::now(), Steward::default());
        let mut primary = Primary::new(start, home.clone(), 0);
        home.in_sync[1..].iter().for_each(|copy| primary.connected(start, *copy, 0));
        steward.request_move(start, 3);
        let mut tick = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let plan = steward.tick(now, home, &mut primary, condition, facts);
            steward.chose(plan.successors.first().copied());
            plan
        };
        seconds.iter().map(&mut tick).reduce(|_, later| later).unwrap()
    }

    #[test]
    fn home_with_one_copy_gets_a_mirror_only_while_it_is_asked_to_move() {
        let (all, home, idle) = (members("---"), home(100, &[1]), Condition::default());
        let facts = facts(1, &all, 1);
        assert!(plan(&home, &idle, &facts, &[0, 1]).feed.contains(&3));
        assert!(plan(&home, &idle, &facts, &[0, 1, 6]).feed.is_empty());
    }

    #[test]
    fn home_with_clean_sessions_moves_only_when_its_node_leaves() {
        let (all, home) = (members("---"), home(100, &[1, 2, 3]));
        let successors = |departure| {
            let condition = Condition { is_anchor: true, departure, ..Condition::default() };
            plan(&home, &condition, &facts(1, &all, 3), &[0]).successors.len()
        };
        assert_eq!([Departure::Staying, Departure::Drained].map(successors), [0, 2]);
    }

    #[test]
    fn node_on_probation_gets_its_first_home_only_as_a_last_resort() {
        let (mut all, home) = (members("---"), home(3, &[1, 2, 3]));
        all[2].is_on_probation = true;
        let successors = |departure| {
            let condition = Condition { departure, ..Condition::default() };
            plan(&home, &condition, &facts(1, &all, 3), &[0]).successors
        };
        assert_eq!([Departure::Staying, Departure::Drained].map(successors), [vec![], vec![2, 3]]);
    }

    #[test]
    fn primary_that_cannot_write_gives_up_only_if_a_mirror_can_take_over() {
        let (all, full) =
            (members("---"), Condition { cannot_write: true, ..Condition::default() });
        let is_active = |nodes| plan(&home(1, nodes), &full, &facts(1, &all, 3), &[0, 3]).is_active;
        assert_eq!([is_active(&[1, 2, 3]), is_active(&[1])], [false, true]);
    }

    #[test]
    fn primary_that_has_stepped_aside_gives_up_only_for_a_healthy_mirror() {
        let is_active = |aside: &[usize], nodes| {
            let mut all = members("---");
            aside.iter().for_each(|index| all[*index].is_aside = true);
            plan(&home(1, nodes), &Condition::default(), &facts(1, &all, 3), &[0]).is_active
        };
        assert!(!is_active(&[0], &[1, 2, 3]));
        assert!(is_active(&[0], &[1]) && is_active(&[0, 1], &[1, 2]));
        assert!(is_active(&[1], &[1, 2, 3]));
    }

    #[test]
    fn primary_without_copies_that_has_stepped_aside_serves_until_its_home_has_moved() {
        let mut all = members("---");
        all[0].is_aside = true;
        assert!(plan(&home(1, &[1, 2]), &Condition::default(), &facts(1, &all, 1), &[0]).is_active);
    }

    #[test]
    fn empty_home_ends_unless_it_is_the_first_home_of_a_member() {
        let (all, idle) = (members("-"), Condition::default());
        let facts = Facts { has_sessions: false, ..facts(1, &all, 1) };
        let change = |id| plan(&home(id, &[1]), &idle, &facts, &[0, 5]).change;
        assert_eq!([change(1), change(100)], [None, Some(Change::Remove)]);
    }
}
