//! The background tasks that keep a node's access rules (A7), bans and JWKS keys up to date.

use std::sync::Arc;
use std::time::Duration;

use spanmq_access::RuleOwner;
use spanmq_api::ClusterRules;
use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::Client;
use spanmq_raft::{RaftNode, StateNotification};
use spanmq_state::Event;
use spanmq_supervisor::Supervisor;

use super::access::Access;
use super::database::Affected;
use super::{deleted_users, revoked_users, sites};

/// Delay before the read barrier is retried while the cluster has no quorum.
const BARRIER_RETRY: Duration = Duration::from_millis(500);

impl Access {
    /// Reads the cluster's access rules and bans once. Call it before the first client connects.
    pub fn catch_up(&self, raft: &RaftNode) {
        self.rules.follow_links(raft);
        self.rules.follow(ClusterRules::find(&raft.state()));
        self.rules.update_database(raft, None);
        self.bans.update(raft, None);
    }

    /// Resolves when the rule sets that this node has applied are in force, and the subscriptions
    /// that they forbid are suspended. Call it after a read barrier.
    pub fn enforce_rule_sets(&self, raft: &RaftNode) -> impl Future<Output = ()> + use<> {
        let (applied, mut enforced) = (*raft.applied().borrow(), self.enforced.subscribe());
        self.enforce.notify_one();
        // An error means that the node is stopping.
        async move { drop(enforced.wait_for(|index| *index >= applied).await) }
    }

    /// Applies the cluster's access rules and bans whenever they change, and suspends the
    /// subscriptions and ends the connections that they forbid. Also refreshes the keys of JWKS endpoints.
    pub fn follow(
        self: &Arc<Self>,
        raft: &RaftNode,
        broker: &BrokerHandle,
        supervisor: &Supervisor,
    ) {
        let keys = self.clone();
        supervisor.spawn("JWKS", move || keys.clone().refresh_keys());
        let (logins, node) = (self.clone(), raft.clone());
        supervisor.spawn("lenient logins", move || logins.clone().follow_logins(node.clone()));
        let (bans, node) = (self.bans.clone(), raft.clone());
        supervisor.spawn("bans", move || bans.clone().follow(node.clone()));
        let (bans, node) = (self.bans.clone(), raft.clone());
        supervisor.spawn("expiry of bans", move || bans.clone().expire(node.clone()));
        let (bans, node, clients) = (self.bans.clone(), raft.clone(), broker.clone());
        let sweep = move || bans.clone().sweep(node.clone(), clients.clone());
        supervisor.spawn("banned connections", sweep);
        let (node, users) = (raft.clone(), self.clone());
        supervisor
            .spawn("deleted users", move || deleted_users::clean_up(node.clone(), users.clone()));
        let (node, users, clients) = (raft.clone(), self.clone(), broker.clone());
        let enforce = move || revoked_users::enforce(node.clone(), users.clone(), clients.clone());
        supervisor.spawn("revoked users", enforce);
        let (node, users) = (raft.clone(), self.clone());
        supervisor.spawn("user files", move || revoked_users::record(node.clone(), users.clone()));
        let (hub, sessions) = (raft.clone(), broker.clone());
        supervisor.spawn("sites", move || sites::sweep(hub.clone(), sessions.clone()));
        let (raft, access, broker) = (raft.clone(), self.clone(), broker.clone());
        supervisor
            .spawn("access rules", move || rules(raft.clone(), access.clone(), broker.clone()));
    }
}

/// Applies the cluster's rules and rule sets. One task does both, so that no subscription is checked
/// against the new version of one and the old version of the other. Changes that arrive during one
/// pass over the sessions share the next.
async fn rules(raft: RaftNode, access: Arc<Access>, broker: BrokerHandle) {
    let mut events = raft.events(|event| matches!(event, Event::Rules { .. }));
    // No event reports a change of the links.
    let mut links = raft.configured();
    let mut catching_up = std::pin::pin!(async {
        while raft.read_barrier().await.is_err() {
            tokio::time::sleep(BARRIER_RETRY).await;
        }
    });
    let (mut first, mut affected, mut is_current) =
        (Some(StateNotification::Missed), Affected::default(), false);
    loop {
        // An entry's events are queued before it counts as applied, so read the index first.
        let applied = *raft.applied().borrow();
        let waiting = first.take().into_iter().chain(std::iter::from_fn(|| events.try_next()));
        let names = changed_names(waiting.collect());
        let (node, rules, clients) = (raft.clone(), access.clone(), broker.clone());
        let updating = spanmq_host::spawn_blocking(move || update(&node, &rules, &clients, names));
        let changed = match updating.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(changed) => changed,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_stopping)) => return,
        };
        changed.iter().filter_map(|name| RuleOwner::parse(name)).for_each(|it| affected.add(it));
        // A starting node replays outdated rule sets, which must not suspend any subscription.
        if is_current {
            recheck(&broker, std::mem::take(&mut affected)).await;
            access.enforced.send_replace(applied);
        }
        tokio::select! {
            next = events.next() => first = Some(next),
            () = access.enforce.notified() => is_current = true,
            () = &mut catching_up, if !is_current => is_current = true,
            Ok(()) = links.changed() => {}
        }
    }
}

/// Puts the replicated rules in force, and returns the names of the rule sets that have changed.
fn update(
    raft: &RaftNode,
    access: &Access,
    broker: &BrokerHandle,
    names: Option<Vec<Arc<str>>>,
) -> Vec<Arc<str>> {
    if access.rules.follow_links(raft) {
        broker.rights_changed();
    }
    let is_set = |name: &Arc<str>| RuleOwner::parse(name).is_some();
    if names.as_ref().is_some_and(|names| names.iter().all(is_set)) {
        return access.rules.update_database(raft, names);
    }
    // The text may be newer than the events, so compare all sets before it is enforced.
    let text = ClusterRules::find(&raft.state());
    let changed = access.rules.update_database(raft, None);
    if access.rules.follow(text) {
        tracing::info!("the cluster's rules have changed; subscriptions they forbid are suspended");
        broker.rights_changed();
    }
    changed
}

/// The names of the changed records, or `None` if any may have changed.
fn changed_names(notifications: Vec<StateNotification>) -> Option<Vec<Arc<str>>> {
    let mut names = Vec::new();
    for notification in notifications {
        let StateNotification::Events(events) = notification else { return None };
        names.extend(events.into_iter().filter_map(|event| match event {
            Event::Rules { name } => Some(name),
            _ => None,
        }));
    }
    Some(names)
}

async fn recheck(broker: &BrokerHandle, affected: Affected) {
    if !affected.is_empty() {
        let is_affected =
            move |it: &Client| affected.contains(&it.client_id, it.username.as_deref());
        broker.recheck_clients(Arc::new(is_affected)).await;
    }
}
