//! What the directory knows of one node: its connections, and what its sessions want while it cannot
//! say so itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use spanmq_topic::{Subscription, TopicFilter};

use crate::routes::command::RouteChange;
use crate::sessions::Sessions;
use crate::sessions::session::Session;
use crate::types::{Epoch, Holder, NodeId};

impl Sessions {
    /// The persistent sessions of a home. Cost: one pass over the directory, if it has any.
    #[must_use]
    pub fn persistent_of(&self, home: NodeId) -> Vec<Arc<str>> {
        let shards = self.shards.iter().filter(|shard| shard.persistent.contains_key(&home));
        let sessions = shards.flat_map(|shard| &shard.sessions);
        let here = sessions.filter(|(_, session)| session.persistent && session.owner.node == home);
        here.map(|(client_id, _)| client_id.clone()).collect()
    }

    /// Connections that `node` has and nobody is taking over: client id, epoch and session expiry.
    /// Cost: one pass over the directory.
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

    /// Sessions of which `node` owes their owner a late batch, and under what it had them. Cost: one
    /// pass over the directory.
    #[must_use]
    pub fn owed_by(&self, node: NodeId) -> Vec<(Arc<str>, Holder)> {
        let sessions = self.shards.iter().flat_map(|shard| &shard.sessions);
        let owed = sessions.filter_map(|(client_id, session)| {
            let orphan = session.orphans.iter().rev().find(|orphan| orphan.node == node)?;
            Some((client_id.clone(), *orphan))
        });
        owed.collect()
    }

    /// The routes that sessions of `node` need which outlive their connections: messages for them are
    /// kept for the node while it is away. Each once, in a fixed order. Cost: one pass over the
    /// directory.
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
                // No node routes by it either.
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
