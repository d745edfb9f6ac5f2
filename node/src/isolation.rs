//! `cluster.disconnect_when_isolated`: a node that is cut off disconnects its persistent clients,
//! because other nodes may be serving their sessions (docs/guarantees.md).

use std::time::{Duration, Instant};

use spanmq_config::Config;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::{MemberStatus, RaftNode};
use spanmq_supervisor::Supervisor;

const PERIOD: Duration = Duration::from_secs(1);

/// Decides whether this node has been cut off for long enough.
#[derive(Debug)]
struct Isolation {
    lost_after: Duration,
    since: Option<Instant>,
}

impl Isolation {
    /// Returns whether, for all of `lost_after`, this node has had no lease and the voters that it
    /// cannot reach have been a majority.
    fn check(&mut self, now: Instant, has_lease: bool, members: &[MemberStatus]) -> bool {
        let is_cut_off = !has_lease && spanmq_raft::is_cut_off(members);
        self.since = is_cut_off.then(|| self.since.unwrap_or(now));
        self.since.is_some_and(|since| now - since >= self.lost_after)
    }
}

/// Starts the task that applies the setting, if it is on.
pub(crate) fn watch(
    raft: &RaftNode,
    broker: &BrokerHandle,
    config: &Config,
    supervisor: &Supervisor,
) {
    if config.cluster.disconnect_when_isolated {
        let (raft, broker, lost_after) = (raft.clone(), broker.clone(), config.cluster.lost_after);
        supervisor.spawn("isolation", move || monitor(raft.clone(), broker.clone(), lost_after));
    }
}

async fn monitor(raft: RaftNode, broker: BrokerHandle, lost_after: Duration) {
    let mut isolation = Isolation { lost_after, since: None };
    loop {
        tokio::time::sleep(PERIOD).await;
        let status = raft.status();
        if isolation.check(Instant::now(), status.lease_held, &status.members)
            && let clients @ 1.. = broker.disconnect_isolated().await
        {
            tracing::warn!(
                clients,
                "this node has been cut off from a majority for cluster.lost_after, and has \
                 disconnected its persistent clients (cluster.disconnect_when_isolated)"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST_AFTER: Duration = Duration::from_secs(60);

    /// One member per letter: a voter (`v`) or learner (`l`), in upper case if it is reachable.
    fn members(letters: &str) -> Vec<MemberStatus> {
        let member = |letter: char| MemberStatus {
            id: 0,
            name: String::new(),
            addr: String::new(),
            voter: letter.eq_ignore_ascii_case(&'v'),
            reachable: letter.is_uppercase(),
        };
        letters.chars().map(member).collect()
    }

    #[test]
    fn node_is_isolated_only_if_the_unreachable_voters_are_a_majority() {
        let is_isolated = |has_lease, letters| {
            let mut isolation = Isolation { lost_after: Duration::ZERO, since: None };
            isolation.check(Instant::now(), has_lease, &members(letters))
        };
        for letters in ["Vvv", "VVvvv", "Vvvv", "Lv", "VvvLL"] {
            assert!(is_isolated(false, letters) && !is_isolated(true, letters), "{letters}");
        }
        for letters in ["V", "Vv", "VVv", "VVvv", "Vvll"] {
            assert!(!is_isolated(false, letters), "{letters}");
        }
    }

    #[test]
    fn contact_with_a_majority_restarts_the_wait() {
        let (mut isolation, start) =
            (Isolation { lost_after: LOST_AFTER, since: None }, Instant::now());
        let mut check = |second| {
            let members = members(if second == 59 { "VVv" } else { "Vvv" });
            isolation.check(start + Duration::from_secs(second), false, &members)
        };
        assert_eq!((0..200).find(|second| check(*second)), Some(120));
    }
}
