//! Decides which node owns each MQTT link, and so holds its connection. Runs on the Raft leader,
//! which records the owners in the replicated state.
//!
//! A move reconnects the link. So a link stays where it is, unless its owner fails or leaves, or
//! the nodes' link counts differ by more than one in a stable cluster, or only other nodes reach
//! its remote ([`paths`]). The decisions need not be unique: the new owner waits until the old one has
//! let go, whoever recorded the move.

pub mod paths;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How long an unreachable node keeps its links. Shorter than a lease, whose end the next owner has
/// to await anyway.
const UNREACHABLE_MAX: Duration = Duration::from_millis(1_500);
/// How long the ready nodes and the list of links must be unchanged before balancing begins.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Minimum interval between two moves for balance.
const MOVE_PAUSE: Duration = Duration::from_secs(1);

/// A member's fitness to own links, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Ready,
    /// Draining, stopping, slow or on probation. It owns links only while no node is ready.
    Leaving,
    /// Not connected to the leader, and so unable to renew its lease.
    Unreachable,
    WithoutLease,
}

/// The recorded owner of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    pub node: u64,
    /// The Raft index of the record.
    pub revision: u64,
}

/// The facts that a decision is based on.
#[derive(Debug, Clone, Default)]
pub struct View {
    pub members: BTreeMap<u64, Health>,
    /// The names of the enabled MQTT links.
    pub links: BTreeSet<String>,
    /// The owners by link name, including those of links that no longer run.
    pub owners: BTreeMap<String, Owner>,
    /// By link name, the nodes that are known not to reach its remote.
    pub avoided: BTreeMap<String, BTreeSet<u64>>,
}

/// A link and the node to record as its owner. `None` deletes the record.
pub type Assignment = (String, Option<u64>);

/// The placement state of one leader.
#[derive(Debug)]
pub struct Placement {
    balance: bool,
    unreachable_since: BTreeMap<u64, Instant>,
    /// The ready nodes and the links at the last decision.
    seen: (BTreeSet<u64>, BTreeSet<String>),
    next_move_at: Instant,
}

impl Placement {
    /// Without `balance`, a link moves only when its owner fails, leaves or cannot connect.
    pub fn new(balance: bool, now: Instant) -> Self {
        let (unreachable_since, seen) = Default::default();
        Self { balance, unreachable_since, seen, next_move_at: now + STABLE_AFTER }
    }

    /// Returns the changes to record. Call it about twice a second.
    pub fn decide(&mut self, now: Instant, view: &View) -> Vec<Assignment> {
        self.observe(now, view);
        let urgent = self.place_orphans(now, view);
        if !urgent.is_empty() || now < self.next_move_at {
            return urgent;
        }
        self.next_move_at = now + MOVE_PAUSE;
        // Obsolete records stay until now, because the owner of a deleted link still has to end the
        // link's session at the remote.
        let obsolete = view.owners.keys().filter(|link| !view.links.contains(*link));
        let balancing = self.balance.then(|| view.balancing_move()).flatten();
        obsolete.map(|link| (link.clone(), None)).chain(balancing).collect()
    }

    fn observe(&mut self, now: Instant, view: &View) {
        let since = |node| (node, self.unreachable_since.get(&node).copied().unwrap_or(now));
        self.unreachable_since = view.nodes(Health::Unreachable).map(since).collect();
        let ready = view.nodes(Health::Ready).collect();
        if self.seen.0 != ready || self.seen.1 != view.links {
            self.seen = (ready, view.links.clone());
            self.next_move_at = now + STABLE_AFTER;
        }
    }

    /// Gives each link that lacks a usable owner to the node with the fewest links. Avoided nodes come
    /// last.
    fn place_orphans(&self, now: Instant, view: &View) -> Vec<Assignment> {
        let mut counts = view.counts(Health::Ready);
        if counts.is_empty() {
            counts = view.counts(Health::Leaving);
        }
        let may_return =
            |node| self.unreachable_since.get(node).is_some_and(|at| now < *at + UNREACHABLE_MAX);
        let mut changes = Vec::new();
        for link in &view.links {
            let owner = view.owners.get(link);
            let fails = |node| view.avoided.get(link).is_some_and(|it| it.contains(&node));
            if !owner.is_some_and(|it| counts.contains_key(&it.node) || may_return(&it.node))
                && let Some((node, count)) = counts
                    .iter_mut()
                    .min_by_key(|(node, count)| (fails(**node), view.avoids(**node), **count))
            {
                *count += 1;
                changes.push((link.clone(), Some(*node)));
            }
        }
        changes
    }
}

impl View {
    fn nodes(&self, health: Health) -> impl Iterator<Item = u64> {
        self.members.iter().filter(move |(_, it)| **it == health).map(|(node, _)| *node)
    }

    fn owned(&self) -> impl Iterator<Item = (&String, &Owner)> {
        self.owners.iter().filter(|(link, _)| self.links.contains(*link))
    }

    /// Whether a node fails to reach some remote. Other links often have the same remote or firewall.
    fn avoids(&self, node: u64) -> bool {
        self.avoided.values().any(|nodes| nodes.contains(&node))
    }

    /// The number of links of each node that has this health.
    fn counts(&self, health: Health) -> BTreeMap<u64, usize> {
        let count = |node| (node, self.owned().filter(|(_, it)| it.node == node).count());
        self.nodes(health).map(count).collect()
    }

    /// Moves one link from a busiest node to the least busy one. It takes the link that moved last,
    /// so that a restarted node gets its own links back and the others stay connected. A link that some
    /// node does not reach stays where it works.
    fn balancing_move(&self) -> Option<Assignment> {
        let counts = self.counts(Health::Ready);
        let targets = counts.iter().filter(|(node, _)| !self.avoids(**node));
        let (target, fewest) = targets.min_by_key(|(_, count)| **count)?;
        let movable = self.owned().filter(|(link, it)| {
            counts.get(&it.node) > Some(&(fewest + 1)) && !self.avoided.contains_key(*link)
        });
        let (link, _) = movable.max_by_key(|(_, it)| (counts.get(&it.node), it.revision))?;
        Some((link.clone(), Some(*target)))
    }
}
