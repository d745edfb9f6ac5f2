//! Paginated lists of clients and subscriptions for operators.
//!
//! The order comes from the node's table of client IDs, so the cost of a page depends only on its
//! size. Workers are queried only for the sessions on the page, in chunks, and serve their clients
//! in between. Searches by filter or topic use the subscription tables that deliver messages.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Bound;
use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_topic::{BadFilter, Subscription};

use super::BrokerHandle;
use crate::query::{
    ClientInfo, ClientQuery, LinkShare, Ranking, SubscriptionInfo, SubscriptionQuery, first,
    is_link_id,
};
use crate::worker::clients::{Clients, Place};
use crate::worker::home::Home;
use crate::worker::mail::SlotKey;
use crate::worker::{Partition, SubscriptionSearch};

/// Maximum number of sessions examined in one query to the workers.
const PART: usize = 1_000;

/// A cursor over the node's sessions, ordered by client ID.
struct Walk<'a> {
    clients: &'a Clients,
    /// Unless it is empty, only these client IDs are looked up.
    only: BTreeSet<Arc<str>>,
    /// Otherwise, only client IDs that contain this substring are returned.
    part: &'a str,
    from: Bound<Arc<str>>,
}

impl Walk<'_> {
    /// Returns at most `limit` further sessions, or an empty list at the end.
    fn next(&mut self, limit: usize) -> Vec<(Arc<str>, Place)> {
        let from = self.from.as_ref().map(|id| &**id);
        let found = if self.only.is_empty() {
            self.clients.page(from, self.part, limit)
        } else {
            let ahead = self.only.range::<str, _>((from, Bound::Unbounded));
            places(self.clients, ahead).take(limit).collect()
        };
        if let Some((last, _)) = found.last() {
            self.from = Bound::Excluded(last.clone());
        }
        found
    }
}

/// The locations of those of `ids` that have a session.
fn places<'a>(
    clients: &Clients,
    ids: impl Iterator<Item = &'a Arc<str>>,
) -> impl Iterator<Item = (Arc<str>, Place)> {
    ids.filter_map(move |id| Some((id.clone(), clients.place(id)?)))
}

impl BrokerHandle {
    /// Lists the connected clients and offline sessions of this node.
    pub async fn clients(&self, query: ClientQuery) -> Vec<ClientInfo> {
        let limit = if query.limit == 0 { usize::MAX } else { query.limit };
        let mut found = Vec::new();
        match query.ranking {
            Some(Ranking::Reconnects) => found = self.reconnecting(&query, limit).await,
            Some(ranking) => found = self.ranked(&query, ranking, limit).await,
            None => {
                for home in self.served() {
                    found.extend(clients_of(&home, &query).await);
                }
                first(&mut found, limit, |a, b| a.client_id.cmp(&b.client_id));
            }
        }
        let shared = self.shared();
        let mut reconnects = shared.reconnects.lock();
        reconnects.expire(Instant::now());
        found.iter_mut().for_each(|info| info.activity.reconnects = reconnects.of(&info.client_id));
        found
    }

    /// Returns the `limit` clients with the highest score. Scans all sessions, a page at a time,
    /// because an index would need an update for each message. Once `limit` clients are found, a
    /// session is copied only if it outranks the last of them.
    async fn ranked(&self, query: &ClientQuery, ranking: Ranking, limit: usize) -> Vec<ClientInfo> {
        let score = |info: &ClientInfo| ranking.score(&info.activity);
        let mut found: Vec<ClientInfo> = Vec::new();
        let homes = self.served();
        for (home, mailbox) in
            homes.iter().flat_map(|it| std::iter::repeat(it).zip(&it.shared.workers))
        {
            for page in 0.. {
                let floor = found.last().filter(|_| found.len() >= limit).map(score);
                let more =
                    home.ask_partition(mailbox, move |it| it.ranked(page, ranking, floor)).await;
                let Some(more) = more.flatten() else { break };
                found.extend(more.into_iter().filter(|info| is_client_wanted(query, info)));
                first(&mut found, limit, |a, b| {
                    (score(b), &a.client_id).cmp(&(score(a), &b.client_id))
                });
            }
        }
        found
    }

    /// Lists clients by their number of reconnects. A client in a reconnect loop is listed even if
    /// it has no session at this moment.
    async fn reconnecting(&self, query: &ClientQuery, limit: usize) -> Vec<ClientInfo> {
        let all = self.shared().reconnects.lock().all();
        // A heap is built in linear time, and orders only the clients that are taken from it.
        let mut ranking: BinaryHeap<_> =
            all.into_iter().map(|(id, count)| (count, Reverse(id))).collect();
        let mut found = Vec::new();
        while found.len() < limit && !ranking.is_empty() {
            let next = std::iter::from_fn(|| ranking.pop()).take(PART.min(limit - found.len()));
            let ids: Vec<Arc<str>> = next.map(|(_, Reverse(id))| id).collect();
            let mut sessions = BTreeMap::new();
            for home in self.served() {
                let here: Vec<_> = places(&home.clients, ids.iter()).collect();
                for info in ask_each(&home, here, Partition::clients).await {
                    sessions.entry(info.client_id.clone()).or_insert(info);
                }
            }
            let infos = ids.into_iter().map(|client_id| match sessions.remove(&client_id) {
                Some(info) => info,
                None => ClientInfo { client_id, ..ClientInfo::default() },
            });
            found.extend(infos.filter(|info| is_client_wanted(query, info)));
        }
        found
    }

    /// Counts the connections, sessions and subscriptions on this node that belong to links from
    /// other clusters.
    pub async fn link_share(&self) -> LinkShare {
        let mut all = Vec::new();
        for home in self.served() {
            all.extend(ask_each(&home, home.clients.of_links(), Partition::clients).await);
        }
        LinkShare {
            connections: all.iter().filter(|info| info.connected).count(),
            sessions: all.len(),
            subscriptions: all.iter().map(|info| info.subscriptions).sum(),
        }
    }

    /// Subscriptions of this node's sessions.
    pub async fn subscriptions(&self, query: SubscriptionQuery) -> Vec<SubscriptionInfo> {
        let limit = if query.limit == 0 { usize::MAX } else { query.limit };
        let mut found = match wanted(&query) {
            Ok(Some(wanted)) => {
                let (after, links) = (query.after.clone(), query.links);
                let question =
                    move |it: &mut Partition| it.subscriptions_to(&wanted, &after, links, limit);
                self.collect(question).await
            }
            Ok(None) => {
                let mut found = Vec::new();
                for home in self.served() {
                    found.extend(subscriptions_by_client(&home, &query, limit).await);
                }
                found
            }
            // Return nothing for an invalid topic filter, because it cannot have subscribers.
            Err(_) => Vec::new(),
        };
        found.retain(|info| is_subscription_wanted(&query, info));
        first(&mut found, limit, |a, b| key(a).cmp(&key(b)));
        found
    }
}

async fn clients_of(home: &Home, query: &ClientQuery) -> Vec<ClientInfo> {
    let limit = if query.limit == 0 { usize::MAX } else { query.limit };
    if query.congested == Some(true) {
        let mut found = home.collect(|it| it.congested()).await;
        found.retain(|info| is_client_wanted(query, info));
        first(&mut found, limit, |a, b| a.client_id.cmp(&b.client_id));
        return found;
    }
    // Check whether the query filters by more than the client ID, because such filters need
    // data from the sessions themselves.
    let picks = query.username.is_some()
        || query.like_username.is_some()
        || query.connected.is_some()
        || query.links == Some(true);
    let mut walk = Walk {
        clients: &home.clients,
        only: query.client_ids.iter().chain(&query.client_id).cloned().collect(),
        part: query.like_client_id.as_deref().unwrap_or_default(),
        from: query.after.clone().map_or(Bound::Unbounded, Bound::Excluded),
    };
    let mut found: Vec<ClientInfo> = Vec::new();
    while found.len() < limit {
        let next = walk.next(if picks { PART } else { PART.min(limit - found.len()) });
        if next.is_empty() {
            break;
        }
        let mut part = ask_each(home, next, Partition::clients).await;
        part.retain(|info| is_client_wanted(query, info));
        part.sort_unstable_by(|a, b| a.client_id.cmp(&b.client_id));
        found.extend(part);
    }
    found.truncate(limit);
    found
}

async fn subscriptions_by_client(
    home: &Home,
    query: &SubscriptionQuery,
    limit: usize,
) -> Vec<SubscriptionInfo> {
    let mut walk = Walk {
        clients: &home.clients,
        only: query.client_id.iter().cloned().collect(),
        part: "",
        // Include the last client of the previous page, which may have more subscriptions.
        from: query.after.clone().map_or(Bound::Unbounded, |(id, _)| Bound::Included(id)),
    };
    let mut found = Vec::new();
    while found.len() < limit {
        let next = walk.next(PART.min(limit - found.len()));
        if next.is_empty() {
            break;
        }
        let part = ask_each(home, next, Partition::subscriptions_of).await;
        found.extend(part.into_iter().filter(|info| is_subscription_wanted(query, info)));
    }
    found
}

/// Runs `question` on each worker with the sessions in `places` that the worker holds.
async fn ask_each<R: Send + 'static>(
    home: &Home,
    places: Vec<(Arc<str>, Place)>,
    question: fn(&Partition, &[SlotKey]) -> Vec<R>,
) -> Vec<R> {
    let mut answers = Vec::new();
    for (number, mailbox) in home.shared.workers.iter().enumerate() {
        let mine = places.iter().filter(|(_, place)| usize::from(place.worker) == number);
        let keys: Vec<SlotKey> = mine.map(|(_, place)| place.key).collect();
        if !keys.is_empty() {
            let answer = home.ask_partition(mailbox, move |it| question(it, &keys)).await;
            answers.extend(answer.unwrap_or_default());
        }
    }
    answers
}

/// The search key for the subscription tables. `None` if the query has no filter or topic name, or
/// if it names one client, whose session is then read directly.
fn wanted(query: &SubscriptionQuery) -> Result<Option<SubscriptionSearch>, BadFilter> {
    if query.client_id.is_some() {
        return Ok(None);
    }
    match (&query.filter, &query.matches) {
        (Some(filter), _) => Ok(Some(SubscriptionSearch::Filter(Subscription::parse(filter)?))),
        (None, Some(topic)) if !has_wildcard(topic) => {
            Ok(Some(SubscriptionSearch::Topic(topic.clone())))
        }
        (None, _) => Ok(None),
    }
}

fn has_wildcard(text: &str) -> bool {
    text.contains(['+', '#']) && spanmq_topic::check_filter(text).is_ok()
}

fn is_client_wanted(query: &ClientQuery, info: &ClientInfo) -> bool {
    let has = |part: &Option<String>, text: &str| part.as_ref().is_none_or(|p| text.contains(p));
    (query.username.is_none() || query.username == info.username)
        && has(&query.like_client_id, &info.client_id)
        && has(&query.like_username, info.username.as_deref().unwrap_or_default())
        && query.connected.is_none_or(|connected| connected == info.connected)
        && query.links.is_none_or(|links| links == is_link_id(&info.client_id))
        && query.congested.is_none_or(|congested| congested == info.congestion.is_some())
        && query.client_id.as_ref().is_none_or(|id| *id == info.client_id)
        && (query.client_ids.is_empty() || query.client_ids.contains(&info.client_id))
        && query.after.as_ref().is_none_or(|after| info.client_id > *after)
}

fn is_subscription_wanted(query: &SubscriptionQuery, info: &SubscriptionInfo) -> bool {
    let matches = |topic: &Arc<str>| {
        Subscription::parse(&info.filter).is_ok_and(|one| match has_wildcard(topic) {
            true => spanmq_topic::intersect(one.filter().as_str(), topic)
                .is_some_and(|common| !common.is_empty()),
            false => one.filter().matches(topic),
        })
    };
    query.after.as_ref().is_none_or(|(id, filter)| key(info) > (&**id, &**filter))
        && query.filter.as_ref().is_none_or(|filter| **filter == *info.filter)
        && query.matches.as_ref().is_none_or(matches)
        && query.links.is_none_or(|links| links == is_link_id(&info.client_id))
}

fn key(info: &SubscriptionInfo) -> (&str, &str) {
    (&info.client_id, &info.filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn walk_over_named_clients_visits_only_their_sessions() {
        let (clients, place) = (Clients::new(), Place { worker: 0, key: SlotKey::default() });
        (0..1_000).for_each(|number| clients.put(format!("c{number}").into(), place));
        let only = ["c1", "c2", "c2-absent", "c500", "c999", "d"].map(Arc::<str>::from).into();
        let mut walk =
            Walk { clients: &clients, only, part: "", from: Bound::Excluded("c1".into()) };
        let mut next = || Vec::from_iter(walk.next(2).into_iter().map(|(id, _)| id.to_string()));
        assert_eq!(next(), ["c2", "c500"]);
        assert_eq!(next(), ["c999"]);
        assert!(next().is_empty());
    }
}
