//! Decides when a node that does not serve a home takes it over.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_state::{Home, NodeId, Replica};

use crate::history::Position;
use crate::placement::Facts;

/// How long a mirror is without a primary before it asks the other copies whether they have lost it
/// too.
const SUSPECT_AFTER: Duration = Duration::from_millis(400);
/// Additional failover delay for each copy that comes earlier in the failover order, so that two
/// copies rarely try to take over at once.
const STAGGER: Duration = Duration::from_millis(200);
/// How long a node that has restarted delays a failover, to hear from nodes whose copy of the
/// journal may have more records. A node that is unfit to be primary also waits this much longer.
const DEFER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node that has restarted leaves a home to a node that is still starting, or that has the
/// better claim. Otherwise the first node to finish its start would take all homes.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
/// A node deletes its copy after this long without contact from the primary, if the home has enough
/// in-sync copies on other nodes.
const SPARE_AFTER: Duration = Duration::from_secs(60);
/// How long a client's request for a home counts. A waiting client repeats it.
const DEMAND_FOR: Duration = Duration::from_secs(1);
/// How many other members must also have lost a primary before its home is adopted.
const WITNESSES: usize = 2;

/// The state of a node's copy of a journal, as the node reports it to its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// Identifies the journal copy by its node and its run ID, which changes whenever the copy is
    /// reopened.
    pub copy: Replica,
    /// The end of the copy's journal.
    pub position: Position,
    /// The epoch in which the copy is currently the primary or follows one; 0 if it does neither.
    pub active_in: u64,
}

/// This node's copy of the journal.
#[derive(Debug, Clone, Copy)]
pub struct OwnCopy {
    pub status: CopyStatus,
    /// False while the node is stopping or draining, or has a failing disk.
    pub is_willing: bool,
    /// Whether the copy is known to be incomplete.
    pub is_partial: bool,
    /// Whether another node adopted the home while this was its only copy.
    pub is_left_behind: bool,
}

/// Another node's reply to [`Step::Ask`].
#[derive(Debug, Clone, Copy)]
pub enum Answer {
    Status {
        status: CopyStatus,
        is_willing: bool,
        reaches_primary: bool,
    },
    /// The node is dead or unreachable.
    Gone,
    /// The node is reachable, but has not begun to open its copies.
    Starting,
    /// The node is busy, has a long round trip, or is still reading its copy from disk.
    Slow,
}

/// What the node must do next for a home that it does not serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing is due before the register or the copy changes, or a second has passed.
    Rest,
    /// A timer is running: tick again soon.
    Watch,
    /// Move the copy out of the way. It has acknowledged messages that the primary lacks.
    SetAside,
    Delete,
    /// Ask these nodes for their status, and pass the replies to [`Watcher::answered`]. With
    /// `prepare`, a takeover is likely, so start to load the sessions.
    Ask {
        nodes: Vec<NodeId>,
        prepare: bool,
    },
}

/// A register to propose, which makes this node the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Takeover {
    /// This node has every confirmed record.
    FailOver(Home),
    /// All copies in sync were removed from the cluster, and this node has the most of what is left.
    Salvage(Home),
    /// The only copy is unreachable. The sessions resume from the directory, with empty queues. Delete
    /// what this node has left from a move, but only once the register is committed: until then, that
    /// copy may be in sync.
    Adopt(Home),
}

impl Takeover {
    /// The proposed register.
    #[must_use]
    pub fn home(&self) -> &Home {
        let (Self::FailOver(home) | Self::Salvage(home) | Self::Adopt(home)) = self;
        home
    }

    /// Whether the takeover has happened, judged by the current register. `None` while it still can:
    /// a proposal that has timed out may be committed later.
    #[must_use]
    pub fn has_happened(&self, register: &Home) -> Option<bool> {
        (register.version >= self.home().version).then(|| register == self.home())
    }
}

/// Watches one home on a node that does not serve it.
#[derive(Debug, Default)]
pub struct Watcher {
    /// After this long without a primary, a node's first home fails over even without sessions,
    /// because it may hold messages for links. `None` if there are no links.
    pub links_wait: Option<Duration>,
    /// The home's latest epoch, and since when this node has not heard from its primary.
    quiet: Option<(u64, Instant)>,
    demanded_at: Option<Instant>,
    /// When this node last reached no majority.
    cut_off_at: Option<Instant>,
}

impl Watcher {
    /// Notes that a client waits for the home, and may resume without its queue.
    pub fn demand(&mut self, now: Instant) {
        self.demanded_at = Some(now);
    }

    pub fn tick(&mut self, now: Instant, home: &Home, own: &OwnCopy, facts: &Facts<'_>) -> Step {
        if own.is_left_behind {
            return Step::SetAside;
        }
        if own.status.active_in >= home.epoch {
            self.quiet = None;
            return Step::Rest;
        }
        if !facts.reaches_majority() {
            self.cut_off_at = Some(now);
        }
        if self.quiet.is_none_or(|(epoch, _)| epoch != home.epoch) {
            self.quiet = Some((home.epoch, now));
        }
        let mut holders = holders(home, facts);
        let Some(rank) = holders.iter().position(|node| *node == facts.me) else {
            return self.without_copy(now, home, own, facts);
        };
        holders.remove(rank);
        let delay = if holders.is_empty() { Duration::ZERO } else { SUSPECT_AFTER };
        let deferral = if own.is_willing { Duration::ZERO } else { DEFER_TIMEOUT };
        if self.quiet(now) < delay + STAGGER * rank as u32 + deferral {
            return Step::Watch;
        }
        let is_down = !facts.is_up(home.server);
        if is_down && self.waits_for_primary(now, home, facts) {
            return Step::Rest;
        }
        // If the dead primary was also the Raft leader, the sessions load during the election.
        let prepare =
            rank == 0 && is_down && own.is_willing && home.in_sync.contains(&own.status.copy);
        Step::Ask { nodes: holders, prepare }
    }

    /// The step for a node that has no copy in sync.
    fn without_copy(&self, now: Instant, home: &Home, own: &OwnCopy, facts: &Facts<'_>) -> Step {
        if own.status.position.epoch > home.epoch {
            // This node's register is out of date, and the copy may be in sync in the current one.
            return Step::Rest;
        }
        let holders = holders(home, facts);
        let has_records = own.status.position != Position::default();
        let others = facts.members.iter().map(|it| it.node).filter(|node| *node != facts.me);
        let is_demanded = self.demanded_at.is_some_and(|at| now - at < DEMAND_FOR);
        let can_adopt = is_adoptable(home, facts) && own.is_willing && facts.has_lease;
        if holders.is_empty() {
            // With one copy, any other is left over from a move, and would deliver old messages.
            // A member that is down then has nothing to contribute either.
            let nodes = others.filter(|node| facts.copies > 1 || facts.is_up(*node)).collect();
            return match facts.copies == 1 && has_records {
                true => Step::Delete,
                false => Step::Ask { nodes, prepare: false },
            };
        }
        if is_demanded && can_adopt {
            let witnesses = others.filter(|node| facts.is_up(*node)).take(WITNESSES);
            let nodes = witnesses.chain([home.server]).collect();
            return Step::Ask { nodes, prepare: false };
        }
        let healthy = holders.iter().filter(|node| facts.is_up(**node)).count();
        let is_spare = home.id != facts.me && healthy >= facts.copies;
        if is_spare && has_records && self.quiet(now) >= SPARE_AFTER {
            Step::Delete
        } else {
            Step::Rest
        }
    }

    /// Decides on the replies to [`Step::Ask`]. They must have been given after `home` was read, and
    /// `own` must be newer than they are.
    #[must_use]
    pub fn answered(
        &self,
        now: Instant,
        home: &Home,
        own: &OwnCopy,
        answers: &[(NodeId, Answer)],
        facts: &Facts<'_>,
    ) -> Option<Takeover> {
        let status = own.status;
        // A node that is cut off has lost every primary. Its takeover would be committed when it is back.
        if status.active_in >= home.epoch || own.is_left_behind || !facts.reaches_majority() {
            return None;
        }
        let alone = || Home { in_sync: vec![status.copy], ..move_to(home, facts.me) };
        let holders = holders(home, facts);
        if holders.contains(&facts.me) {
            return self.fail_over(now, home, own, answers, facts).map(Takeover::FailOver);
        }
        if holders.is_empty() {
            let is_behind = |answer: &Answer| matches!(answer, Answer::Status { status: other, .. } if other.position <= status.position);
            return answers.iter().all(|(_, it)| is_behind(it)).then(|| Takeover::Salvage(alone()));
        }
        // A primary that others can reach keeps its home, or two nodes that cannot reach each other
        // would take it from each other in turn.
        let has_lost_it = |it: &Answer| {
            matches!(
                it,
                Answer::Gone | Answer::Starting | Answer::Status { reaches_primary: false, .. }
            )
        };
        (is_adoptable(home, facts) && answers.iter().all(|(_, it)| has_lost_it(it)))
            .then(|| Takeover::Adopt(alone()))
    }

    /// A copy whose run ID is in the register has every confirmed record. A copy that was reopened
    /// since may not: its machine may have lost power, or its folder may have been restored from a
    /// backup. A reopened copy therefore defers to any copy with a registered run ID, and to any copy
    /// that is further ahead. Among equal ones, the former primary has the best claim.
    fn fail_over(
        &self,
        now: Instant,
        home: &Home,
        own: &OwnCopy,
        answers: &[(NodeId, Answer)],
        facts: &Facts<'_>,
    ) -> Option<Home> {
        let (copy, quiet) = (own.status.copy, self.quiet(now));
        let is_reopened = !home.in_sync.contains(&copy);
        let claim =
            |node| (node != home.server, facts.is_on_probation(node), facts.rank(home.id, node));
        let objects = |(node, answer): &(NodeId, Answer)| match *answer {
            // A node that has stepped aside may never answer in time. Only a reopened copy needs its
            // answer, because any other has every confirmed record.
            Answer::Slow => is_reopened || !facts.is_aside(*node),
            Answer::Starting if is_reopened && quiet < RESTART_TIMEOUT => true,
            Answer::Gone | Answer::Starting
                if *node == home.server && self.waits_for_primary(now, home, facts) =>
            {
                true
            }
            Answer::Gone | Answer::Starting => {
                is_reopened && (quiet < DEFER_TIMEOUT || own.is_partial)
            }
            Answer::Status { status, .. } if status.active_in >= home.epoch => true,
            Answer::Status { status, is_willing, .. } => {
                // A node that keeps declining to be primary is no candidate, but its position
                // still counts.
                let is_candidate = is_willing || quiet < DEFER_TIMEOUT * 2;
                let is_intact = is_candidate && home.in_sync.contains(&status.copy);
                let goes_first = is_candidate
                    && quiet < RESTART_TIMEOUT
                    && status.position == own.status.position
                    && claim(*node) < claim(copy.node);
                is_reopened && (is_intact || goes_first || status.position > own.status.position)
            }
        };
        // After a cut, connections return one by one, so the primary's may only be late.
        let is_reconnecting = self.cut_off_at.is_some_and(|at| now - at < SUSPECT_AFTER)
            && answers.iter().any(|(_, it)| matches!(it, Answer::Gone));
        if is_reconnecting || answers.iter().any(objects) {
            return None;
        }
        let mut next = move_to(home, copy.node);
        next.in_sync.retain(|other| other.node != copy.node);
        next.in_sync.push(copy);
        Some(next)
    }

    fn quiet(&self, now: Instant) -> Duration {
        self.quiet.map_or(Duration::ZERO, |(_, since)| now - since)
    }

    /// Whether to skip the failover because there are no persistent sessions or link messages to
    /// take over. If the primary has only paused, its clients then keep their connections.
    fn waits_for_primary(&self, now: Instant, home: &Home, facts: &Facts<'_>) -> bool {
        let may_owe_links = self.links_wait.is_some_and(|wait| self.quiet(now) >= wait);
        (home.server == home.id || !facts.is_member(home.id))
            && !may_owe_links
            && facts.is_member(home.server)
            && !facts.has_sessions
    }
}

/// Whether the home's only copy is unreachable, and the cluster can do without its node. Otherwise an
/// adoption would be committed only once that node is back, and would reorder its queues for nothing.
fn is_adoptable(home: &Home, facts: &Facts<'_>) -> bool {
    !home.has_mirrors() && !facts.is_up(home.server) && facts.reaches_majority()
}

/// The members with a copy in sync, in failover order: the node whose first home it is, then by the
/// home's preference, then those on probation, and the current primary last.
fn holders(home: &Home, facts: &Facts<'_>) -> Vec<NodeId> {
    let mut holders: Vec<_> = home.in_sync.iter().map(|copy| copy.node).collect();
    holders.retain(|node| facts.is_member(*node));
    holders.sort_by_key(|node| {
        (*node == home.server, facts.is_on_probation(*node), facts.rank(home.id, *node))
    });
    holders
}

/// Returns the register that makes the in-sync copy on node `to` the next primary. That copy starts
/// serving only if it has not been reopened since the register recorded its run ID.
pub(crate) fn move_to(home: &Home, to: NodeId) -> Home {
    Home { version: home.version + 1, epoch: home.epoch + 1, server: to, ..home.clone() }
}

#[cfg(test)]
mod tests;
