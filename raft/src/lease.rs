//! Leases: which members may acknowledge publishes, and when a subscription is visible to all of
//! them (docs/guarantees.md). Pure: time comes in as an argument.
//!
//! Why it is safe. A member's lease counts from when it *sent* the request, the leader's record of
//! it from when it arrived, so the member's ends first. Whoever holds one counts four fifths of what
//! all others wait ([`held_for`]): two clocks that are being set right may go 8 % too fast and 8 % too
//! slow. A grant never reaches further than one lease after the leader last knew a quorum behind it. A new leader does not know the leases of an
//! older one: for one whole lease from its election it lets nobody answer before every member has
//! told it that it has applied the change. A member that lags behind what was released gets none.
//!
//! A member that is silent may be left out: the dead owner of a session that goes on elsewhere. What
//! it still acknowledges lies in its own copy of the session, and follows that.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Add,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use crate::types::NodeId;

/// Default length of a lease: what all others wait.
pub const LEASE: Duration = Duration::from_secs(3);

/// How long whoever holds a lease, the leader too, counts on it.
pub(crate) fn held_for(lease: Duration) -> Duration {
    lease * 4 / 5
}
/// How long a member may lag before its lease is no longer renewed.
pub const LAG_MAX: Duration = Duration::from_secs(1);

/// A lease that was gone for so long counts as a lapse. Shorter than `RaftOptions::gone_after`, by
/// more than an answer of the leader takes.
const LAPSE: Duration = Duration::from_secs(1);

/// Members ask every tenth of a lease, so one that was not heard for so long is dead or cut off.
const SILENT: Duration = Duration::from_millis(600);

/// A point on the clock that also counts while the machine is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LeaseTime(u64);

impl LeaseTime {
    /// Now, in milliseconds since boot.
    pub fn now() -> Self {
        Self(spanmq_clock::Instant::now().since_boot_ms())
    }

    /// Time from `earlier` to this; zero if that is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for LeaseTime {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration.as_millis() as u64)
    }
}

/// The lease of this node. Read on each acknowledgement, so it is one atomic number.
#[derive(Debug, Default)]
pub struct HeldLease {
    until: AtomicU64,
    lapses: AtomicU64,
}

impl HeldLease {
    /// Whether this node may acknowledge what it matched before `now`.
    pub fn is_held(&self, now: LeaseTime) -> bool {
        now.0 < self.until.load(Ordering::Acquire)
    }

    /// How often the lease came back after it had been gone for a second or longer. The leader may
    /// have collected this node's routes meanwhile: they have to be told again.
    pub fn lapses(&self) -> u64 {
        self.lapses.load(Ordering::Acquire)
    }

    /// A grant that was asked for at `sent`. Grants come late and out of order; the longest counts.
    pub(crate) fn granted(&self, sent: LeaseTime, duration: Duration) {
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
    heard: LeaseTime,
}

/// Whether a change is visible on every member that may acknowledge.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    Yes,
    /// Not before somebody reports progress, or this time comes.
    NotBefore(LeaseTime),
}

/// The leases that a leader has given, for one term of leadership.
#[derive(Debug)]
pub(crate) struct Grantor {
    me: NodeId,
    lease: Duration,
    lag_max: Duration,
    elected_at: LeaseTime,
    /// Leases of earlier leaders have ended here.
    settled_at: LeaseTime,
    /// Who else may hold one until then. `None`: also others, whom we do not know.
    holders: Option<BTreeSet<NodeId>>,
    /// A quorum stood behind us at this time, or later.
    confirmed: Option<LeaseTime>,
    /// Since when we have heard the others without a break: a machine that slept was deaf.
    listens_since: LeaseTime,
    granted: BTreeMap<NodeId, Granted>,
    /// Members whose routes are being collected: no lease until they have applied that.
    collecting: BTreeSet<NodeId>,
    /// Somebody was told that changes up to here are visible.
    released: u64,
    /// Changes whose visibility is waited for, and since when.
    waiting: BTreeMap<u64, LeaseTime>,
}

impl Grantor {
    /// For a leader that was elected, or restarted, at `now`.
    pub(crate) fn new(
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
            listens_since: now,
            granted: BTreeMap::new(),
            collecting: BTreeSet::new(),
            released: 0,
            waiting: BTreeMap::new(),
        }
    }

    /// The leader before may have let changes be answered up to `last`, the end of the log at the
    /// election: nobody gets a lease who has not applied them.
    pub(crate) fn behind(self, last: u64) -> Self {
        Self { released: last, ..self }
    }

    /// A quorum has answered a heartbeat that was sent at `sent`.
    pub(crate) fn confirm(&mut self, sent: LeaseTime) {
        if self.confirmed.is_some_and(|last| sent.since(last) > self.lease) {
            self.listens_since = sent;
        }
        self.confirmed = self.confirmed.max(Some(sent));
    }

    /// A member asks for its lease and tells how far it has applied. Returns for how long.
    pub(crate) fn renew(
        &mut self,
        now: LeaseTime,
        member: NodeId,
        applied: u64,
    ) -> Option<Duration> {
        let unknown = Granted { applied: 0, until: now, heard: now };
        let known = self.granted.entry(member).or_insert(unknown);
        known.heard = now;
        // Not the highest so far: a member that has restarted may have less than it had.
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

    /// How long `member` has been without a lease, whoever gave it.
    pub(crate) fn without_lease(&self, now: LeaseTime, member: NodeId) -> Duration {
        let ended = self.granted.get(&member).map_or(self.settled_at, |known| known.until);
        now.since(ended.max(self.settled_at).max(self.listens_since))
    }

    /// Whether the routes of `member` may be collected now. If so it gets no lease until
    /// [`Grantor::collected`] says where that stands in the log, and it has applied that
    /// (P5: no route of a lease holder is ever collected).
    pub(crate) fn begin_collecting(
        &mut self,
        now: LeaseTime,
        member: NodeId,
        after: Duration,
    ) -> bool {
        let listens = self.confirmed.is_some_and(|last| now.since(last) <= self.lease);
        let is_gone = self.without_lease(now, member) >= after;
        let due = listens && is_gone && now >= self.settled_at + after;
        due && self.collecting.insert(member)
    }

    /// The collection of `member` was applied at `index`, or failed.
    pub(crate) fn collected(&mut self, member: NodeId, index: Option<u64>) {
        self.collecting.remove(&member);
        self.released = self.released.max(index.unwrap_or(0));
    }

    /// Whether the change at `index`, which is applied here, is applied on all that hold a lease,
    /// but for `without`, once that is silent.
    pub(crate) fn visible(
        &mut self,
        now: LeaseTime,
        index: u64,
        without: Option<NodeId>,
    ) -> Visibility {
        let silent_at = without.map(|member| self.heard(member) + SILENT);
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

    /// When `member` last asked; at the latest when we were elected.
    fn heard(&self, member: NodeId) -> LeaseTime {
        self.granted.get(&member).map_or(self.elected_at, |known| known.heard)
    }

    /// Whether everybody with a lease of an earlier leader has told us that it has applied `index`.
    fn all_have(&self, index: u64, without: Option<NodeId>) -> bool {
        let has = |member| self.granted.get(member).is_some_and(|known| known.applied >= index);
        let holders = self.holders.as_ref();
        holders.is_some_and(|all| all.iter().all(|member| Some(*member) == without || has(member)))
    }
}

#[cfg(test)]
mod tests;
