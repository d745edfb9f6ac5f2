//! Chooses the home of a new session among those that its node serves.
//!
//! Clean sessions all go to one home, the node's *anchor*, which the balancer never moves.
//! Persistent sessions fill one home after the other up to a minimum size, so a small node has only
//! one. A node that has all the homes it may open keeps them equal in size.
//!
//! A node that serves no home opens a *spare* one as its anchor. It takes no persistent sessions, so
//! it ends when it leaves the node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use spanmq_state::NodeId;

use crate::quota::Quota;

/// How long new sessions wait for a home that is being opened, or for the node's first home to
/// return, before they go to another.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The settings that decide when a node opens another home.
#[derive(Debug, Clone, Copy)]
pub struct IntakeLimits {
    /// The number of persistent sessions that each home must have before another is opened.
    pub home_size: u64,
    pub quota: Quota,
}

/// Where a new session goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    Home(NodeId),
    /// Open another home, unless one is being opened, and ask again.
    Open,
    /// Ask again soon.
    Wait,
    /// This node cannot serve the session. Relay the client to the primary of the node's first home.
    Relay,
}

/// The homes of one node that take new sessions.
#[derive(Debug)]
pub struct Intake {
    me: NodeId,
    /// The number of persistent sessions of each home, including those that are still connecting.
    sizes: BTreeMap<NodeId, u64>,
    /// The number of sessions that each home has been given since its last [`Self::offer`].
    recent: BTreeMap<NodeId, u64>,
    anchor: Option<NodeId>,
    spare: Option<NodeId>,
    /// The homes that the balancer is about to move.
    planned: Vec<NodeId>,
    /// Since when sessions have waited for a home.
    waiting_since: Option<Instant>,
}

impl Intake {
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        let (sizes, recent, planned) = Default::default();
        Self { me, sizes, recent, anchor: None, spare: None, planned, waiting_since: None }
    }

    /// The home that takes this node's clean sessions. It changes only when that home leaves.
    #[must_use]
    pub fn anchor(&self) -> Option<NodeId> {
        self.anchor
    }

    /// The number of homes that take new sessions.
    #[must_use]
    pub fn homes(&self) -> usize {
        self.sizes.len() + usize::from(self.spare.is_some())
    }

    /// Notes that a home takes new sessions, and how many persistent ones the directory lists for
    /// it. Those placed since the last offer still count, because the directory may lack them yet.
    pub fn offer(&mut self, home: NodeId, listed: u64) {
        let recent = self.recent.remove(&home).unwrap_or(0);
        let size =
            self.sizes.get(&home).map_or(listed, |it| *it.clamp(&listed, &(listed + recent)));
        if self.sizes.insert(home, size).is_none() && (home == self.me || self.anchor.is_some()) {
            self.waiting_since = None;
        }
        if home == self.me {
            self.anchor.get_or_insert(home);
        }
    }

    /// Notes that this node's spare home takes clean sessions.
    pub fn offer_spare(&mut self, home: NodeId) {
        self.spare = Some(home);
    }

    /// Keeps new sessions out of the homes that are about to move. Otherwise a client that returns
    /// with Clean Start could be disconnected by each move of a plan.
    pub fn avoid(&mut self, planned: Vec<NodeId>) {
        self.planned = planned;
    }

    /// Notes that a home is leaving this node.
    pub fn withdraw(&mut self, home: NodeId) {
        self.sizes.remove(&home);
        self.recent.remove(&home);
        self.spare.take_if(|spare| *spare == home);
        if self.anchor.take_if(|anchor| *anchor == home).is_some() {
            self.waiting_since = None;
        }
    }

    /// Chooses the home of a new session. `limits` is `None` if this node cannot open homes.
    pub fn choose(
        &mut self,
        now: Instant,
        is_persistent: bool,
        limits: Option<IntakeLimits>,
    ) -> Choice {
        let Some(anchor) = self.anchor else {
            return match (limits, self.spare.or(self.smallest())) {
                (None, _) => Choice::Relay,
                _ if self.may_wait(now) => Choice::Wait,
                (Some(limits), None) if limits.quota.may_use_spare => Choice::Open,
                (_, None) => Choice::Relay,
                (_, Some(home)) => {
                    (self.anchor, self.waiting_since) = (Some(home), None);
                    self.choose(now, is_persistent, limits)
                }
            };
        };
        let Some(IntakeLimits { home_size, quota }) = limits.filter(|_| is_persistent) else {
            return Choice::Home(anchor);
        };
        let unfilled = self.staying().filter(|(_, size)| *size < home_size);
        let next = unfilled.max_by_key(|(home, size)| (*home == anchor, *size)).map(|it| it.0);
        if next.is_none() && self.sizes.len() < quota.served + quota.room && self.may_wait(now) {
            return Choice::Open;
        }
        let Some(home) = next.or(self.smallest()) else { return Choice::Relay };
        self.sizes.entry(home).and_modify(|size| *size += 1);
        *self.recent.entry(home).or_default() += 1;
        Choice::Home(home)
    }

    /// The homes that are not about to move, with their sizes.
    fn staying(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let all = self.sizes.iter().map(|(home, size)| (*home, *size));
        all.filter(|(home, _)| !self.planned.contains(home))
    }

    fn smallest(&self) -> Option<NodeId> {
        self.staying().min_by_key(|(_, size)| *size).map(|(home, _)| home)
    }

    /// Whether sessions may still wait. After a wait in vain, they may do so again a minute later.
    fn may_wait(&mut self, now: Instant) -> bool {
        self.waiting_since.take_if(|since| now - *since >= WAIT_MAX * 20);
        now - *self.waiting_since.get_or_insert(now) < WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: Quota = Quota { served: 1, room: 3, may_use_spare: true };
    const LIMITS: Option<IntakeLimits> = Some(IntakeLimits { home_size: 100, quota: QUOTA });

    /// Adds persistent sessions to a node that opens each home at once, and returns the sizes.
    fn sizes_after(sessions: u64) -> Vec<u64> {
        let (mut intake, now) = (Intake::new(1), Instant::now());
        intake.offer(1, 0);
        for _ in 0..sessions {
            while intake.choose(now, true, LIMITS) == Choice::Open {
                intake.offer(100 + intake.sizes.len() as u64, 0);
            }
        }
        intake.sizes.into_values().collect()
    }

    #[test]
    fn homes_are_filled_in_turn_and_then_grow_evenly() {
        assert_eq!(sizes_after(100), [100]);
        assert_eq!(sizes_after(250), [100, 100, 50]);
        assert_eq!(sizes_after(4_000), [1_000; 4]);
    }

    #[test]
    fn full_home_stays_full_while_the_directory_lacks_its_newest_session() {
        let (mut intake, now) = (Intake::new(1), Instant::now());
        intake.offer(1, 99);
        assert_eq!(intake.choose(now, true, LIMITS), Choice::Home(1));
        intake.offer(1, 99);
        assert_eq!(intake.choose(now, true, LIMITS), Choice::Open);
        intake.offer(1, 99);
        assert_eq!(intake.choose(now, true, LIMITS), Choice::Home(1), "that session has ended");
    }

    #[test]
    fn session_goes_to_a_full_home_if_no_other_opens_in_time() {
        let (mut intake, now) = (Intake::new(1), Instant::now());
        intake.offer(1, 100);
        assert_eq!(intake.choose(now, true, LIMITS), Choice::Open);
        assert_eq!(
            intake.choose(now, false, LIMITS),
            Choice::Home(1),
            "clean sessions do not wait"
        );
        assert_eq!(intake.choose(now + WAIT_MAX, true, LIMITS), Choice::Home(1));
    }

    #[test]
    fn clean_sessions_stay_in_another_home_if_the_first_one_returns_late() {
        let (mut intake, now) = (Intake::new(1), Instant::now());
        assert_eq!(intake.choose(now, false, None), Choice::Relay);
        assert_eq!(intake.choose(now, false, LIMITS), Choice::Wait);
        assert_eq!(intake.choose(now + WAIT_MAX, false, LIMITS), Choice::Open);
        intake.offer_spare(100);
        assert_eq!(intake.choose(now + WAIT_MAX, false, LIMITS), Choice::Home(100));
        intake.offer(1, 0);
        assert_eq!(intake.choose(now + WAIT_MAX, false, LIMITS), Choice::Home(100));
        assert_eq!(intake.choose(now + WAIT_MAX, true, LIMITS), Choice::Home(1));
    }

    #[test]
    fn new_session_avoids_a_home_that_is_about_to_move() {
        let mut intake = Intake::new(1);
        for (home, size) in [(1, 300), (101, 5), (102, 100), (103, 200)] {
            intake.offer(home, size);
        }
        intake.avoid(vec![101, 102]);
        assert_eq!(intake.choose(Instant::now(), true, LIMITS), Choice::Home(103));
    }
}
