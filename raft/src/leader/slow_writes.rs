//! Tells the voters that this leader is silent because it waits for its disk.
//!
//! openraft sends no heartbeat during a write to the log. Each voter decides for itself whether to
//! wait for it (`election`).

use std::time::Duration;

use bytes::Bytes;

use super::Leadership;
use crate::consensus::Topology;
use crate::kinds;

/// A write that takes this long hangs, and even a slow voter would be the better leader.
const HUNG: Duration = Duration::from_secs(10);

impl Leadership {
    /// Task that sends [`kinds::WRITING`] in place of each heartbeat that a slow write holds up.
    pub(crate) async fn announce_slow_writes(&self) {
        let (log, heartbeat) = (self.consensus.log(), self.options.heartbeat);
        let mut topology = self.consensus.watch_topology();
        let has_followers =
            |it: &Topology| it.leads_in.is_some() && self.consensus.member_count() > 1;
        while topology.wait_for(has_followers).await.is_ok() {
            if log.writes().running_for().is_none() {
                log.write_began().await;
            }
            tokio::time::sleep(heartbeat).await;
            let is_slow = log.writes().running_for().is_some_and(|it| is_slow(it, heartbeat));
            if is_slow && self.takes_changes() && !log.disk_full() {
                let (voters, limit) = (self.port.known().voters(), self.options.election);
                for peer in voters.into_iter().filter_map(|it| self.port.peer(it)) {
                    tokio::spawn(
                        async move { peer.raft(kinds::WRITING, Bytes::new(), limit).await },
                    );
                }
            }
        }
    }
}

/// Whether a write that has run for `time` delays the heartbeats, and may still end.
fn is_slow(time: Duration, heartbeat: Duration) -> bool {
    (heartbeat / 2..HUNG).contains(&time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_quick_write_nor_a_hanging_one_is_announced() {
        let is_announced = |ms| is_slow(Duration::from_millis(ms), Duration::from_millis(150));
        assert_eq!([20, 140, 9_000, 10_000].map(is_announced), [false, true, true, false]);
    }
}
