//! Shared subscriptions: which node, worker and member gets a message.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spanmq_clock::Instant;
use spanmq_topic::SharedFilter;

use crate::turns::{Share, Turns};
use crate::{JournalOp, Message, QoS};

/// How the member of a shared group is picked for a message (MQTT 5.0 §4.8.2 leaves it open).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SharedStrategy {
    /// One after the other; in a busy group with several publishers, in short runs. Default.
    #[default]
    RoundRobin,
    /// One after the other, however busy the group is.
    RoundRobinPerGroup,
    /// Any, with equal chances.
    Random,
    /// Any of the publisher's node; any other if it has none.
    Local,
    /// The same one until it goes.
    Sticky,
    /// One for each publishing client, as long as the members stay.
    HashClientid,
    /// One for each topic, as long as the members stay.
    HashTopic,
}

/// A member of a shared group, as its picker sees it.
pub trait SharedMember {
    /// Names the member as long as it is in the group (say, a hash of its client id).
    fn key(&self) -> u64;

    /// Whether its session lives on this node.
    fn is_local(&self) -> bool;

    /// Whether its client is connected. Others are picked only when nobody is.
    fn is_online(&self) -> bool;
}

/// Picks the members of one shared group, in one place: each publisher's node has its own.
///
/// A message whose member went without taking it is picked again, with that member in `tried`.
#[derive(Debug, Clone)]
pub struct SharedPicker {
    strategy: SharedStrategy,
    local_first: bool,
    /// Position of the round robin, or state of the random numbers.
    state: u64,
    sticky: Option<u64>,
}

impl SharedPicker {
    /// `local_first`: members of this node before others. `seed`: where the round begins, or what
    /// the random numbers come from; different nodes should give different ones.
    #[must_use]
    pub const fn new(strategy: SharedStrategy, local_first: bool, seed: u64) -> Self {
        Self { strategy, local_first, state: seed, sticky: None }
    }

    /// The index of the member that gets the message; `None` if all were tried.
    ///
    /// Preference: not tried (a must), connected, local (if asked for), then the strategy. For
    /// the hashes, `members` must come in the same order on each call.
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
        let best = members.iter().filter_map(rank).max()?;
        let strategy_input = (self.strategy, self.sticky);
        let candidates =
            || members.iter().enumerate().filter(move |(_, member)| rank(member) == Some(best));
        let count = candidates().count() as u64;
        let (choice, state) = match strategy_input {
            (SharedStrategy::RoundRobin | SharedStrategy::RoundRobinPerGroup, _) => {
                (self.state % count, self.state.wrapping_add(1))
            }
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

/// Where the choice in one shared group stands on one node, for all its publishers.
///
/// The members lie in a row: nodes by number, on a node workers by number, on a worker as they
/// came. Everybody sees the same row, so that a hash leads to the same member from every node. A
/// choice goes down in three steps, each by its share of the members: the node here
/// ([`SharedBalancer::node`]), its worker ([`SharedBalancer::worker`]), the member in
/// [`SharedPicker`](crate::SharedPicker).
#[derive(Debug, Clone)]
pub struct SharedBalancer {
    strategy: SharedStrategy,
    next: u64,
    /// Of the messages that other nodes picked this one for.
    next_inside: u64,
    sticky_node: Option<u64>,
    sticky_worker: Option<u64>,
    turns: Turns,
}

impl SharedBalancer {
    /// `seed`: where the round begins and what random numbers come from; nodes should differ.
    #[must_use]
    pub fn new(strategy: SharedStrategy, seed: u64) -> Self {
        let (sticky_node, sticky_worker, turns) = (None, None, Turns::default());
        Self { strategy, next: seed, next_inside: seed, sticky_node, sticky_worker, turns }
    }

    /// The node of the next member and its place among that node's; `nodes` by number, `here` is
    /// the publisher's own. `None`: there are no members.
    pub fn node(&mut self, nodes: &[Share], here: u64, message: &Message) -> Option<(u64, u32)> {
        let only_here = [here];
        let local = self.strategy == SharedStrategy::Local
            && nodes.iter().any(|(node, members)| *node == here && *members > 0);
        let nodes = nodes.iter().copied().filter(|(node, _)| !local || only_here.contains(node));
        let salt = 1;
        choose(self.strategy, nodes, message, salt, &mut self.next, &mut self.sticky_node)
    }

    /// The worker of a member. `place`: the one of [`Self::node`], where the node is the
    /// publisher's own; messages from other nodes have none.
    pub fn worker(
        &mut self,
        workers: &[Share],
        place: Option<u32>,
        message: &Message,
    ) -> Option<u64> {
        let in_turn = matches!(
            self.strategy,
            SharedStrategy::RoundRobin | SharedStrategy::RoundRobinPerGroup
        );
        if let Some(place) = place.filter(|_| in_turn) {
            return at(workers.iter().copied(), u64::from(place)).map(|(worker, _)| worker);
        }
        let (next, sticky) = (&mut self.next_inside, &mut self.sticky_worker);
        let workers = workers.iter().copied();
        choose(self.strategy, workers, message, 2, next, sticky).map(|(worker, _)| worker)
    }

    /// The worker that takes a message in place of `chosen`, which [`Self::worker`] gave. In a busy
    /// round robin that is mostly `from`, where the message is.
    pub fn nearer(&mut self, chosen: u64, from: u64, workers: &[Share], now: Instant) -> u64 {
        match self.strategy {
            SharedStrategy::RoundRobin => self.turns.swap(chosen, from, workers, now),
            _ => chosen,
        }
    }
}

/// Picks by shares. `salt` keeps the steps of one choice apart.
fn choose(
    strategy: SharedStrategy,
    shares: impl Iterator<Item = Share> + Clone,
    message: &Message,
    salt: u64,
    next: &mut u64,
    sticky: &mut Option<u64>,
) -> Option<(u64, u32)> {
    let total: u64 = shares.clone().map(|(_, members)| u64::from(members)).sum();
    if total == 0 {
        return None;
    }
    let place = match strategy {
        SharedStrategy::RoundRobin | SharedStrategy::RoundRobinPerGroup => *next,
        SharedStrategy::Random | SharedStrategy::Local | SharedStrategy::Sticky => {
            mix(next.wrapping_add(salt).wrapping_mul(0x9E37_79B9_7F4A_7C15))
        }
        SharedStrategy::HashClientid => mix(hash(&message.from).wrapping_add(salt)),
        SharedStrategy::HashTopic => mix(hash(&message.topic).wrapping_add(salt)),
    };
    *next = next.wrapping_add(1);
    let held = sticky.filter(|_| strategy == SharedStrategy::Sticky);
    let stays = shares.clone().find(|(of, members)| Some(*of) == held && *members > 0);
    let chosen = match stays {
        Some((of, _)) => Some((of, 0)),
        None => at(shares, place % total),
    };
    *sticky = chosen.map(|(of, _)| of);
    chosen
}

/// Who has this place in the row, and which of its own it is.
fn at(shares: impl Iterator<Item = Share>, place: u64) -> Option<(u64, u32)> {
    let mut left = place;
    for (of, members) in shares {
        match left.checked_sub(u64::from(members)) {
            Some(rest) => left = rest,
            None => return Some((of, u32::try_from(left).unwrap_or(0))),
        }
    }
    None
}

/// A message that a member of a shared group leaves unacknowledged, to be picked again (MQTT 5.0 §4.8.2).
#[derive(Debug, Clone, PartialEq)]
pub struct Redispatch {
    /// The group and its filter.
    pub filter: Arc<SharedFilter>,
    /// What it did not acknowledge.
    pub message: Arc<Message>,
    /// QoS it was to have.
    pub qos: QoS,
    /// What the journal is told once another member has it; nothing without a journal.
    pub op: Option<JournalOp>,
}
