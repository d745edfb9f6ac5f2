//! Queries of the session directory by home: its sessions, its connections, and the routes that its
//! sessions need while it has no primary.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use spanmq_topic::{Subscription, TopicFilter};

use crate::routes::command::RouteChange;
use crate::sessions::Sessions;
use crate::sessions::command::Will;
use crate::sessions::session::Session;
use crate::sessions::shard::SessionShard;
use crate::types::{Epoch, NodeId};

/// A 64th of the directory. Scan the parts one by one, each under its own lock, because a lock for the
/// whole scan would stall `apply`.
#[derive(Clone, Copy)]
pub struct DirectoryPart<'a>(pub(super) &'a SessionShard);

impl DirectoryPart<'_> {
    /// The client IDs of a home's persistent sessions.
    #[must_use]
    pub fn persistent_of(self, home: NodeId) -> Vec<Arc<str>> {
        if !self.0.persistent.contains_key(&home) {
            return Vec::new();
        }
        let here = self.0.sessions.iter().filter(|(_, it)| it.persistent && it.owner.node == home);
        here.map(|(client_id, _)| client_id.clone()).collect()
    }

    /// The connected sessions of a home without a pending takeover, as (client ID, epoch, session
    /// expiry).
    #[must_use]
    pub fn attached_to(self, home: NodeId) -> Vec<(Arc<str>, Epoch, u32)> {
        let attached = self.0.sessions.iter().filter(|(_, it)| {
            it.owner.node == home && it.detached_at_ms.is_none() && it.claim.is_none()
        });
        attached.map(|(id, it)| (id.clone(), it.owner.epoch, it.expiry_s)).collect()
    }

    /// The wills of a home's connected sessions, each with its client ID and epoch.
    #[must_use]
    pub fn wills_in(self, home: NodeId) -> Vec<(Arc<str>, Epoch, Will)> {
        let here = self.0.sessions.iter().filter(|(_, it)| it.owner.node == home);
        let wills = here.filter_map(|(id, it)| Some((id, it.owner.epoch, it.will.as_deref()?)));
        wills.map(|(id, epoch, will)| (id.clone(), epoch, will.clone())).collect()
    }
}

impl Sessions {
    /// The part of the directory with this number, or `None` after the last one.
    #[must_use]
    pub fn part(&self, number: usize) -> Option<DirectoryPart<'_>> {
        self.shards.iter().nth(number).map(DirectoryPart)
    }

    /// The sessions of a home, in no particular order. Scans the whole directory.
    pub fn of_home(&self, home: NodeId) -> impl Iterator<Item = (&Arc<str>, &Session)> {
        let sessions = self.shards.iter().flat_map(|shard| shard.sessions.iter());
        sessions.filter(move |(_, session)| session.owner.node == home)
    }

    /// The sessions of `home` for which `node` still has to deliver an old queue, each with the
    /// epoch to put into `OrphanDrained`. A session is listed once for each such queue.
    #[must_use]
    pub fn owed_by(&self, node: NodeId, home: NodeId) -> Vec<(Arc<str>, Epoch)> {
        let owed = self.of_home(home).flat_map(|(client_id, session)| {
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
        let persistent = self.of_home(node).filter(|(_, session)| session.persistent);
        for subscription in persistent.flat_map(|(_, session)| &session.subscriptions) {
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
