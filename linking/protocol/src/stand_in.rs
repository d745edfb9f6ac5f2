//! Decides whether another node stands in for the leader as the runner of a cluster link, and so syncs
//! its retained messages and sends its claims and logins.
//!
//! Each link has its own stand-in, and the leadership never moves. As after a change of leader, two
//! runners may overlap briefly.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};

use crate::reason::ReasonWord;

/// Key prefix of the settings that hold each link's stand-in; the link's name follows it.
pub const STAND_INS: &str = "links.stand_in/";
/// How long a runner may fail before it is replaced. After an outage of the remote, the nodes do not all
/// reconnect at the same moment.
const REPLACE_AFTER: Duration = Duration::from_secs(5);
/// How long the leader must reach the remote before it relieves a working stand-in.
const RETURN_AFTER: Duration = Duration::from_secs(60);
/// How long other nodes are preferred to one that has failed to send logins. Only the runner sends them,
/// so a replaced node cannot tell whether its path has been repaired.
const AVOID_FOR: Duration = Duration::from_secs(600);

/// Whether a node could do the work of a link's runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reach {
    No,
    /// It is connected, but has recently failed to send logins.
    Avoided,
    Yes,
}

/// The nodes that may be the runner. Avoided ones count only if no other reaches the remote.
pub fn candidates(nodes: &[(u64, Reach)]) -> BTreeSet<u64> {
    let best = if nodes.iter().any(|it| it.1 == Reach::Yes) { Reach::Yes } else { Reach::Avoided };
    nodes.iter().filter(|it| it.1 == best).map(|it| it.0).collect()
}

/// One node's failures to send logins while its route replication works, as on a path that loses only
/// large packets.
#[derive(Debug, Default)]
pub struct PathFailures {
    /// Identifies the route connection during which the last attempt failed.
    online_since: Option<SystemTime>,
    avoided_until: Option<Instant>,
}

impl PathFailures {
    /// Records a failed attempt. An outage of the whole line ends at most one attempt whose hello was
    /// answered, so only a second such failure during one route connection counts. A refusal never does,
    /// because every node would get it.
    pub fn failed(
        &mut self,
        now: Instant,
        online_since: SystemTime,
        word: ReasonWord,
        is_hello_answered: bool,
    ) {
        use ReasonWord::{ConnectionLost, KeepAliveTimeout, UnackedTooLong};
        if is_hello_answered
            && matches!(word, ConnectionLost | KeepAliveTimeout | UnackedTooLong)
            && self.online_since.replace(online_since) == Some(online_since)
        {
            self.avoided_until = Some(now + AVOID_FOR);
        }
    }

    pub fn succeeded(&mut self) {
        *self = Self::default();
    }

    /// Whether another node should be the runner.
    pub fn is_failing(&self, now: Instant) -> bool {
        self.avoided_until.is_some_and(|until| now < until)
    }
}

/// The leader's state for one link.
#[derive(Debug, Default)]
pub struct StandIn {
    /// The delay of the pending change, and since when that change has been wanted.
    pending: Option<(Duration, Instant)>,
}

impl StandIn {
    /// Returns the stand-in that the link should have now, given the `recorded` one and the nodes that
    /// are `reaching` the remote. Call it about once a second.
    pub fn decide(
        &mut self,
        now: Instant,
        leader: u64,
        recorded: Option<u64>,
        reaching: &BTreeSet<u64>,
    ) -> Option<u64> {
        let working = recorded.filter(|it| reaching.contains(it));
        let wanted = working.or(reaching.first().copied()).filter(|_| !reaching.contains(&leader));
        let delay = if working.is_some() { RETURN_AFTER } else { REPLACE_AFTER };
        let since = self.pending.take().filter(|it| it.0 == delay).map_or(now, |it| it.1);
        if wanted == recorded || now >= since + delay {
            return wanted;
        }
        self.pending = Some((delay, since));
        recorded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: u64 = 1;

    /// Plays phases, each with its seconds and the nodes that reach the remote. Returns the second and
    /// the new stand-in of each change.
    fn changes(phases: &[(usize, &[u64])]) -> Vec<(u64, Option<u64>)> {
        let (start, mut machine) = (Instant::now(), StandIn::default());
        let (mut recorded, mut changes) = (None, Vec::new());
        let seconds = phases.iter().flat_map(|(seconds, nodes)| vec![*nodes; *seconds]);
        for (second, nodes) in (0..).zip(seconds) {
            let now = start + Duration::from_secs(second);
            let next = machine.decide(now, LEADER, recorded, &nodes.iter().copied().collect());
            if std::mem::replace(&mut recorded, next) != next {
                changes.push((second, next));
            }
        }
        changes
    }

    #[test]
    fn stand_in_serves_until_the_leader_has_reached_the_remote_for_a_minute() {
        let phases = [(10, &[3][..]), (90, &[2, 3]), (100, &[1, 2, 3])];
        assert_eq!(changes(&phases), [(5, Some(3)), (160, None)]);
    }

    #[test]
    fn node_that_repeatedly_fails_to_send_logins_is_avoided_for_a_while() {
        let (mut failures, now) = (PathFailures::default(), Instant::now());
        for is_failing in [false, true] {
            failures.failed(now, SystemTime::UNIX_EPOCH, ReasonWord::UnackedTooLong, true);
            assert_eq!(failures.is_failing(now), is_failing);
        }
        assert!(!failures.is_failing(now + AVOID_FOR));
        failures.succeeded();
        assert!(!failures.is_failing(now));
    }

    #[test]
    fn outages_and_refusals_are_not_blamed_on_the_path_of_a_node() {
        let (mut failures, now) = (PathFailures::default(), Instant::now());
        for second in 0..3 {
            let since = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
            failures.failed(now, since, ReasonWord::UnackedTooLong, true);
            failures.failed(now, since, ReasonWord::ServerBusy, true);
            assert!(!failures.is_failing(now));
        }
    }

    #[test]
    fn outage_that_the_route_connection_survives_is_not_blamed_on_the_node() {
        let (mut failures, now) = (PathFailures::default(), Instant::now());
        failures.failed(now, SystemTime::UNIX_EPOCH, ReasonWord::UnackedTooLong, true);
        for word in [ReasonWord::ConnectTimeout, ReasonWord::UnackedTooLong] {
            failures.failed(now, SystemTime::UNIX_EPOCH, word, false);
            assert!(!failures.is_failing(now));
        }
    }

    #[test]
    fn avoided_nodes_are_candidates_only_if_no_other_reaches_the_remote() {
        use Reach::{Avoided, No, Yes};
        assert_eq!(candidates(&[(1, No), (2, Avoided), (3, Yes)]), [3].into());
        assert_eq!(candidates(&[(1, No), (2, Avoided), (3, Avoided)]), [2, 3].into());
        assert!(candidates(&[(1, No)]).is_empty());
    }

    #[test]
    fn outage_of_the_remote_changes_nothing() {
        assert_eq!(changes(&[(3, &[2]), (600, &[]), (4, &[2, 3]), (100, &[1, 2, 3])]), []);
    }

    #[test]
    fn leader_with_an_unsteady_connection_does_not_take_the_link_back() {
        let phases = [(10, &[2][..]), (50, &[1, 2])].repeat(10);
        assert_eq!(changes(&phases), [(5, Some(2))]);
    }

    #[test]
    fn failed_stand_in_is_replaced_by_the_leader_or_another_node() {
        for (reaching, next) in [(&[1, 3][..], None), (&[3], Some(3)), (&[], None)] {
            let phases = [(10, &[2][..]), (10, &[1, 2]), (100, reaching)];
            assert_eq!(changes(&phases), [(5, Some(2)), (25, next)]);
        }
    }
}
