//! Decides whether another node stands in for the leader as the runner of a cluster link, and so syncs
//! its retained messages and sends its claims and logins.
//!
//! Each link has its own stand-in, and the leadership never moves. As after a change of leader, two
//! runners may overlap briefly.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Key prefix of the settings that hold each link's stand-in; the link's name follows it.
pub const STAND_INS: &str = "links.stand_in/";
/// How long a runner may fail before it is replaced. After an outage of the remote, the nodes do not all
/// reconnect at the same moment.
const REPLACE_AFTER: Duration = Duration::from_secs(5);
/// How long the leader must reach the remote before it relieves a working stand-in.
const RETURN_AFTER: Duration = Duration::from_secs(60);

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
