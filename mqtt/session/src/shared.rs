//! Shared subscriptions: which node, worker and member gets a message.

use std::num::NonZeroU64;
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

/// Picks one of a worker's members of a shared group for each message.
#[derive(Debug, Clone)]
pub struct SharedPicker {
    strategy: SharedStrategy,
    /// The round-robin position, or the state of the random number generator.
    state: u64,
    sticky: Option<u64>,
}

impl SharedPicker {
    /// Creates a picker. `seed` is the round-robin start or the random seed.
    #[must_use]
    pub const fn new(strategy: SharedStrategy, seed: u64) -> Self {
        Self { strategy, state: seed, sticky: None }
    }

    /// The member that gets the message; `None` if there is none. `key` identifies a member while
    /// it is in the group. Hash strategies need `members` in a stable order.
    ///
    /// Cost: constant, except that `sticky` searches for its member.
    pub fn pick<'a, M>(
        &mut self,
        members: &'a [M],
        key: impl Fn(&M) -> u64,
        message: &Message,
    ) -> Option<&'a M> {
        let count = NonZeroU64::new(members.len() as u64)?;
        let (choice, state) = match self.strategy {
            SharedStrategy::RoundRobin => (self.state, self.state.wrapping_add(1)),
            SharedStrategy::Random | SharedStrategy::Local => {
                let next = self.state.wrapping_add(GOLDEN);
                (mix(next), next)
            }
            SharedStrategy::Sticky => {
                let known = members.iter().position(|member| Some(key(member)) == self.sticky);
                (known.map_or(mix(self.state), |place| place as u64), self.state)
            }
            SharedStrategy::HashClientid => (hash(&message.from), self.state),
            SharedStrategy::HashTopic => (hash(&message.topic), self.state),
        };
        let member = members.get((choice % count) as usize)?;
        (self.sticky, self.state) = (Some(key(member)), state);
        Some(member)
    }

    /// Takes the last turn back, because its member is skipped. Otherwise each skip would also cost the
    /// next member its turn.
    pub fn rewind(&mut self) {
        if self.strategy == SharedStrategy::RoundRobin {
            self.state = self.state.wrapping_sub(1);
        }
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

    /// Picks a node; `None` if the group is empty. `nodes` must be sorted by number. For `local`,
    /// the caller passes only the members that it prefers.
    pub fn node(&mut self, nodes: &[Share], message: &Message) -> Option<u64> {
        let (next, sticky) = (&mut self.next, &mut self.sticky_node);
        choose(self.strategy, nodes, message, 1, next, sticky)
    }

    /// Picks a worker among those of one home.
    pub fn worker(&mut self, workers: &[Share], message: &Message) -> Option<u64> {
        let (next, sticky) = (&mut self.next_inside, &mut self.sticky_worker);
        choose(self.strategy, workers, message, 2, next, sticky)
    }
}

/// Picks a node or worker, weighted by its number of group members. `salt` differs between the
/// choice of node and of worker, so that the two are independent.
#[inline(always)]
fn choose(
    strategy: SharedStrategy,
    shares: &[Share],
    message: &Message,
    salt: u64,
    next: &mut u64,
    sticky: &mut Option<u64>,
) -> Option<u64> {
    let total: u64 = shares.iter().map(|&(_, members)| u64::from(members)).sum();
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
    let stays = held.filter(|held| shares.iter().any(|(of, members)| of == held && *members > 0));
    *sticky = stays.or_else(|| at(shares, place % total));
    *sticky
}

/// Returns the node or worker that has the member at overall index `place`.
fn at(shares: &[Share], place: u64) -> Option<u64> {
    let mut left = place;
    for &(of, members) in shares {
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
