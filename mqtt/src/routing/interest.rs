//! Streams the filters that this node's clients subscribe to, for cluster linking: a snapshot, then
//! changes.
//!
//! This covers only sessions that end with their connection, summed over all homes that the node
//! serves. Filters are tracked only once the first stream has been opened. All nodes learn the
//! filters of persistent sessions from the session directory, which has its own events.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use spanmq_hash::HashMap;
use spanmq_hash::hash_map::Entry;
use spanmq_topic::Subscription;
use tokio::sync::Notify;

/// When the first subscription stream opens, existing filters are registered in chunks of this
/// size, with the lock released in between, so that workers do not wait long for it.
const COUNTED_AT_ONCE: usize = 1_024;

/// A filter, and whether a home gained its first subscriber (true) or lost its last (false).
pub(crate) type Subscribed = (Subscription, bool);

/// A filter gained its first subscriber on this node, or lost its last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterestChange {
    /// The filter, plain or shared.
    pub filter: Subscription,
    /// Whether the filter has subscribers after this change.
    pub wanted: bool,
}

/// An event returned by [`InterestStream::next`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InterestEvent {
    /// All filters that currently have subscribers; always the first event.
    Snapshot(Vec<Subscription>),
    /// The changes since the previous event; only the newest change of each filter.
    Changes(Vec<InterestChange>),
}

/// The subscribed filters of this node, and the streams that follow their changes.
#[derive(Debug, Default)]
pub(crate) struct InterestHub {
    state: Mutex<State>,
    is_counting: AtomicBool,
    first_count: OnceLock<()>,
}

#[derive(Debug, Default)]
struct State {
    /// For each filter, the number of homes that have a subscriber for it. Briefly negative if a
    /// home reports an unsubscribe before its initial list of filters has been counted.
    wanted: HashMap<Subscription, i32>,
    streams: Vec<std::sync::Weak<Stream>>,
}

#[derive(Debug, Default)]
struct Stream {
    pending: Mutex<Pending>,
    changed: Notify,
}

/// Events that a stream has not read yet. Bounded by the number of distinct filters, because a
/// newer change replaces an older one.
#[derive(Debug, Default)]
struct Pending {
    snapshot: Option<Vec<Subscription>>,
    changes: HashMap<Subscription, bool>,
}

impl State {
    /// Increments or decrements the number of homes with a subscriber for `filter`. Returns whether
    /// that number rose to one or fell to zero.
    fn count(&mut self, filter: &Subscription, added: bool) -> bool {
        let step = if added { 1 } else { -1 };
        let count = match self.wanted.entry(filter.clone()) {
            Entry::Occupied(last) if *last.get() == -step => last.remove() + step,
            entry => *entry.and_modify(|count| *count += step).or_insert(step),
        };
        if added { count == 1 } else { count == 0 }
    }
}

impl InterestHub {
    /// Whether a stream of subscribed filters has ever been opened. From then on, homes must report
    /// their filter changes.
    pub(crate) fn is_counting(&self) -> bool {
        self.is_counting.load(Ordering::SeqCst)
    }

    /// Registers the filters that a home subscribed to before it began to report its changes.
    pub(crate) fn count_earlier(&self, filters: Vec<Subscription>) {
        let mut filters = filters.into_iter().map(|filter| (filter, true)).peekable();
        while filters.peek().is_some() {
            self.apply(filters.by_ref().take(COUNTED_AT_ONCE).collect());
        }
    }

    pub(crate) fn apply(&self, subscribed: Vec<Subscribed>) {
        let mut state = self.state.lock();
        let changes = subscribed.into_iter().filter_map(|(filter, added)| {
            let crossed = state.count(&filter, added);
            crossed.then_some(InterestChange { filter, wanted: added })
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

    /// Opens a stream of changes to this node's subscribed filters. Only the first call runs
    /// `count`, which must make every home report its current filters.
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

/// A stream of changes to the filters that this node's clients subscribe to. Works on any runtime.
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
        filters.iter().map(|(filter, added)| (filter.parse().unwrap(), *added)).collect()
    }

    fn change(filter: &str, wanted: bool) -> InterestChange {
        InterestChange { filter: filter.parse().unwrap(), wanted }
    }

    #[test]
    fn subscription_stream_yields_a_snapshot_then_the_latest_change_per_filter() {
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
    fn only_the_first_and_last_subscription_of_a_filter_are_reported() {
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
    fn initial_snapshot_of_subscribed_filters_omits_one_unsubscribed_while_it_is_built() {
        let hub = InterestHub::default();
        let mut stream = hub.follow(|| {
            hub.apply(subscribed(&[("a", false), ("b", false), ("b", true)]));
            hub.count_earlier(vec!["a".parse().unwrap(), "b".parse().unwrap()]);
        });
        assert_eq!(stream.try_next(), Some(InterestEvent::Snapshot(vec!["b".parse().unwrap()])));
    }

    #[test]
    fn dropped_stream_of_subscription_changes_is_unregistered() {
        let hub = InterestHub::default();
        drop(hub.follow(|| ()));
        hub.apply(subscribed(&[("a", true)]));
        assert!(hub.state.lock().streams.is_empty());
    }
}
