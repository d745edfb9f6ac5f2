//! Decides when a link leaves an owner that alone does not reach the remote.
//!
//! Only the owner connects, so its failure looks like an outage of the remote. To tell them apart, the
//! leader has all nodes dial the remote, without a login. The link moves if the owner fails in two
//! consecutive tests that another node passes.
//!
//! Every node follows the moves, so that a new leader also knows which nodes to avoid.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Assignment, Health, View};
use crate::reason::{NO_CONNACK, Reason, ReasonWord};

/// How long the owner must fail before the first test.
const TEST_AFTER: Duration = Duration::from_secs(15);
/// Timeout of a test. Below [`TEST_AFTER`], so that no result is taken for that of a later outage.
pub const TEST_LIMIT: Duration = Duration::from_secs(14);
/// The pause before the test that confirms a result.
const CONFIRM_AFTER: Duration = Duration::from_secs(10);
/// The longest pause between the tests of an outage, and the pause between those of avoided nodes.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// What the owner of a link reports about its way to the remote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    Online,
    /// Nothing answers at the remote's address.
    Missing,
    /// The link is starting, or has failed for a reason that another owner would meet too.
    Other,
}

impl Contact {
    /// The contact of a link that is down for `reason`.
    pub fn of_failure(reason: &Reason) -> Self {
        use ReasonWord::{ConnectTimeout, ConnectionRefused, NameNotFound, Unreachable};
        let is_accepted = reason.detail.as_ref().is_some_and(|it| it.contains(NO_CONNACK));
        match reason.word {
            ConnectTimeout if is_accepted => Self::Other,
            ConnectTimeout | ConnectionRefused | NameNotFound | Unreachable => Self::Missing,
            _ => Self::Other,
        }
    }
}

/// One node's knowledge of the paths to the remotes, by link name.
#[derive(Debug, Default)]
pub struct Paths(BTreeMap<String, Path>);

#[derive(Debug)]
struct Path {
    owner: u64,
    outage: Option<Outage>,
    /// Former owners that did not reach the remote, and have passed no test since.
    avoided: BTreeSet<u64>,
    /// The last of them, until the link is online. If its successor fails too, it was not at fault.
    unproven: Option<u64>,
    retest_at: Instant,
}

/// A time in which the owner's contact is missing without a break.
#[derive(Debug)]
struct Outage {
    since: Instant,
    test_at: Instant,
    pause: Duration,
    is_tested: bool,
    /// The nodes that have passed the last test, if the owner has failed it.
    passed: BTreeSet<u64>,
}

impl Paths {
    /// Follows the links' owners and their `contacts`. Call it on every node, about twice a second.
    pub fn observe(&mut self, now: Instant, view: &View, contacts: &BTreeMap<String, Contact>) {
        self.0.retain(|link, _| view.links.contains(link));
        for (link, owner) in view.owned() {
            let path = self.0.entry(link.clone()).or_insert_with(|| Path {
                owner: owner.node,
                outage: None,
                avoided: BTreeSet::new(),
                unproven: None,
                retest_at: now,
            });
            path.avoided.retain(|node| view.members.contains_key(node));
            path.observe(now, owner.node, contacts.get(link).copied().unwrap_or(Contact::Other));
        }
    }

    /// The nodes that are known not to reach a remote, for [`View::avoided`].
    pub fn avoided(&self) -> BTreeMap<String, BTreeSet<u64>> {
        let paths = self.0.iter().filter(|(_, it)| !it.avoided.is_empty());
        paths.map(|(link, it)| (link.clone(), it.avoided.clone())).collect()
    }

    /// On the leader, begins the most overdue test, confirmations first. Returns its link and the nodes
    /// that should dial.
    pub fn next_test(&mut self, now: Instant, view: &View) -> Option<(String, BTreeSet<u64>)> {
        let has_other = |path: &Path| view.nodes(Health::Ready).any(|node| node != path.owner);
        let paths = self.0.iter_mut().filter(|(_, it)| has_other(it));
        let due = paths.filter(|(_, it)| it.test_at().is_some_and(|at| at <= now));
        let (link, path) = due.min_by_key(|(_, it)| (!it.awaits_confirmation(), it.test_at()))?;
        let Some(outage) = &mut path.outage else {
            path.retest_at = now + PAUSE_MAX;
            return Some((link.clone(), path.avoided.clone()));
        };
        outage.pause = (outage.pause * 2).min(PAUSE_MAX);
        (outage.test_at, outage.is_tested) = (now + outage.pause, true);
        Some((link.clone(), view.nodes(Health::Ready).chain([path.owner]).collect()))
    }

    /// Takes whether each node that has answered a test reaches the remote. Returns the move to record.
    pub fn tested(
        &mut self,
        now: Instant,
        view: &View,
        link: &str,
        answers: &BTreeMap<u64, bool>,
    ) -> Option<Assignment> {
        let (path, owner) = (self.0.get_mut(link)?, view.owners.get(link)?.node);
        path.avoided.retain(|node| answers.get(node) != Some(&true));
        let outage = path.outage.as_mut().filter(|it| it.is_tested && path.owner == owner)?;
        let has_failed = answers.get(&owner) == Some(&false);
        let passed = answers.iter().filter(|(_, reaches)| **reaches && has_failed);
        let before = std::mem::replace(&mut outage.passed, passed.map(|it| *it.0).collect());
        if before.is_empty() && !outage.passed.is_empty() {
            outage.test_at = now + CONFIRM_AFTER;
        }
        let ready = view.counts(Health::Ready).into_iter();
        let proven = ready.filter(|(it, _)| before.contains(it) && outage.passed.contains(it));
        let (node, _) = proven.min_by_key(|(_, count)| *count)?;
        Some((link.to_owned(), Some(node)))
    }
}

impl Path {
    fn observe(&mut self, now: Instant, owner: u64, contact: Contact) {
        let has_lasted = self.outage.as_ref().is_some_and(|it| now >= it.since + TEST_AFTER);
        if owner != self.owner {
            if has_lasted {
                self.avoided.insert(self.owner);
                (self.unproven, self.retest_at) = (Some(self.owner), now + PAUSE_MAX);
            }
            (self.owner, self.outage) = (owner, None);
            self.avoided.remove(&owner);
            return;
        }
        if contact == Contact::Online {
            self.unproven = None;
        }
        if let Some(node) = self.unproven.take_if(|_| has_lasted) {
            self.avoided.remove(&node);
        }
        let begin = || Outage {
            since: now,
            test_at: now + TEST_AFTER,
            pause: TEST_AFTER,
            is_tested: false,
            passed: BTreeSet::new(),
        };
        let outage = self.outage.take();
        self.outage = (contact == Contact::Missing).then(|| outage.unwrap_or_else(begin));
    }

    fn awaits_confirmation(&self) -> bool {
        self.outage.as_ref().is_some_and(|it| !it.passed.is_empty())
    }

    fn test_at(&self) -> Option<Instant> {
        let retest_at = (!self.avoided.is_empty()).then_some(self.retest_at);
        self.outage.as_ref().map(|it| it.test_at).or(retest_at)
    }
}
