//! What this node's clients want, for cluster linking: a snapshot, then changes.
//!
//! It has the filters of sessions that end with their connection, summed over the homes that the node
//! serves, and only once somebody follows. Those of persistent sessions are known to all nodes from the
//! session directory, which has events of its own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use parking_lot::Mutex;
use spanmq_topic::Subscription;
use tokio::sync::Notify;

/// Filters that are counted at a time; workers wait for no more.
const COUNTED_AT_ONCE: usize = 1_024;

/// A home has begun (true) or ceased to want a filter.
pub(crate) type Subscribed = (Subscription, bool);

/// A change of the node's interest: the first subscriber of a filter came, or the last went.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterestChange {
    /// The filter, plain or shared.
    pub filter: Subscription,
    /// Whether it is wanted now.
    pub wanted: bool,
}

/// What [`InterestStream::next`] yields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InterestEvent {
    /// Everything that is wanted now; always the first event.
    Snapshot(Vec<Subscription>),
    /// What changed since; the newest change of each filter only.
    Changes(Vec<InterestChange>),
}

/// All filters of the node and those who follow them.
#[derive(Debug, Default)]
pub(crate) struct InterestHub {
    state: Mutex<State>,
    is_counting: AtomicBool,
    first_count: OnceLock<()>,
}

#[derive(Debug, Default)]
struct State {
    /// With the number of homes. Below zero where a filter went before the first count has reached it.
    wanted: HashMap<Subscription, i32>,
    streams: Vec<std::sync::Weak<Stream>>,
}

#[derive(Debug, Default)]
struct Stream {
    pending: Mutex<Pending>,
    changed: Notify,
}

/// Bounded by the number of distinct filters: a newer change replaces an older one.
#[derive(Debug, Default)]
struct Pending {
    snapshot: Option<Vec<Subscription>>,
    changes: HashMap<Subscription, bool>,
}

impl State {
    /// Whether it was the first or the last of its filter.
    fn count(&mut self, filter: &Subscription, came: bool) -> bool {
        let step = if came { 1 } else { -1 };
        let count = match self.wanted.entry(filter.clone()) {
            Entry::Occupied(last) if *last.get() == -step => last.remove() + step,
            entry => *entry.and_modify(|count| *count += step).or_insert(step),
        };
        if came { count == 1 } else { count == 0 }
    }
}

impl InterestHub {
    /// Whether changes are to be applied.
    pub(crate) fn is_counting(&self) -> bool {
        self.is_counting.load(Ordering::SeqCst)
    }

    /// Counts what was wanted before anybody followed.
    pub(crate) fn count_earlier(&self, filters: Vec<Subscription>) {
        let mut filters = filters.into_iter().map(|filter| (filter, true)).peekable();
        while filters.peek().is_some() {
            self.apply(filters.by_ref().take(COUNTED_AT_ONCE).collect());
        }
    }

    pub(crate) fn apply(&self, subscribed: Vec<Subscribed>) {
        let mut state = self.state.lock();
        let changes = subscribed.into_iter().filter_map(|(filter, came)| {
            let crossed = state.count(&filter, came);
            crossed.then_some(InterestChange { filter, wanted: came })
        });
        let changes: Vec<_> = changes.collect();
        if changes.is_empty() {
            return;
        }
        state.streams.retain(|stream| {
            let Some(stream) = stream.upgrade() else { return false };
            let mut pending = stream.pending.lock();
            for change in &changes {
                pending.changes.insert(change.filter.clone(), change.wanted);
            }
            stream.changed.notify_one();
            true
        });
    }

    /// `count`: has every home count what it wants, if nobody has followed before.
    pub(crate) fn follow(&self, count: impl FnOnce()) -> InterestStream {
        self.first_count.get_or_init(|| {
            self.is_counting.store(true, Ordering::SeqCst);
            count();
        });
        let stream = Arc::new(Stream::default());
        let mut state = self.state.lock();
        stream.pending.lock().snapshot = Some(state.wanted.keys().cloned().collect());
        stream.changed.notify_one();
        state.streams.push(Arc::downgrade(&stream));
        InterestStream(stream)
    }
}

/// Follows the interest of this node. Works on any runtime.
#[derive(Debug)]
pub struct InterestStream(Arc<Stream>);

impl InterestStream {
    /// Waits for the next event; the first is a snapshot.
    pub async fn next(&mut self) -> InterestEvent {
        loop {
            if let Some(event) = self.try_next() {
                return event;
            }
            self.0.changed.notified().await;
        }
    }

    /// The next event, if there is one now.
    pub fn try_next(&mut self) -> Option<InterestEvent> {
        let mut pending = self.0.pending.lock();
        if let Some(snapshot) = pending.snapshot.take() {
            return Some(InterestEvent::Snapshot(snapshot));
        }
        if pending.changes.is_empty() {
            return None;
        }
        let changes = pending.changes.drain();
        let changes = changes.map(|(filter, wanted)| InterestChange { filter, wanted });
        Some(InterestEvent::Changes(changes.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscribed(filters: &[(&str, bool)]) -> Vec<Subscribed> {
        filters.iter().map(|(filter, came)| (filter.parse().unwrap(), *came)).collect()
    }

    fn change(filter: &str, wanted: bool) -> InterestChange {
        InterestChange { filter: filter.parse().unwrap(), wanted }
    }

    #[test]
    fn a_follower_sees_what_is_there_and_then_the_newest_change_of_each_filter() {
        let hub = InterestHub::default();
        hub.apply(subscribed(&[("a", true), ("b", true), ("b", false)]));
        let mut stream = hub.follow(|| ());
        assert_eq!(stream.try_next(), Some(InterestEvent::Snapshot(vec!["a".parse().unwrap()])));
        assert_eq!(stream.try_next(), None);
        hub.apply(subscribed(&[("c", true)]));
        hub.apply(subscribed(&[("c", false)]));
        assert_eq!(stream.try_next(), Some(InterestEvent::Changes(vec![change("c", false)])));
    }

    #[test]
    fn only_the_first_and_the_last_subscription_of_a_filter_are_told() {
        let hub = InterestHub::default();
        hub.apply(subscribed(&[("a", true)]));
        let mut stream = hub.follow(|| ());
        stream.try_next();
        hub.apply(subscribed(&[("a", true), ("a", false), ("b", false)]));
        assert_eq!(stream.try_next(), None);
        hub.apply(subscribed(&[("a", false)]));
        assert_eq!(stream.try_next(), Some(InterestEvent::Changes(vec![change("a", false)])));
    }

    #[test]
    fn a_filter_that_goes_during_the_first_count_is_not_told() {
        let hub = InterestHub::default();
        let mut stream = hub.follow(|| {
            hub.apply(subscribed(&[("a", false), ("b", false), ("b", true)]));
            hub.count_earlier(vec!["a".parse().unwrap(), "b".parse().unwrap()]);
        });
        assert_eq!(stream.try_next(), Some(InterestEvent::Snapshot(vec!["b".parse().unwrap()])));
    }

    #[test]
    fn a_dropped_follower_is_forgotten() {
        let hub = InterestHub::default();
        drop(hub.follow(|| ()));
        hub.apply(subscribed(&[("a", true)]));
        assert!(hub.state.lock().streams.is_empty());
    }
}
