//! Leases: which members may acknowledge publishes, and when a subscription is visible to all of
//! them (docs/guarantees.md). Pure: time comes in as an argument.
//!
//! Safety argument:
//! - A member counts a grant from when it *sent* the request, and the leader from when the request
//!   arrived, so the member's lease ends first.
//! - A holder relies on only four fifths of the time that the others wait ([`held_for`]), because
//!   clocks that are being slewed may run 8 % fast or 8 % slow.
//! - A grant never extends more than one lease past the leader's last quorum confirmation.
//! - A new leader does not know its predecessor's grants. For one full lease after its election, it
//!   reports a change as visible only after every member has reported applying it.
//! - A member that has not applied all changes reported as visible gets no lease.
//!
//! A visibility wait may skip one silent member: the dead owner of a session that resumes on
//! another node. Messages that this member still acknowledges are stored in its own copy of the
//! session, and follow the session later.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use crate::lease_time::LeaseTime;
use crate::types::NodeId;

/// How long a holder, including the leader, relies on its lease. The rest is a margin for clock
/// drift.
pub(super) fn held_for(lease: Duration) -> Duration {
    lease * 4 / 5
}

/// Minimum time without a lease after which a member announces its routes again. It is shorter than
/// `RaftOptions::gone_after`, after which the leader removes them, by more than the leader's
/// response time.
const LAPSE: Duration = Duration::from_secs(1);

/// A member that has sent no lease request for this long counts as dead or partitioned. Members
/// renew every tenth of a lease.
const SILENT: Duration = Duration::from_millis(600);

/// This node's lease. It is checked for every acknowledgement, so the expiry time is a single
/// atomic.
#[derive(Debug, Default)]
pub struct HeldLease {
    until: AtomicU64,
    renewed: AtomicU64,
    lapses: AtomicU64,
}

impl HeldLease {
    /// Whether the lease is valid at `now`, so that this node may acknowledge publishes that it
    /// routed before `now`.
    pub fn is_held(&self, now: LeaseTime) -> bool {
        now.0 < self.until.load(Ordering::Acquire)
    }

    /// When the latest grant was requested. `None` before the first.
    pub fn renewed_at(&self) -> Option<LeaseTime> {
        Some(self.renewed.load(Ordering::Acquire)).filter(|it| *it > 0).map(LeaseTime)
    }

    /// How often the lease was regained after a gap of a second or longer. The leader may have
    /// removed this node's routes during such a gap, so they must be announced again.
    pub fn lapses(&self) -> u64 {
        self.lapses.load(Ordering::Acquire)
    }

    /// Records a grant that was requested at `sent`. Grants may arrive late and out of order; the
    /// latest expiry wins.
    pub(super) fn granted(&self, sent: LeaseTime, duration: Duration) {
        self.renewed.fetch_max(sent.0, Ordering::AcqRel);
        let before = self.until.fetch_max((sent + duration).0, Ordering::AcqRel);
        if before > 0 && sent.since(LeaseTime(before)) >= LAPSE {
            self.lapses.fetch_add(1, Ordering::AcqRel);
        }
    }
}

/// What the leader knows of one member's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Granted {
    applied: u64,
    until: LeaseTime,
    last_request: LeaseTime,
}

/// Whether a change has been applied by every member that may acknowledge publishes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Visibility {
    Yes,
    /// Some lease holder may lack the change. Check again on a member's report, or at this time.
    NotBefore(LeaseTime),
}

/// The leases that a leader has granted during one term.
#[derive(Debug)]
pub(super) struct Grantor {
    me: NodeId,
    lease: Duration,
    lag_max: Duration,
    elected_at: LeaseTime,
    /// The time by which all leases granted by earlier leaders have expired.
    settled_at: LeaseTime,
    /// The other nodes that may hold a lease from an earlier leader. `None` if that set is unknown.
    holders: Option<BTreeSet<NodeId>>,
    /// Send time of the latest heartbeat that a quorum acknowledged.
    confirmed: Option<LeaseTime>,
    /// Since when this leader has had uninterrupted contact with a quorum. Before that it may have
    /// been suspended, and so have missed lease requests.
    in_contact_since: LeaseTime,
    granted: BTreeMap<NodeId, Granted>,
    /// Members whose routes are being garbage-collected. They get no lease until they have applied
    /// the removal.
    collecting: BTreeSet<NodeId>,
    /// The highest Raft log index that this leader has declared applied by all lease holders. A
    /// member must have applied it to get a lease.
    released: u64,
    /// Log indexes that callers wait for all lease holders to apply, each with the wait's start
    /// time.
    waiting: BTreeMap<u64, LeaseTime>,
}

impl Grantor {
    /// Creates the lease bookkeeping of a leader that was elected, or restarted, at `now`.
    pub(super) fn new(
        me: NodeId,
        now: LeaseTime,
        lease: Duration,
        lag_max: Duration,
        holders: Option<BTreeSet<NodeId>>,
    ) -> Self {
        Self {
            me,
            lease,
            lag_max,
            elected_at: now,
            settled_at: now + lease,
            holders,
            confirmed: None,
            in_contact_since: now,
            granted: BTreeMap::new(),
            collecting: BTreeSet::new(),
            released: 0,
            waiting: BTreeMap::new(),
        }
    }

    /// Denies leases to members that have not applied index `last`, the end of the log at this
    /// leader's election, because the previous leader may have declared changes up to there as
    /// applied by all lease holders.
    pub(super) fn requiring_applied(self, last: u64) -> Self {
        Self { released: last, ..self }
    }

    /// Records that a quorum has answered the heartbeat that was sent at `sent`.
    pub(super) fn confirm(&mut self, sent: LeaseTime) {
        if self.confirmed.is_some_and(|last| sent.since(last) > self.lease) {
            self.in_contact_since = sent;
        }
        self.confirmed = self.confirmed.max(Some(sent));
    }

    /// Handles a lease request from `member`, which has applied the log up to `applied`. Returns
    /// the granted duration, or `None` if the lease is denied.
    pub(super) fn renew(
        &mut self,
        now: LeaseTime,
        member: NodeId,
        applied: u64,
    ) -> Option<Duration> {
        let unknown = Granted { applied: 0, until: now, last_request: now };
        let known = self.granted.entry(member).or_insert(unknown);
        known.last_request = now;
        // Overwrite instead of taking the maximum: a restart can lower a member's applied index.
        known.applied = applied;
        let overdue = self
            .waiting
            .iter()
            .rev()
            .find(|(_, since)| now.since(**since) >= self.lag_max)
            .map_or(0, |(index, _)| *index);
        if known.applied < self.released.max(overdue) || self.collecting.contains(&member) {
            return None;
        }
        let confirmed = self.confirmed?;
        let held = (confirmed + held_for(self.lease)).since(now);
        if held.is_zero() {
            return None;
        }
        known.until = known.until.max(confirmed + self.lease);
        Some(held)
    }

    /// How long `member` has been without a lease from this or any earlier leader.
    pub(super) fn without_lease(&self, now: LeaseTime, member: NodeId) -> Duration {
        let ended = self.granted.get(&member).map_or(self.settled_at, |known| known.until);
        now.since(ended.max(self.settled_at).max(self.in_contact_since))
    }

    /// Returns whether the routes of `member` may be garbage-collected now. If so, the member gets
    /// no lease until [`Grantor::collected`] reports the log index of the removal and the member
    /// has applied it (P5: a lease holder's routes are never collected).
    pub(super) fn begin_collecting(
        &mut self,
        now: LeaseTime,
        member: NodeId,
        after: Duration,
    ) -> bool {
        let in_contact = self.confirmed.is_some_and(|last| now.since(last) <= self.lease);
        let is_gone = self.without_lease(now, member) >= after;
        let due = in_contact && is_gone && now >= self.settled_at + after;
        due && self.collecting.insert(member)
    }

    /// Records that the removal of `member`'s routes was applied at Raft log `index`, so that the
    /// member may get a lease again once it has applied that index. `None` means that no removal
    /// was written to the log.
    pub(super) fn collected(&mut self, member: NodeId, index: Option<u64>) {
        self.collecting.remove(&member);
        self.released = self.released.max(index.unwrap_or(0));
    }

    /// Whether all lease holders have applied the change at `index`, which the leader has already
    /// applied. The member `without` is ignored if it has stopped sending lease requests.
    pub(super) fn visible(
        &mut self,
        now: LeaseTime,
        index: u64,
        without: Option<NodeId>,
    ) -> Visibility {
        let silent_at = without.map(|member| self.last_request(member) + SILENT);
        let without = without.filter(|_| silent_at.is_some_and(|at| at <= now));
        let behind = if now < self.settled_at && !self.all_have(index, without) {
            Some(self.settled_at)
        } else {
            let holds = |known: &Granted| known.until > now && known.applied < index;
            let others = self.granted.iter().filter(|(member, known)| {
                **member != self.me && Some(**member) != without && holds(known)
            });
            others.map(|(_, known)| known.until).max()
        };
        match behind {
            Some(until) => {
                self.waiting.entry(index).or_insert(now);
                let silent_at = silent_at.filter(|at| *at > now);
                Visibility::NotBefore(silent_at.map_or(until, |at| at.min(until)))
            }
            None => {
                self.released = self.released.max(index);
                self.waiting = self.waiting.split_off(&(index + 1));
                Visibility::Yes
            }
        }
    }

    /// Whether `member` has stopped asking for its lease.
    pub(super) fn is_silent(&self, now: LeaseTime, member: NodeId) -> bool {
        now.since(self.last_request(member)) >= SILENT
    }

    /// Time of `member`'s last lease request, or of this leader's election if it has sent none.
    fn last_request(&self, member: NodeId) -> LeaseTime {
        self.granted.get(&member).map_or(self.elected_at, |known| known.last_request)
    }

    /// Whether every node that may hold a lease from an earlier leader has reported applying
    /// `index`.
    fn all_have(&self, index: u64, without: Option<NodeId>) -> bool {
        let has = |member| self.granted.get(member).is_some_and(|known| known.applied >= index);
        let holders = self.holders.as_ref();
        holders.is_some_and(|all| all.iter().all(|member| Some(*member) == without || has(member)))
    }
}

#[cfg(test)]
mod tests;
