//! Which worker of this node has the session of a client id, and one claim at a time for each.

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

/// Where a session lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) worker: u16,
    pub(crate) key: SlotKey,
}

/// All sessions of the node. Locks are held for a map operation, and only at connect and close.
#[derive(Debug)]
pub(crate) struct Clients {
    shards: Vec<Mutex<Shard>>,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Shard {
    /// In order, so that a list of clients is read page by page.
    places: BTreeMap<Arc<str>, Place>,
    /// Those of them that belong to links, so that counting these does not walk all sessions.
    links: BTreeMap<Arc<str>, Place>,
    /// Present while somebody connects with that id; holds those that wait for it.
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

    pub(crate) fn put(&self, client_id: Arc<str>, place: Place) {
        let mut shard = self.shard(&client_id).lock();
        if is_link_id(&client_id) {
            shard.links.insert(client_id.clone(), place);
        }
        shard.places.insert(client_id, place);
    }

    /// The sessions of links, in no order.
    pub(crate) fn of_links(&self) -> Vec<(Arc<str>, Place)> {
        self.shards.iter().flat_map(|shard| shard.lock().links.clone()).collect()
    }

    /// Forgets the place, unless the session has moved on meanwhile.
    pub(crate) fn remove(&self, client_id: &str, place: Place) {
        let mut shard = self.shard(client_id).lock();
        if shard.places.get(client_id) == Some(&place) {
            shard.places.remove(client_id);
            shard.links.remove(client_id);
        }
    }

    /// The next sessions from `from` on whose id has `part` in it, in the order of their ids: at most
    /// `limit`, none only at the end.
    ///
    /// Cost: for a page of everything, a few steps per row shown, however many sessions there are.
    pub(crate) fn page(
        &self,
        from: Bound<&str>,
        part: &str,
        limit: usize,
    ) -> Vec<(Arc<str>, Place)> {
        // The hash spreads the ids: each shard has about this many of the next ones, or fewer.
        let share = limit / SHARDS * 2 + 8;
        let mut found: Vec<(Arc<str>, Place)> = Vec::new();
        // A shard that has given its share may have more behind the last one.
        let mut whole_to: Option<Arc<str>> = None;
        for shard in &self.shards {
            let shard = shard.lock();
            let next = shard.places.range::<str, _>((from, Bound::Unbounded));
            let begun = found.len();
            let next = next.filter(|(id, _)| id.contains(part)).take(share);
            found.extend(next.map(|(id, place)| (id.clone(), *place)));
            if found.len() - begun == share {
                let last = found.last().map(|(id, _)| id.clone());
                whole_to = whole_to.into_iter().chain(last).min();
            }
        }
        found.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let whole = |to: Arc<str>| found.partition_point(|(id, _)| *id <= to);
        let whole = whole_to.map_or(found.len(), whole);
        found.truncate(whole.min(limit));
        found
    }

    /// Waits until nobody else connects with this id, then holds it: two CONNECTs with one id take
    /// over one after the other.
    pub(crate) async fn claim(self: &Arc<Self>, client_id: Arc<str>) -> Claim {
        loop {
            let released = match self.shard(&client_id).lock().claims.entry(client_id.clone()) {
                Entry::Vacant(free) => {
                    free.insert(Vec::new());
                    None
                }
                Entry::Occupied(mut busy) => {
                    let (tell, released) = oneshot::channel();
                    busy.get_mut().push(tell);
                    Some(released)
                }
            };
            match released {
                None => return Claim { clients: self.clone(), client_id },
                // Answered or dropped: both mean that the claim is over; race for the next.
                Some(released) => drop(released.await),
            }
        }
    }
}

/// The right to connect with one client id; ends when dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    clients: Arc<Clients>,
    client_id: Arc<str>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Dropping the senders wakes all that wait.
        self.clients.shard(&self.client_id).lock().claims.remove(&self.client_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(worker: u16) -> Place {
        Place { worker, key: SlotKey { index: 0, generation: 0 } }
    }

    #[test]
    fn a_late_removal_does_not_take_the_new_place_away() {
        let clients = Clients::new();
        clients.put("c".into(), place(0));
        clients.put("c".into(), place(1));
        clients.remove("c", place(0));
        assert_eq!(clients.place("c"), Some(place(1)));
        clients.remove("c", place(1));
        assert_eq!(clients.place("c"), None);
    }

    #[test]
    fn pages_have_every_session_once_and_in_order() {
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
    async fn one_claim_at_a_time_for_each_client_id() {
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
