//! Chooses which homes move so that all nodes serve about the same number of persistent sessions.
//! It runs on the leader and only asks: each primary carries out its own move, and the home's
//! register decides.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use spanmq_state::{Home, NodeId};

/// Two nodes count as even if they differ by less than the mean load divided by this.
const TOLERANCE: u64 = 5;
/// A move that has not completed after this long is given up. A home that was asked to move is not
/// asked again for as long, unless a node joins, leaves or fails.
const PATIENCE: Duration = Duration::from_secs(600);

/// A member of the cluster, as it reports itself to the balancer.
#[derive(Debug, Clone, Copy)]
pub struct NodeStatus {
    pub node: NodeId,
    /// Whether the node answers and would serve more homes.
    pub is_available: bool,
    /// The home with the node's clean sessions, which must not move.
    pub anchor: Option<NodeId>,
}

/// A home, and its number of persistent sessions.
pub type HomeLoad<'a> = (&'a Home, u64);

#[derive(Debug, Clone, Copy)]
struct Move {
    from: NodeId,
    to: NodeId,
}

/// The balancer of one term of a leader.
#[derive(Debug)]
pub struct Balancer {
    delay: Duration,
    /// Which members are available, and since when that has not changed.
    stable: Option<(Vec<(NodeId, bool)>, Instant)>,
    moves: BTreeMap<NodeId, Move>,
    /// When each home was asked to move.
    asked: BTreeMap<NodeId, Instant>,
}

impl Balancer {
    /// Creates a balancer that starts `delay` after the last change among the members. While a member
    /// is unavailable it waits 2.5 times as long, because that member may only be restarting.
    #[must_use]
    pub fn new(delay: Duration) -> Self {
        Self { delay, stable: None, moves: BTreeMap::new(), asked: BTreeMap::new() }
    }

    /// Returns the moves that should be under way, as (home, next primary). Each node takes part in
    /// at most one at a time.
    pub fn tick(
        &mut self,
        now: Instant,
        nodes: &[NodeStatus],
        homes: &[HomeLoad<'_>],
    ) -> Vec<(NodeId, NodeId)> {
        if !self.is_settled(now, nodes) {
            return Vec::new();
        }
        self.asked.retain(|_, at| now - *at < PATIENCE);
        let is_movable =
            |home: &Home| nodes.iter().all(|it| it.node != home.id && it.anchor != Some(home.id));
        self.moves.retain(|id, it| {
            let home = homes.iter().find(|(home, _)| home.id == *id);
            self.asked.contains_key(id)
                && home.is_some_and(|(home, _)| home.server == it.from && is_movable(home))
        });
        let movable: Vec<_> = homes.iter().filter(|(home, _)| is_movable(home)).copied().collect();
        while let Some((home, next)) = self.next_move(&self.loads(nodes, homes), &movable) {
            self.moves.insert(home, next);
            self.asked.insert(home, now);
        }
        self.moves.iter().map(|(home, it)| (*home, it.to)).collect()
    }

    fn is_settled(&mut self, now: Instant, nodes: &[NodeStatus]) -> bool {
        let seen: Vec<_> = nodes.iter().map(|it| (it.node, it.is_available)).collect();
        let is_whole = nodes.iter().all(|it| it.is_available);
        match &self.stable {
            Some((before, since)) if *before == seen => {
                now - *since >= if is_whole { self.delay } else { self.delay * 5 / 2 }
            }
            _ => {
                *self = Self { stable: Some((seen, now)), ..Self::new(self.delay) };
                false
            }
        }
    }

    /// The sessions of each available node, once the moves under way have completed and each first
    /// home has returned to its node.
    fn loads(&self, nodes: &[NodeStatus], homes: &[HomeLoad<'_>]) -> BTreeMap<NodeId, u64> {
        let mut loads: BTreeMap<_, _> =
            nodes.iter().filter(|it| it.is_available).map(|it| (it.node, 0)).collect();
        for (home, sessions) in homes {
            let staying = if loads.contains_key(&home.id) { home.id } else { home.server };
            let node = self.moves.get(&home.id).map_or(staying, |it| it.to);
            loads.entry(node).and_modify(|load| *load += sessions);
        }
        loads
    }

    /// Chooses a move from a busy node to an idle one that leaves both below the busy node's load.
    fn next_move(
        &self,
        loads: &BTreeMap<NodeId, u64>,
        homes: &[HomeLoad<'_>],
    ) -> Option<(NodeId, Move)> {
        let mean = loads.values().sum::<u64>().checked_div(loads.len() as u64)?;
        let busy: BTreeSet<_> = self.moves.values().flat_map(|it| [it.from, it.to]).collect();
        let options = homes.iter().filter(|(home, _)| !self.asked.contains_key(&home.id));
        let options =
            options.flat_map(|(home, size)| loads.iter().map(move |to| (home, *size, to)));
        let ranked = options.filter_map(|(home, size, (to, to_load))| {
            let from_load = *loads.get(&home.server)?;
            let gap = from_load.checked_sub(*to_load).filter(|gap| *gap > mean / TOLERANCE)?;
            // Require a gain that is worth the reconnects of the home's clients.
            let gain = size.min(gap.checked_sub(size)?);
            let order = (from_load, Reverse(*to_load), gain * 4 >= size * 3, home.is_on(*to), gain);
            let is_worth_it = gain > size / 4 && from_load > mean && *to_load < mean.max(1);
            is_worth_it.then_some((order, home.id, Move { from: home.server, to: *to }))
        });
        // Consider only the moves from the busiest and to the idlest nodes, even if those are
        // occupied. Any other move could turn out to need a second one.
        let ranked: Vec<_> = ranked.collect();
        let best = ranked
            .iter()
            .map(|((from, to, ..), ..)| (*from, to.0))
            .max_by_key(|it| (it.0, Reverse(it.1)))?;
        let slack = mean / TOLERANCE / 2;
        let free = ranked.into_iter().filter(|((from, to, ..), _, it)| {
            from + slack >= best.0
                && to.0 <= best.1 + slack
                && !busy.contains(&it.from)
                && !busy.contains(&it.to)
        });
        free.max_by_key(|(order, home, _)| (*order, *home)).map(|(_, home, it)| (home, it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::tests::home;

    const DELAY: Duration = Duration::from_secs(10);

    fn nodes(available: &[bool]) -> Vec<NodeStatus> {
        let status = |(node, is_available): (NodeId, &bool)| NodeStatus {
            node,
            is_available: *is_available,
            anchor: Some(node),
        };
        (1..).zip(available).map(status).collect()
    }

    /// The seconds after which the balancer first asks for moves, and those moves. Node 1 serves its
    /// first home and three others, with 100 sessions each.
    fn first_moves(nodes: &[NodeStatus]) -> Option<(u64, Vec<(NodeId, NodeId)>)> {
        let homes = [home(1, &[1]), home(101, &[1]), home(102, &[1, 2]), home(103, &[1])];
        let loads: Vec<_> = homes.iter().map(|home| (home, 100)).collect();
        let (start, mut balancer) = (Instant::now(), Balancer::new(DELAY));
        let at =
            |second| (second, balancer.tick(start + Duration::from_secs(second), nodes, &loads));
        (0..100).map(at).find(|(_, moves)| !moves.is_empty())
    }

    #[test]
    fn one_home_at_a_time_moves_after_the_delay_and_preferably_to_its_mirror() {
        assert_eq!(first_moves(&nodes(&[true, true])), Some((10, vec![(102, 2)])));
    }

    #[test]
    fn balancer_waits_longer_while_a_member_is_unavailable_and_gives_it_nothing() {
        assert_eq!(first_moves(&nodes(&[true, true, false])), Some((25, vec![(102, 2)])));
        assert_eq!(first_moves(&nodes(&[true, false])), None);
    }

    #[test]
    fn home_with_clean_sessions_is_never_moved() {
        let mut nodes = nodes(&[true, true]);
        nodes[0].anchor = Some(102);
        assert_eq!(first_moves(&nodes), Some((10, vec![(103, 2)])));
    }
}
