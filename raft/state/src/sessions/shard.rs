//! One shard of the session directory: its sessions, pending wills and derived indexes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cow_map::CowMap;
use crate::digest::EntryHash;
use crate::region::ConnectionStamp;
use crate::sessions::command::{Subscription, SubscriptionChange};
use crate::sessions::session::{PendingWill, Session, subscription_hash, will_hash};
use crate::types::NodeId;
use crate::types::{Epoch, Millis};

/// The number of stamps that a shard keeps of clients that have neither a session nor a will.
pub(crate) const ENDED_STAMPS_MAX: usize = 1_024;

/// A shard of the directory. All changes must use its methods, which keep the digest and the
/// indexes consistent.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct SessionShard {
    pub(crate) sessions: CowMap<Session>,
    pub(crate) wills: BTreeMap<(Arc<str>, Epoch), PendingWill>,
    /// The stamps of the clients that a region selects.
    pub(crate) stamps: CowMap<ConnectionStamp>,
    /// An index of the stamps that have outlived their sessions, the earliest first.
    ended_stamps: BTreeSet<(Millis, Arc<str>)>,
    /// The last epoch issued to any client ID in this shard. The counter is per shard, so a client
    /// ID never gets the same epoch twice, even after its session has ended.
    pub(crate) last_epoch: Epoch,
    deadlines: Deadlines,
    /// An index of pending wills, ordered by due time.
    due_wills: BTreeSet<(Millis, Arc<str>, Epoch)>,
    /// The number of persistent sessions per home, derived from `sessions`.
    pub(crate) persistent: BTreeMap<NodeId, u64>,
    digest: u64,
}

/// An index of disconnected sessions by expiry time. It has several shared parts for the same reason
/// as a [`CowMap`].
#[derive(Debug, Clone, Default, PartialEq)]
struct Deadlines(BTreeMap<Millis, Arc<Expiring>>);

type Expiring = BTreeSet<(Millis, Arc<str>)>;

impl Deadlines {
    const PARTS: Millis = 61;

    fn insert(&mut self, at: Millis, client_id: &Arc<str>) {
        Arc::make_mut(self.0.entry(at % Self::PARTS).or_default()).insert((at, client_id.clone()));
    }

    fn remove(&mut self, at: Millis, client_id: &Arc<str>) {
        if let Entry::Occupied(mut part) = self.0.entry(at % Self::PARTS) {
            Arc::make_mut(part.get_mut()).remove(&(at, client_id.clone()));
            if part.get().is_empty() {
                part.remove();
            }
        }
    }
}

fn stamp_hash(stamp: &ConnectionStamp) -> u64 {
    EntryHash::new(34).value(stamp).finish()
}

fn home_of(session: &Session) -> Option<NodeId> {
    session.persistent.then_some(session.owner.node)
}

impl SessionShard {
    pub(crate) fn next_epoch(&mut self) -> Epoch {
        self.last_epoch = self.last_epoch.saturating_add(1);
        self.last_epoch
    }

    pub(crate) fn digest(&self) -> u64 {
        EntryHash::new(33).u64(self.digest).u64(self.last_epoch).finish()
    }

    pub(crate) fn insert(&mut self, client_id: &Arc<str>, session: Session) {
        self.remove(client_id);
        self.digest = self.digest.wrapping_add(session.whole_hash(client_id));
        if let Some(at) = session.deadline_ms() {
            self.deadlines.insert(at, client_id);
        }
        self.recount(None, home_of(&session));
        self.sessions.insert(client_id.clone(), session);
    }

    pub(crate) fn remove(&mut self, client_id: &Arc<str>) -> Option<Session> {
        let session = self.sessions.remove(client_id)?;
        self.recount(home_of(&session), None);
        self.digest = self.digest.wrapping_sub(session.whole_hash(client_id));
        if let Some(at) = session.deadline_ms() {
            self.deadlines.remove(at, client_id);
        }
        Some(session)
    }

    /// Modifies a session. `change` must not touch the subscriptions.
    pub(crate) fn update(&mut self, client_id: &Arc<str>, change: impl FnOnce(&mut Session)) {
        let Some(session) = self.sessions.get_mut(client_id) else { return };
        let (hash, deadline) = (session.head_hash(client_id), session.deadline_ms());
        let before = home_of(session);
        change(session);
        let after = home_of(session);
        let now = session.head_hash(client_id);
        self.digest = self.digest.wrapping_sub(hash).wrapping_add(now);
        let new_deadline = session.deadline_ms();
        self.recount(before, after);
        if deadline != new_deadline {
            if let Some(at) = deadline {
                self.deadlines.remove(at, client_id);
            }
            if let Some(at) = new_deadline {
                self.deadlines.insert(at, client_id);
            }
        }
    }

    fn recount(&mut self, before: Option<NodeId>, after: Option<NodeId>) {
        if let Some(home) = after {
            *self.persistent.entry(home).or_default() += 1;
        }
        if let Some(home) = before
            && let Some(count) = self.persistent.get_mut(&home)
        {
            *count -= 1;
            if *count == 0 {
                self.persistent.remove(&home);
            }
        }
    }

    /// Applies subscription changes, and returns the filters that were added (true) or removed
    /// (false).
    pub(crate) fn subscribe(
        &mut self,
        client_id: &Arc<str>,
        changes: &[SubscriptionChange],
    ) -> Vec<(Arc<str>, bool)> {
        let mut crossed = Vec::new();
        let Some(session) = self.sessions.get_mut(client_id) else { return crossed };
        for change in changes {
            let (old, new) = match change {
                SubscriptionChange::Put(new) => (session.subscribe(new), Some(new)),
                SubscriptionChange::Remove(filter) => (session.unsubscribe(filter), None),
            };
            let hash = |s: &Subscription| subscription_hash(client_id, s);
            let removed = old.as_ref().map_or(0, hash);
            let added = new.map_or(0, hash);
            self.digest = self.digest.wrapping_sub(removed).wrapping_add(added);
            match (&old, new) {
                (None, Some(new)) => crossed.push((new.filter.clone(), true)),
                (Some(old), None) => crossed.push((old.filter.clone(), false)),
                _ => {}
            }
        }
        crossed
    }

    pub(crate) fn put_will(&mut self, client_id: &Arc<str>, epoch: Epoch, will: PendingWill) {
        self.take_will(client_id, epoch);
        self.digest = self.digest.wrapping_add(will_hash(client_id, epoch, &will));
        self.due_wills.insert((will.due_at_ms, client_id.clone(), epoch));
        self.wills.insert((client_id.clone(), epoch), will);
    }

    pub(crate) fn take_will(&mut self, client_id: &Arc<str>, epoch: Epoch) -> Option<PendingWill> {
        let will = self.wills.remove(&(client_id.clone(), epoch))?;
        self.digest = self.digest.wrapping_sub(will_hash(client_id, epoch, &will));
        self.due_wills.remove(&(will.due_at_ms, client_id.clone(), epoch));
        Some(will)
    }

    pub(crate) fn put_stamp(&mut self, stamp: ConnectionStamp) {
        self.remove_stamp(&stamp.claim.client_id);
        self.digest = self.digest.wrapping_add(stamp_hash(&stamp));
        if stamp.claim.has_ended {
            self.ended_stamps.insert((stamp.claim.stamp, stamp.claim.client_id.clone()));
        }
        self.stamps.insert(stamp.claim.client_id.clone(), stamp);
        if self.ended_stamps.len() > ENDED_STAMPS_MAX
            && let Some((_, earliest)) = self.ended_stamps.pop_first()
        {
            self.remove_stamp(&earliest);
        }
    }

    pub(crate) fn remove_stamp(&mut self, client_id: &str) {
        // Look first, because a removal copies a part that a snapshot shares.
        if self.stamps.get(client_id).is_some()
            && let Some(stamp) = self.stamps.remove(client_id)
        {
            self.digest = self.digest.wrapping_sub(stamp_hash(&stamp));
            self.ended_stamps.remove(&(stamp.claim.stamp, stamp.claim.client_id));
        }
    }

    /// The pending wills of a client ID, ordered by epoch.
    pub(crate) fn wills_of(&self, client_id: &str) -> impl Iterator<Item = (Epoch, &PendingWill)> {
        let client_id: Arc<str> = client_id.into();
        let all = (client_id.clone(), 0)..=(client_id, Epoch::MAX);
        self.wills.range(all).map(|((_, epoch), will)| (*epoch, will))
    }

    /// The epochs of a client ID's pending wills.
    pub(crate) fn epochs_of_wills(&self, client_id: &str) -> Vec<Epoch> {
        self.wills_of(client_id).map(|(epoch, _)| epoch).collect()
    }

    pub(crate) fn ended_by(&self, now_ms: Millis) -> impl Iterator<Item = &Arc<str>> {
        let parts = self.deadlines.0.values();
        parts
            .flat_map(move |it| it.iter().take_while(move |(at, _)| *at <= now_ms))
            .map(|(_, id)| id)
    }

    pub(crate) fn wills_due_by(&self, now_ms: Millis) -> impl Iterator<Item = (&Arc<str>, Epoch)> {
        self.due_wills
            .iter()
            .take_while(move |(at, _, _)| *at <= now_ms)
            .map(|(_, id, epoch)| (id, *epoch))
    }
}
