//! The background tasks that keep a node's access rules (A7), bans and JWKS keys up to date.

use std::sync::Arc;
use std::time::Duration;

use spanmq_api::ClusterRules;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_supervisor::Supervisor;

use super::access::Access;
use super::sites;

/// Minimum interval between two reads of the rules, as the replicated state changes constantly.
const DEBOUNCE: Duration = Duration::from_millis(10);

impl Access {
    /// Reads the cluster's access rules and bans once. Call it before the first client connects.
    pub fn catch_up(&self, raft: &RaftNode) {
        self.rules.follow(ClusterRules::find(&raft.state()));
        self.bans.update(raft, None);
    }

    /// Applies the cluster's access rules and bans whenever they change, and ends the subscriptions
    /// and connections that they forbid. Also refreshes the keys of JWKS endpoints.
    pub fn follow(
        self: &Arc<Self>,
        raft: &RaftNode,
        broker: &BrokerHandle,
        supervisor: &Supervisor,
    ) {
        let keys = self.clone();
        supervisor.spawn("JWKS", move || keys.clone().refresh_keys());
        let (bans, node) = (self.bans.clone(), raft.clone());
        supervisor.spawn("bans", move || bans.clone().follow(node.clone()));
        let (bans, node) = (self.bans.clone(), raft.clone());
        supervisor.spawn("expiry of bans", move || bans.clone().expire(node.clone()));
        let (bans, clients) = (self.bans.clone(), broker.clone());
        supervisor.spawn("banned connections", move || bans.clone().sweep(clients.clone()));
        let (hub, sessions) = (raft.clone(), broker.clone());
        supervisor.spawn("sites", move || sites::sweep(hub.clone(), sessions.clone()));
        let (raft, access, broker) = (raft.clone(), self.clone(), broker.clone());
        supervisor
            .spawn("access rules", move || rules(raft.clone(), access.clone(), broker.clone()));
    }
}

async fn rules(raft: RaftNode, access: Arc<Access>, broker: BrokerHandle) {
    let mut applied = raft.applied();
    loop {
        let rules = ClusterRules::find(&raft.state());
        if access.rules.follow(rules) {
            tracing::info!("the cluster's rules have changed; subscriptions they forbid now end");
            broker.rights_changed();
        }
        // Debounce: a single change is handled immediately, and rapid changes are handled together.
        tokio::time::sleep(DEBOUNCE).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}
