//! Decides whether a majority may be running without a node that has no lease, and when that node
//! disconnects its clients (decision 93). The caller collects the evidence.

use std::time::{Duration, Instant};

/// What this node has just learnt about another voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// Its cluster port refuses TCP connections, so its process does not run.
    Stopped,
    /// It says that it works with no leader, or with this node as its leader.
    Leaderless,
    /// It works with another leader, or is connected and has not answered.
    Connected,
    /// It is not connected, for any other reason than a refusal.
    Silent,
}

/// This node's situation at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Surroundings<'a> {
    /// Whether this node votes.
    pub is_voter: bool,
    /// One entry for each other voter.
    pub others: &'a [Evidence],
    /// Whether the last change of members may be uncommitted. The others may then still use the
    /// previous set of voters, which has one more or one fewer.
    pub is_changing: bool,
}

impl Surroundings<'_> {
    /// Whether the voters that may be at work are enough to go on without this node.
    pub fn may_have_majority(&self) -> bool {
        let unknown = usize::from(self.is_changing);
        let working = self.count(&[Evidence::Connected, Evidence::Silent]);
        working + unknown > (self.voters() + unknown) / 2
    }

    /// Whether the voters that are not connected are a majority, even if they refuse connections.
    fn is_majority_unreachable(&self) -> bool {
        self.count(&[Evidence::Stopped, Evidence::Silent]) > self.voters() / 2
    }

    fn voters(&self) -> usize {
        self.others.len() + usize::from(self.is_voter)
    }

    fn count(&self, kinds: &[Evidence]) -> usize {
        self.others.iter().filter(|it| kinds.contains(it)).count()
    }
}

/// What follows for a node without a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Isolation {
    /// Whether a majority may be running without this node, so that its routes may be outdated.
    pub is_cut_off: bool,
    /// Whether the node must disconnect its clients.
    pub disconnects: bool,
    /// How long the node has been seen without a lease.
    pub lasted: Duration,
}

/// Follows a node through the times without a lease.
#[derive(Debug)]
pub struct IsolationWatch {
    lost_after: Duration,
    /// `cluster.disconnect_when_isolated`, if it is set.
    disconnect: Option<bool>,
    without_lease_since: Option<Instant>,
    /// Since when there has been a reason to disconnect, without a break.
    isolated_since: Option<Instant>,
}

impl IsolationWatch {
    /// With `disconnect` set to false, the node keeps its clients. With true, it also disconnects them
    /// if the missing majority refuses connections, which a firewall can do too.
    pub fn new(lost_after: Duration, disconnect: Option<bool>) -> Self {
        Self { lost_after, disconnect, without_lease_since: None, isolated_since: None }
    }

    /// Notes that the node has its lease.
    pub fn reset(&mut self) {
        (self.without_lease_since, self.isolated_since) = (None, None);
    }

    /// Judges a node that has no lease at `now`.
    pub fn judge(&mut self, now: Instant, surroundings: Surroundings<'_>) -> Isolation {
        let is_cut_off = surroundings.may_have_majority();
        let is_isolated = match self.disconnect {
            None => is_cut_off,
            Some(true) => is_cut_off || surroundings.is_majority_unreachable(),
            Some(false) => false,
        };
        self.isolated_since = is_isolated.then(|| self.isolated_since.unwrap_or(now));
        Isolation {
            is_cut_off,
            disconnects: self.isolated_since.is_some_and(|since| now - since >= self.lost_after),
            lasted: now - *self.without_lease_since.get_or_insert(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Evidence::{Connected, Leaderless, Silent, Stopped};
    use super::*;

    const LOST_AFTER: Duration = Duration::from_secs(60);

    fn voter(others: &[Evidence]) -> Surroundings<'_> {
        Surroundings { is_voter: true, others, is_changing: false }
    }

    /// The first second at which a node disconnects its clients, within 200 s.
    fn disconnects_at(setting: Option<bool>, others: impl Fn(u64) -> [Evidence; 2]) -> Option<u64> {
        let (mut watch, start) = (IsolationWatch::new(LOST_AFTER, setting), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        (0..200).find(|second| watch.judge(at(*second), voter(&others(*second))).disconnects)
    }

    #[test]
    fn node_is_cut_off_if_the_voters_that_may_work_are_a_majority() {
        let cut_off: [&[Evidence]; 4] = [
            &[Silent, Silent],
            &[Silent, Connected],
            &[Connected, Connected],
            &[Silent, Silent, Silent, Stopped],
        ];
        let ruled_out: [&[Evidence]; 7] = [
            &[],
            &[Silent],
            &[Stopped, Stopped],
            &[Silent, Stopped],
            &[Silent, Leaderless],
            &[Silent, Silent, Leaderless],
            &[Silent, Silent, Stopped, Stopped],
        ];
        for others in cut_off {
            assert!(voter(others).may_have_majority(), "{others:?}");
        }
        for others in ruled_out {
            assert!(!voter(others).may_have_majority(), "{others:?}");
        }
    }

    #[test]
    fn single_voter_is_a_majority_without_a_learner() {
        let learner = |others| Surroundings { is_voter: false, ..voter(others) };
        assert!(learner(&[Silent]).may_have_majority());
        assert!(!learner(&[Stopped]).may_have_majority());
    }

    #[test]
    fn uncommitted_change_counts_a_voter_that_may_not_have_left() {
        let changing = |others| Surroundings { is_changing: true, ..voter(others) };
        assert!(changing(&[Silent]).may_have_majority());
        assert!(!changing(&[Stopped]).may_have_majority());
        assert!(!changing(&[]).may_have_majority());
    }

    #[test]
    fn setting_overrides_whether_clients_are_disconnected() {
        let of = |setting| [Silent, Stopped].map(|it| disconnects_at(setting, |_| [it; 2]));
        assert_eq!(of(None), [Some(60), None]);
        assert_eq!(of(Some(true)), [Some(60), Some(60)]);
        assert_eq!(of(Some(false)), [None, None]);
    }

    #[test]
    fn evidence_against_a_majority_restarts_the_wait() {
        let others = |second| [Silent, if second == 59 { Stopped } else { Silent }];
        assert_eq!(disconnects_at(None, others), Some(120));
    }

    #[test]
    fn lease_restarts_the_wait() {
        let (mut watch, start) = (IsolationWatch::new(LOST_AFTER, None), Instant::now());
        watch.judge(start, voter(&[Silent; 2]));
        watch.reset();
        let later = watch.judge(start + LOST_AFTER, voter(&[Silent; 2]));
        assert_eq!((later.disconnects, later.lasted), (false, Duration::ZERO));
    }
}
