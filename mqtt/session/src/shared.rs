//! Shared subscriptions: which node, worker and member gets a message.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spanmq_topic::SharedFilter;

use crate::{JournalOp, Message, QoS};

/// The number of a node or worker, and how many members of one shared group it has.
pub type Share = (u64, u32);

/// How the member of a shared group is picked for a message (MQTT 5.0 §4.8.2 leaves it open).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SharedStrategy {
    /// Members take turns, message by message. The default.
    #[default]
    RoundRobin,
    /// A uniformly random member.
    Random,
    /// A random member on the publisher's node, or on any node if that has none.
    Local,
    /// The same member gets every message until it leaves the group.
    Sticky,
    /// A member chosen by the hash of the publisher's client ID; stable while membership is
    /// unchanged.
    HashClientid,
    /// A member chosen by the hash of the topic; stable while membership is unchanged.
    HashTopic,
}

/// The view of a shared group's member that `SharedPicker` needs.
pub trait SharedMember {
    /// Identifies the member while it is in the group, for example a hash of its client ID.
    fn key(&self) -> u64;

    /// Whether the member's session is on this node.
    fn is_local(&self) -> bool;

    /// Whether the member's client is connected. Offline members are picked only if all are
    /// offline.
    fn is_online(&self) -> bool;
}

/// Picks a member of one shared group for each message. Each publishing node has its own picker.
///
/// If a member leaves without taking the message, pick again with that member in `tried`.
#[derive(Debug, Clone)]
pub struct SharedPicker {
    strategy: SharedStrategy,
    local_first: bool,
    /// The round-robin position, or the state of the random number generator.
    state: u64,
    sticky: Option<u64>,
}

impl SharedPicker {
    /// Creates a picker. `local_first` prefers members on this node. `seed` is the round-robin
    /// start or the random seed, and should differ between nodes.
    #[must_use]
    pub const fn new(strategy: SharedStrategy, local_first: bool, seed: u64) -> Self {
        Self { strategy, local_first, state: seed, sticky: None }
    }

    /// The index of the member that gets the message; `None` if all were tried.
    ///
    /// Members in `tried` are excluded. Connected members are preferred, then local ones (if
    /// configured), then the strategy decides. Hash strategies need `members` in a stable order.
    ///
    /// Cost: two passes over the members, without allocation.
    pub fn pick<M: SharedMember>(
        &mut self,
        members: &[M],
        message: &Message,
        tried: &[u64],
    ) -> Option<usize> {
        let rank = |member: &M| {
            let untried = !tried.contains(&member.key());
            let local = !self.local_first || member.is_local();
            untried.then_some((member.is_online(), local))
        };
        let (mut best, mut count) = (None, 0_u64);
        for rank in members.iter().map(rank).filter(Option::is_some) {
            if rank > best {
                (best, count) = (rank, 0);
            }
            count += u64::from(rank == best);
        }
        best?;
        let strategy_input = (self.strategy, self.sticky);
        let candidates =
            || members.iter().enumerate().filter(move |(_, member)| rank(member) == best);
        let (choice, state) = match strategy_input {
            (SharedStrategy::RoundRobin, _) => (self.state % count, self.state.wrapping_add(1)),
            (SharedStrategy::Random | SharedStrategy::Local, _) => {
                let next = self.state.wrapping_add(GOLDEN);
                (mix(next) % count, next)
            }
            (SharedStrategy::Sticky, sticky) => {
                let known = candidates().position(|(_, member)| Some(member.key()) == sticky);
                (known.map_or(mix(self.state) % count, |place| place as u64), self.state)
            }
            (SharedStrategy::HashClientid, _) => (hash(&message.from) % count, self.state),
            (SharedStrategy::HashTopic, _) => (hash(&message.topic) % count, self.state),
        };
        let (index, member) = candidates().nth(choice as usize)?;
        self.sticky = Some(member.key());
        self.state = state;
        Some(index)
    }
}

/// 2⁶⁴ divided by the golden ratio: the step of a Weyl sequence (SplitMix64).
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;

/// The finalizer of SplitMix64.
pub(crate) const fn mix(state: u64) -> u64 {
    let state = (state ^ (state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    state ^ (state >> 31)
}

/// FNV-1a, finalized. The same on each node and in each release, unlike the hasher of std.
pub(crate) fn hash(text: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3);
    mix(text.bytes().fold(0xCBF2_9CE4_8422_2325, step))
}

/// One node's load-balancing state for one shared group, used for all publishers on the node.
///
/// Members are ordered by node number, then worker number, then join order. All nodes see the same
/// order, so a hash selects the same member everywhere. Selection has three steps, each weighted by
/// member count: the node ([`SharedBalancer::node`]), the worker ([`SharedBalancer::worker`]), and
/// the member ([`SharedPicker`]).
#[derive(Debug, Clone)]
pub struct SharedBalancer {
    strategy: SharedStrategy,
    next: u64,
    /// The round-robin position or random state for picking a worker. It is separate from the one
    /// for picking a node, because messages from other nodes need only a worker.
    next_inside: u64,
    sticky_node: Option<u64>,
    sticky_worker: Option<u64>,
}

impl SharedBalancer {
    /// Creates a balancer. `seed` is the round-robin start or the random seed, and should differ
    /// between nodes.
    #[must_use]
    pub fn new(strategy: SharedStrategy, seed: u64) -> Self {
        Self { strategy, next: seed, next_inside: seed, sticky_node: None, sticky_worker: None }
    }

    /// Picks a node; `None` if the group is empty. `nodes` must be sorted by number, and `here` is
    /// the publisher's node.
    pub fn node(&mut self, nodes: &[Share], here: u64, message: &Message) -> Option<u64> {
        let only_here = [here];
        let local = self.strategy == SharedStrategy::Local
            && nodes.iter().any(|(node, members)| *node == here && *members > 0);
        let nodes = nodes.iter().copied().filter(|(node, _)| !local || only_here.contains(node));
        let salt = 1;
        choose(self.strategy, nodes, message, salt, &mut self.next, &mut self.sticky_node)
    }

    /// Picks a worker among those of one home.
    pub fn worker(&mut self, workers: &[Share], message: &Message) -> Option<u64> {
        let (next, sticky) = (&mut self.next_inside, &mut self.sticky_worker);
        choose(self.strategy, workers.iter().copied(), message, 2, next, sticky)
    }
}

/// Picks a node or worker, weighted by its number of group members. `salt` differs between the
/// choice of node and of worker, so that the two are independent.
fn choose(
    strategy: SharedStrategy,
    shares: impl Iterator<Item = Share> + Clone,
    message: &Message,
    salt: u64,
    next: &mut u64,
    sticky: &mut Option<u64>,
) -> Option<u64> {
    let total: u64 = shares.clone().map(|(_, members)| u64::from(members)).sum();
    if total == 0 {
        return None;
    }
    let place = match strategy {
        SharedStrategy::RoundRobin => *next,
        SharedStrategy::Random | SharedStrategy::Local | SharedStrategy::Sticky => {
            mix(next.wrapping_add(salt).wrapping_mul(0x9E37_79B9_7F4A_7C15))
        }
        SharedStrategy::HashClientid => mix(hash(&message.from).wrapping_add(salt)),
        SharedStrategy::HashTopic => mix(hash(&message.topic).wrapping_add(salt)),
    };
    *next = next.wrapping_add(1);
    let held = sticky.filter(|_| strategy == SharedStrategy::Sticky);
    let stays = shares.clone().find(|(of, members)| Some(*of) == held && *members > 0);
    *sticky = stays.map(|(of, _)| of).or_else(|| at(shares, place % total));
    *sticky
}

/// Returns the node or worker that has the member at overall index `place`.
fn at(shares: impl Iterator<Item = Share>, place: u64) -> Option<u64> {
    let mut left = place;
    for (of, members) in shares {
        match left.checked_sub(u64::from(members)) {
            Some(rest) => left = rest,
            None => return Some(of),
        }
    }
    None
}

/// A message that a shared group member left unacknowledged, to be redelivered to another member
/// (MQTT 5.0 §4.8.2).
#[derive(Debug, Clone, PartialEq)]
pub struct Redispatch {
    /// The group and its filter.
    pub filter: Arc<SharedFilter>,
    /// The unacknowledged message.
    pub message: Arc<Message>,
    /// The QoS of the original delivery.
    pub qos: QoS,
    /// The operation to journal once another member has the message; `None` if there is no journal.
    pub op: Option<JournalOp>,
}
