//! Per-node queries of the session directory: a node's connections, and the routes that its
//! sessions need while the node is down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use spanmq_topic::{Subscription, TopicFilter};

use crate::routes::command::RouteChange;
use crate::sessions::Sessions;
use crate::sessions::session::Session;
use crate::types::{Epoch, NodeId};

impl Sessions {
    /// The client IDs of a home's persistent sessions. Scans only the shards that contain any.
    #[must_use]
    pub fn persistent_of(&self, home: NodeId) -> Vec<Arc<str>> {
        let shards = self.shards.iter().filter(|shard| shard.persistent.contains_key(&home));
        let sessions = shards.flat_map(|shard| &shard.sessions);
        let here = sessions.filter(|(_, session)| session.persistent && session.owner.node == home);
        here.map(|(client_id, _)| client_id.clone()).collect()
    }

    /// The connected sessions of `node` without a pending takeover, as (client ID, epoch, session
    /// expiry). Scans the whole directory.
    #[must_use]
    pub fn attached_to(&self, node: NodeId) -> Vec<(Arc<str>, Epoch, u32)> {
        let sessions = self.shards.iter().flat_map(|shard| &shard.sessions);
        let attached = sessions.filter(|(_, session)| {
            let is_open = session.detached_at_ms.is_none() && session.claim.is_none();
            session.owner.node == node && is_open
        });
        let row = |(client_id, session): (&Arc<str>, &Session)| {
            (client_id.clone(), session.owner.epoch, session.expiry_s)
        };
        attached.map(row).collect()
    }

    /// The sessions of `home` for which `node` still has to deliver an old queue, each with the
    /// epoch to put into `OrphanDrained`. A session is listed once for each such queue.
    #[must_use]
    pub fn owed_by(&self, node: NodeId, home: NodeId) -> Vec<(Arc<str>, Epoch)> {
        let sessions = self.shards.iter().flat_map(|shard| &shard.sessions);
        let sessions = sessions.filter(|(_, session)| session.owner.node == home);
        let owed = sessions.flat_map(|(client_id, session)| {
            let orphans = session.orphans.iter().filter(move |orphan| orphan.node == node);
            orphans.map(|orphan| (client_id.clone(), orphan.epoch))
        });
        owed.collect()
    }

    /// The number of persistent sessions of each home that has any.
    #[must_use]
    pub fn persistent_by_home(&self) -> BTreeMap<NodeId, u64> {
        let mut counts = BTreeMap::new();
        for (home, count) in self.shards.iter().flat_map(|shard| &shard.persistent) {
            *counts.entry(*home).or_default() += count;
        }
        counts
    }

    /// The routes that the persistent sessions of `node` need, so that their messages are kept
    /// while the node is down. The result has no duplicates and a deterministic order. Scans the
    /// whole directory.
    #[must_use]
    pub fn routes_of(&self, node: NodeId) -> Vec<RouteChange> {
        let mut plain: BTreeSet<TopicFilter> = BTreeSet::new();
        let mut groups: BTreeMap<(Arc<str>, Arc<str>), u32> = BTreeMap::new();
        let sessions = self.shards.iter().flat_map(|shard| shard.sessions.values());
        let mine = sessions.filter(|session| session.owner.node == node && session.persistent);
        for subscription in mine.flat_map(|session| &session.subscriptions) {
            match Subscription::parse(&subscription.filter) {
                Ok(Subscription::Plain(filter)) => _ = plain.insert(filter),
                Ok(Subscription::Shared(shared)) => {
                    let key = (shared.group.clone(), shared.filter.as_str().into());
                    *groups.entry(key).or_default() += 1;
                }
                // Skip an invalid filter: no node has a route for it.
                Err(_) => {}
            }
        }
        let plain = plain.into_iter().map(|filter| RouteChange::Add(filter.as_str().into()));
        let shared = groups.into_iter().map(|((group, filter), members)| RouteChange::Shared {
            group,
            filter,
            members,
        });
        plain.chain(shared).collect()
    }
}
