//! Stores which of this node's logins date from before the cluster's upgrade. `spanmq_state::leniency`
//! decides.

use std::sync::Arc;
use std::time::Duration;

use spanmq_raft::RaftNode;
use spanmq_state::leniency::{self, Check, Concerned};

use super::access::Access;

/// Interval between two comparisons of the marks with the configuration, which a reload may change.
const PERIOD: Duration = Duration::from_secs(1);

impl Access {
    /// The missing settings whose checks are skipped, because the cluster was upgraded.
    pub fn lenient_since_upgrade(&self, raft: &RaftNode) -> Vec<String> {
        let (logins, state) = (self.logins.load(), raft.state());
        let is_skipped = |check: &Check| leniency::applies(state.cluster(), *check, raft.id());
        let settings = Check::ALL.into_iter().filter(is_skipped).flat_map(|it| logins.settings(it));
        settings.filter(|(_, is_set)| !is_set).map(|(key, _)| key).collect()
    }

    /// Brings this node's marks up to date, and retries until that is stored. Call it before the node
    /// serves, because only its first configuration after the upgrade may count.
    pub async fn record_logins(&self, raft: &RaftNode) {
        let update = |check| {
            leniency::update(raft.state().cluster(), check, raft.id(), self.concerned_by(check))
        };
        loop {
            let commands = Vec::from_iter(Check::ALL.into_iter().flat_map(update));
            if commands.is_empty() || raft.propose(commands).await.is_ok() {
                return;
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    pub(crate) async fn follow_logins(self: Arc<Self>, raft: RaftNode) {
        loop {
            spanmq_supervisor::next_tick(PERIOD).await;
            self.record_logins(&raft).await;
        }
    }

    fn concerned_by(&self, check: Check) -> Concerned {
        match self.logins.load().settings(check).into_iter().map(|(_, is_set)| is_set).min() {
            None => Concerned::Absent,
            Some(true) => Concerned::WithSetting,
            Some(false) => Concerned::WithoutSetting,
        }
    }
}
