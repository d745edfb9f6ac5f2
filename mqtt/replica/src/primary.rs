//! The primary of a home during one epoch: tracks which records are confirmed and which copies are
//! in sync.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use spanmq_state::{Home, NodeId, Replica};

/// A mirror that lags by this much leaves the in-sync set, if enough others remain. A new primary
/// also waits this long for its mirrors to connect.
const LAG_MAX: Duration = Duration::from_secs(1);
/// A mirror that lags by less than this starts joining the in-sync set.
const LAG_NEAR: Duration = Duration::from_millis(300);
/// How long a mirror that was too slow stays out of the in-sync set, unless the set would be too
/// small without it.
const PROBATION: Duration = Duration::from_secs(10);
/// Minimum number of copies that must confirm a record, however many copies fail, unless fewer
/// copies are configured.
const IN_SYNC_MIN: usize = 2;

#[derive(Debug)]
struct Mirror {
    run: u64,
    /// The mirror has acknowledged all records before this number.
    acked: u64,
    /// The end of the primary's journal at `marked_at`. The mirror's lag is the time that it takes
    /// to acknowledge this record number; then a new mark is set.
    mark: u64,
    marked_at: Instant,
    /// Whether the primary already waits for this mirror before it confirms records, although the
    /// mirror is not in sync yet. That throttles writes; under steady load the mirror would
    /// otherwise never catch up.
    joining: bool,
    slow_at: Option<Instant>,
}

/// The state machine of a home's primary. It stops confirming records once the home's register in
/// Raft shows a later epoch.
#[derive(Debug)]
pub struct Primary {
    home: Home,
    /// A change of the home's register that was proposed to Raft and may or may not be committed.
    /// Meanwhile, a record is confirmed only once the in-sync copies of both the current and the
    /// proposed register have it.
    proposed: Option<Home>,
    deposed: bool,
    began_at: Instant,
    /// The end of the journal when this epoch began. A former primary may have confirmed the
    /// records up to here as replicated.
    inherited: u64,
    end: u64,
    confirmed: u64,
    mirrors: BTreeMap<NodeId, Mirror>,
    /// Nodes that the register lists as in sync, but that have neither connected nor been found
    /// dead yet.
    expected: BTreeSet<NodeId>,
    /// Mirrors that are in the in-sync set only while it would be too small without them.
    avoided: Vec<NodeId>,
}

impl Primary {
    /// Begins the epoch of `home` with a journal whose records end before `end`.
    #[must_use]
    pub fn new(now: Instant, home: Home, end: u64) -> Self {
        let mut primary = Self {
            expected: home.in_sync.iter().map(|copy| copy.node).collect(),
            home,
            proposed: None,
            deposed: false,
            began_at: now,
            inherited: end,
            end,
            confirmed: 0,
            mirrors: BTreeMap::new(),
            avoided: Vec::new(),
        };
        primary.confirm();
        primary
    }

    /// The number of the journal's last record, plus one.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.end
    }

    /// All records before this number are on every copy that could become the next primary.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// The record number up to which a mirror has acknowledged; `None` if it is not connected.
    #[must_use]
    pub fn acked_by(&self, node: NodeId) -> Option<u64> {
        self.mirrors.get(&node).map(|mirror| mirror.acked)
    }

    /// Whether the register lists a mirror as in sync, connected or not.
    #[must_use]
    pub fn has_mirrors(&self) -> bool {
        self.home.has_mirrors()
    }

    /// Whether a mirror is connected and in sync.
    #[must_use]
    pub fn is_in_sync(&self, node: NodeId) -> bool {
        self.home.in_sync.iter().any(|copy| copy.node == node && self.mirror(copy).is_some())
    }

    /// Whether a mirror is being kept out of the in-sync set because it recently lagged too much.
    #[must_use]
    pub fn is_slow(&self, now: Instant, node: NodeId) -> bool {
        self.mirrors.get(&node).is_some_and(|mirror| mirror.is_on_probation(now))
    }

    /// Notes that the primary's own journal has the records before `end`.
    pub fn appended(&mut self, end: u64) {
        debug_assert!(end >= self.end, "the journal only grows during an epoch");
        self.end = self.end.max(end);
        self.confirm();
    }

    /// Notes that a mirror has connected, and that its journal matches ours before record `acked`.
    pub fn connected(&mut self, now: Instant, copy: Replica, acked: u64) {
        debug_assert!(acked <= self.end, "a mirror has truncated what its primary lacks");
        debug_assert_ne!(copy.node, self.home.server, "a primary does not mirror itself");
        let mirror = Mirror {
            run: copy.run,
            acked,
            mark: self.end,
            marked_at: now,
            joining: false,
            slow_at: None,
        };
        self.expected.remove(&copy.node);
        self.mirrors.insert(copy.node, mirror);
        self.confirm();
    }

    /// Notes that a mirror has acknowledged the records before `next`.
    pub fn acked(&mut self, node: NodeId, next: u64) {
        if let Some(mirror) = self.mirrors.get_mut(&node) {
            debug_assert!(
                (mirror.acked..=self.end).contains(&next),
                "a mirror acknowledges in order, and only records that exist"
            );
            mirror.acked = next;
        }
        self.confirm();
    }

    /// Notes that a mirror is unreachable or cannot write.
    pub fn lost(&mut self, node: NodeId) {
        self.expected.remove(&node);
        self.mirrors.remove(&node);
        self.confirm();
    }

    /// Names the mirrors whose nodes have stepped aside.
    pub(crate) fn avoid(&mut self, nodes: Vec<NodeId>) {
        self.avoided = nodes;
    }

    /// Applies the home's register as read from Raft. Any newer version ends the wait for this
    /// primary's own proposed change of the register.
    pub fn registered(&mut self, home: &Home) {
        if home.version > self.home.version {
            debug_assert!(
                home.epoch > self.home.epoch
                    || (home.epoch, home.server) == (self.home.epoch, self.home.server),
                "epochs only grow, and each has one primary"
            );
            self.deposed |= home.epoch != self.home.epoch;
            (self.home, self.proposed) = (home.clone(), None);
            self.confirm();
        }
    }

    /// Returns the register to propose if the in-sync set should change, and keeps returning it
    /// until the proposal is settled. `wanted` lists the nodes that should hold copies now.
    /// `copies` is the number of copies if all nodes were healthy.
    pub fn plan(&mut self, now: Instant, wanted: &[NodeId], copies: usize) -> Option<Home> {
        for (node, mirror) in &mut self.mirrors {
            mirror.update_lag(now, self.end, wanted.contains(node) && !self.avoided.contains(node));
        }
        if self.proposed.is_none() && !self.deposed {
            let in_sync = self.next_in_sync(now, wanted, copies.min(IN_SYNC_MIN));
            debug_assert!(
                in_sync.len() >= copies.min(IN_SYNC_MIN).min(self.home.in_sync.len()),
                "failures never shrink the in-sync set below its minimum"
            );
            if in_sync != self.home.in_sync {
                self.proposed =
                    Some(Home { version: self.home.version + 1, in_sync, ..self.home.clone() });
            }
        }
        self.confirm();
        self.proposed.clone()
    }

    fn next_in_sync(&self, now: Instant, wanted: &[NodeId], min: usize) -> Vec<Replica> {
        let keeps_up = |copy: &Replica| {
            copy.node == self.home.server || self.mirror(copy).is_some_and(|it| !it.lags(now))
        };
        let is_healthy = |copy: &Replica| {
            keeps_up(copy) && (copy.node == self.home.server || !self.avoided.contains(&copy.node))
        };
        let count_healthy =
            |copies: &[Replica]| copies.iter().filter(|copy| is_healthy(copy)).count();
        let mut next = self.home.in_sync.clone();
        for (node, mirror) in &self.mirrors {
            let copy = Replica { node: *node, run: mirror.run };
            let has_all = mirror.acked >= self.confirmed.max(self.inherited);
            let is_eligible = wanted.contains(node)
                && !self.avoided.contains(node)
                && !mirror.is_on_probation(now);
            if has_all && !next.contains(&copy) && (is_eligible || count_healthy(&next) < min) {
                next.retain(|other| other.node != *node);
                next.push(copy);
            }
        }
        let is_new = now.duration_since(self.began_at) < LAG_MAX;
        let is_expected = |copy: &Replica| is_new && self.expected.contains(&copy.node);
        if count_healthy(&next) >= min {
            next.retain(|copy| is_healthy(copy) || is_expected(copy));
        } else if next.iter().filter(|copy| keeps_up(copy)).count() >= min {
            next.retain(|copy| keeps_up(copy) || is_expected(copy));
        }
        let mut placed = next.clone();
        placed.retain(|copy| copy.node == self.home.server || wanted.contains(&copy.node));
        if count_healthy(&placed) >= wanted.len().max(min) { placed } else { next }
    }

    fn mirror(&self, copy: &Replica) -> Option<&Mirror> {
        self.mirrors.get(&copy.node).filter(|mirror| mirror.run == copy.run)
    }

    fn confirm(&mut self) {
        let proposed = self.proposed.iter().flat_map(|home| &home.in_sync);
        let others =
            self.home.in_sync.iter().chain(proposed).filter(|copy| copy.node != self.home.server);
        let acked = others.map(|copy| self.mirror(copy).map_or(0, |mirror| mirror.acked));
        let joining = self.mirrors.values().filter(|it| it.joining).map(|it| it.acked);
        if !self.deposed {
            self.confirmed = self.confirmed.max(acked.chain(joining).fold(self.end, u64::min));
        }
    }
}

impl Mirror {
    fn lags(&self, now: Instant) -> bool {
        self.acked < self.mark && now.duration_since(self.marked_at) >= LAG_MAX
    }

    fn is_on_probation(&self, now: Instant) -> bool {
        self.slow_at.is_some_and(|at| now.duration_since(at) < PROBATION)
    }

    fn update_lag(&mut self, now: Instant, end: u64, is_wanted: bool) {
        if self.acked >= self.mark {
            let is_near = self.joining || now.duration_since(self.marked_at) < LAG_NEAR;
            self.joining = is_near && is_wanted && !self.is_on_probation(now);
            (self.mark, self.marked_at) = (end, now);
        } else if self.lags(now) && std::mem::take(&mut self.joining) {
            self.slow_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests;
