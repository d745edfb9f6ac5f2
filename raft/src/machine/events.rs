//! Delivers state change events to listeners. A listener is woken only for events that match its
//! filter.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use spanmq_state::Event;
use tokio::sync::Notify;

/// Maximum backlog of a listener, in log entries. On overflow the backlog is dropped, and the
/// listener must reread the state.
const ENTRIES_MAX: usize = 4_096;

/// A notification delivered to an event listener.
#[derive(Debug, PartialEq, Eq)]
pub enum StateNotification {
    /// The matching events of one log entry.
    Events(Vec<Event>),
    /// Anything may have changed: a snapshot was installed, or the listener fell behind.
    Missed,
}

/// One listener's events, in the order of the log.
pub struct Events(Arc<Listener>);

struct Listener {
    wants: Box<dyn Fn(&Event) -> bool + Send + Sync>,
    waiting: Mutex<VecDeque<StateNotification>>,
    wakeup: Notify,
}

impl Events {
    /// Takes the next notification, if one is waiting.
    pub fn try_next(&mut self) -> Option<StateNotification> {
        self.0.waiting.lock().pop_front()
    }

    /// Waits for the next notification. Cancel-safe.
    pub async fn next(&mut self) -> StateNotification {
        // Yield regularly, so that a long backlog does not starve other tasks on the listener's
        // thread.
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(received) = self.try_next() {
                return received;
            }
            self.0.wakeup.notified().await;
        }
    }
}

impl Listener {
    fn notify(&self, received: StateNotification) {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= ENTRIES_MAX {
            *waiting = VecDeque::from([StateNotification::Missed]);
        }
        waiting.push_back(received);
        drop(waiting);
        self.wakeup.notify_one();
    }
}

/// All registered event listeners.
#[derive(Default)]
pub(super) struct Listeners(Mutex<Vec<Weak<Listener>>>);

impl Listeners {
    pub(super) fn add(&self, wants: impl Fn(&Event) -> bool + Send + Sync + 'static) -> Events {
        let listener =
            Listener { wants: Box::new(wants), waiting: Mutex::default(), wakeup: Notify::new() };
        let listener = Arc::new(listener);
        let mut all = self.0.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&listener));
        Events(listener)
    }

    pub(super) fn notify(&self, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        for listener in self.present() {
            let wanted = events.iter().filter(|event| (listener.wants)(event));
            let wanted: Vec<Event> = wanted.cloned().collect();
            if !wanted.is_empty() {
                listener.notify(StateNotification::Events(wanted));
            }
        }
    }

    /// Whether any listener wants this event.
    pub(super) fn want(&self, event: &Event) -> bool {
        self.0.lock().iter().filter_map(Weak::upgrade).any(|listener| (listener.wants)(event))
    }

    pub(super) fn notify_missed(&self) {
        self.present().iter().for_each(|listener| listener.notify(StateNotification::Missed));
    }

    fn present(&self) -> Vec<Arc<Listener>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn remote(name: usize) -> Event {
        Event::Remote { peer: name.to_string().into() }
    }

    fn received(events: &mut Events) -> Vec<StateNotification> {
        std::iter::from_fn(|| events.next().now_or_never()).collect()
    }

    #[test]
    fn listener_receives_only_events_matching_its_filter() {
        let listeners = Listeners::default();
        let mut events = listeners.add(|event| matches!(event, Event::Remote { .. }));
        listeners.notify(&[Event::Cluster]);
        listeners.notify(&[remote(1), Event::Cluster, remote(2)]);
        listeners.notify_missed();
        assert_eq!(
            received(&mut events),
            [StateNotification::Events(vec![remote(1), remote(2)]), StateNotification::Missed]
        );
    }

    #[test]
    fn slow_listener_is_told_that_it_missed_events_and_other_listeners_miss_none() {
        let listeners = Listeners::default();
        let [mut slow, mut quick] = [(); 2].map(|()| listeners.add(|_| true));
        for name in 0..=ENTRIES_MAX {
            listeners.notify(&[remote(name)]);
            assert_eq!(received(&mut quick), [StateNotification::Events(vec![remote(name)])]);
        }
        assert_eq!(
            received(&mut slow),
            [StateNotification::Missed, StateNotification::Events(vec![remote(ENTRIES_MAX)])]
        );
    }

    #[test]
    fn dropping_an_event_listener_frees_its_filter_closure() {
        let (listeners, held) = (Listeners::default(), Arc::new(()));
        let inside = held.clone();
        drop(listeners.add(move |_| Arc::strong_count(&inside) > 0));
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
