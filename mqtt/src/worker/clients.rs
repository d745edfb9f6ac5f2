//! Maps each client ID to the worker that holds its session, and provides a lock per client ID.

use std::collections::hash_map::{Entry, RandomState};
use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::mail::SlotKey;
use crate::query::is_link_id;

const SHARDS: usize = 64;

/// The worker and slot that hold a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) worker: u16,
    pub(crate) key: SlotKey,
}

/// The index of all sessions on the node. Locks are held for one map operation, and only at connect
/// and close.
#[derive(Debug)]
pub(crate) struct Clients {
    shards: Vec<Mutex<Shard>>,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Shard {
    /// Sorted by client ID, so that the client list can be paginated.
    places: BTreeMap<Arc<str>, Place>,
    /// The subset of `places` that belongs to links, so that counting them needs no full scan.
    links: BTreeMap<Arc<str>, Place>,
    /// The client IDs that are locked by a connect in progress, each with the tasks waiting for it.
    claims: HashMap<Arc<str>, Vec<oneshot::Sender<()>>>,
}

impl Clients {
    pub(crate) fn new() -> Self {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Self { shards, hasher: RandomState::new() }
    }

    fn shard(&self, client_id: &str) -> &Mutex<Shard> {
        let hash = self.hasher.hash_one(client_id);
        &self.shards[(hash as usize) % SHARDS]
    }

    pub(crate) fn place(&self, client_id: &str) -> Option<Place> {
        self.shard(client_id).lock().places.get(client_id).copied()
    }

    /// Whether the client ID has a session or is locked.
    pub(crate) fn is_in_use(&self, client_id: &str) -> bool {
        let shard = self.shard(client_id).lock();
        shard.places.contains_key(client_id) || shard.claims.contains_key(client_id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.shards.iter().all(|shard| shard.lock().places.is_empty())
    }

    pub(crate) fn put(&self, client_id: Arc<str>, place: Place) {
        let mut shard = self.shard(&client_id).lock();
        if is_link_id(&client_id) {
            shard.links.insert(client_id.clone(), place);
        }
        shard.places.insert(client_id, place);
    }

    /// The client IDs and locations of the sessions that other clusters' links have on this node,
    /// in no particular order.
    pub(crate) fn of_links(&self) -> Vec<(Arc<str>, Place)> {
        self.shards.iter().flat_map(|shard| shard.lock().links.clone()).collect()
    }

    /// Removes the client ID from the table, unless its session is no longer in the worker and slot
    /// `place`.
    pub(crate) fn remove(&self, client_id: &str, place: Place) {
        let mut shard = self.shard(client_id).lock();
        if shard.places.get(client_id) == Some(&place) {
            shard.places.remove(client_id);
            shard.links.remove(client_id);
        }
    }

    /// Returns at most `limit` sessions whose client ID contains `part`, in ID order, starting at
    /// `from`. The result is empty only at the end.
    ///
    /// Cost: without a substring filter, a few steps per returned row, regardless of the total.
    pub(crate) fn page(
        &self,
        from: Bound<&str>,
        part: &str,
        limit: usize,
    ) -> Vec<(Arc<str>, Place)> {
        // Take about twice a shard's average share of the page from each shard. Client IDs are
        // spread by hash, so a shard rarely holds more.
        let share = limit / SHARDS * 2 + 8;
        let mut found: Vec<(Arc<str>, Place)> = Vec::new();
        // The last client ID up to which the page has no gaps. A shard that returned the maximum of
        // `share` IDs may hold more after its last one.
        let mut complete_to: Option<Arc<str>> = None;
        for shard in &self.shards {
            let shard = shard.lock();
            let next = shard.places.range::<str, _>((from, Bound::Unbounded));
            let begun = found.len();
            let next = next.filter(|(id, _)| id.contains(part)).take(share);
            found.extend(next.map(|(id, place)| (id.clone(), *place)));
            if found.len() - begun == share {
                let last = found.last().map(|(id, _)| id.clone());
                complete_to = complete_to.into_iter().chain(last).min();
            }
        }
        found.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let whole = |to: Arc<str>| found.partition_point(|(id, _)| *id <= to);
        let whole = complete_to.map_or(found.len(), whole);
        found.truncate(whole.min(limit));
        found
    }

    /// Locks a client ID, waiting for any current holder. This serialises concurrent CONNECTs with
    /// the same ID.
    pub(crate) async fn claim(self: &Arc<Self>, client_id: Arc<str>) -> Claim {
        loop {
            let released = match self.shard(&client_id).lock().claims.entry(client_id.clone()) {
                Entry::Vacant(free) => {
                    free.insert(Vec::new());
                    None
                }
                Entry::Occupied(mut busy) => {
                    let (sender, released) = oneshot::channel();
                    busy.get_mut().push(sender);
                    Some(released)
                }
            };
            match released {
                None => return Claim { clients: self.clone(), client_id },
                // Wait until the holder releases the client ID's lock, then try to take it again.
                Some(released) => drop(released.await),
            }
        }
    }
}

/// The lock on one client ID. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct Claim {
    clients: Arc<Clients>,
    client_id: Arc<str>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Remove the lock's entry. That drops its senders, which wakes all tasks that wait for the
        // lock.
        self.clients.shard(&self.client_id).lock().claims.remove(&self.client_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(worker: u16) -> Place {
        Place { worker, key: SlotKey::default() }
    }

    #[test]
    fn removing_a_session_from_its_old_worker_keeps_its_new_location() {
        let clients = Clients::new();
        clients.put("c".into(), place(0));
        clients.put("c".into(), place(1));
        clients.remove("c", place(0));
        assert_eq!(clients.place("c"), Some(place(1)));
        clients.remove("c", place(1));
        assert_eq!(clients.place("c"), None);
    }

    #[test]
    fn pagination_returns_every_session_once_in_order() {
        let clients = Clients::new();
        let name = |n: u32| format!("device-{n:05}");
        (0..5_000).rev().for_each(|n| clients.put(name(n).into(), place(0)));
        for (part, limit, expected) in [("", 200, 5_000), ("", 7, 5_000), ("99", 100, 95)] {
            let mut seen: Vec<Arc<str>> = Vec::new();
            loop {
                let from = seen.last().map_or(Bound::Unbounded, |last| Bound::Excluded(&**last));
                let page = clients.page(from, part, limit);
                assert!(page.len() <= limit);
                if page.is_empty() {
                    break;
                }
                seen.extend(page.into_iter().map(|(id, _)| id));
            }
            assert_eq!(seen.len(), expected, "{part:?}");
            assert!(seen.is_sorted() && seen.iter().all(|id| id.contains(part)));
        }
    }

    #[tokio::test]
    async fn second_lock_on_a_client_id_waits_until_the_first_is_released() {
        let clients = Arc::new(Clients::new());
        let first = clients.claim("c".into()).await;
        let second = tokio::spawn({
            let clients = clients.clone();
            async move { clients.claim("c".into()).await }
        });
        let _other = clients.claim("d".into()).await;
        tokio::task::yield_now().await;
        assert!(!second.is_finished());
        drop(first);
        second.await.unwrap();
    }
}
