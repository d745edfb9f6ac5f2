//! Stores whether this node's JWT logins date from before the cluster's upgrade.
//! `spanmq_state::lenient_tokens` decides.

use std::sync::Arc;
use std::time::Duration;

use spanmq_raft::RaftNode;
use spanmq_state::lenient_tokens::{self, JwtLogins};

use super::access::Access;

/// Interval between two comparisons of the marks with the configuration, which a reload may change.
const PERIOD: Duration = Duration::from_secs(1);

impl Access {
    /// The keys of the JWT authenticators that accept any username and audience, because the cluster
    /// was upgraded and they lack `strict_claims`.
    pub fn lenient_since_upgrade(&self, raft: &RaftNode) -> Vec<String> {
        let applies = lenient_tokens::applies(raft.state().cluster(), raft.id());
        let logins = self.logins.load();
        let unset = logins
            .external
            .iter()
            .filter(|one| one.tokens().is_some_and(|it| applies && it.is_strict.is_none()));
        unset.map(|one| format!("authentication.{}.strict_claims", one.number)).collect()
    }

    /// Brings this node's mark up to date, and retries until that is stored. Call it before the node
    /// serves, because only its first configuration after the upgrade may count.
    pub async fn record_jwt_logins(&self, raft: &RaftNode) {
        loop {
            let commands =
                lenient_tokens::update(raft.state().cluster(), raft.id(), self.jwt_logins());
            if commands.is_empty() || raft.propose(commands).await.is_ok() {
                return;
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    pub(crate) async fn follow_jwt_logins(self: Arc<Self>, raft: RaftNode) {
        loop {
            spanmq_supervisor::next_tick(PERIOD).await;
            self.record_jwt_logins(&raft).await;
        }
    }

    fn jwt_logins(&self) -> JwtLogins {
        let logins = self.logins.load();
        let tokens = logins.external.iter().filter_map(|one| one.tokens());
        match tokens.map(|it| it.is_strict.is_some()).min() {
            None => JwtLogins::Absent,
            Some(true) => JwtLogins::WithSetting,
            Some(false) => JwtLogins::WithoutSetting,
        }
    }
}
