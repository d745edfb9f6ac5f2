//! Tells listeners of the events that they asked for, and wakes no other.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use spanmq_state::Event;
use tokio::sync::Notify;

/// Entries whose events wait for a slow listener; one that falls behind reads the state anew.
const ENTRIES_MAX: usize = 4_096;

/// What a listener hears.
#[derive(Debug, PartialEq, Eq)]
pub enum Heard {
    /// The events of one entry.
    Events(Vec<Event>),
    /// Anything may have changed: a snapshot was installed, or the listener fell behind.
    Missed,
}

/// One listener's events, in the order of the log.
pub struct Events(Arc<Listener>);

struct Listener {
    wants: Box<dyn Fn(&Event) -> bool + Send + Sync>,
    waiting: Mutex<VecDeque<Heard>>,
    told: Notify,
}

impl Events {
    /// Waits for the next. Safe to cancel.
    pub async fn next(&mut self) -> Heard {
        // A long backlog must not hold up the other tasks of the listener's thread.
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(heard) = self.0.waiting.lock().pop_front() {
                return heard;
            }
            self.0.told.notified().await;
        }
    }
}

impl Listener {
    fn tell(&self, heard: Heard) {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= ENTRIES_MAX {
            *waiting = VecDeque::from([Heard::Missed]);
        }
        waiting.push_back(heard);
        drop(waiting);
        self.told.notify_one();
    }
}

/// All who listen.
#[derive(Default)]
pub(super) struct Listeners(Mutex<Vec<Weak<Listener>>>);

impl Listeners {
    pub(super) fn add(&self, wants: impl Fn(&Event) -> bool + Send + Sync + 'static) -> Events {
        let listener =
            Listener { wants: Box::new(wants), waiting: Mutex::default(), told: Notify::new() };
        let listener = Arc::new(listener);
        let mut all = self.0.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&listener));
        Events(listener)
    }

    pub(super) fn tell(&self, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        for listener in self.present() {
            let wanted = events.iter().filter(|event| (listener.wants)(event));
            let wanted: Vec<Event> = wanted.cloned().collect();
            if !wanted.is_empty() {
                listener.tell(Heard::Events(wanted));
            }
        }
    }

    pub(super) fn tell_missed(&self) {
        self.present().iter().for_each(|listener| listener.tell(Heard::Missed));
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

    fn heard(events: &mut Events) -> Vec<Heard> {
        std::iter::from_fn(|| events.next().now_or_never()).collect()
    }

    #[test]
    fn a_listener_hears_only_what_it_wants() {
        let listeners = Listeners::default();
        let mut events = listeners.add(|event| matches!(event, Event::Remote { .. }));
        listeners.tell(&[Event::Cluster]);
        listeners.tell(&[remote(1), Event::Cluster, remote(2)]);
        listeners.tell_missed();
        assert_eq!(heard(&mut events), [Heard::Events(vec![remote(1), remote(2)]), Heard::Missed]);
    }

    #[test]
    fn one_that_falls_behind_is_told_so_and_costs_the_others_nothing() {
        let listeners = Listeners::default();
        let [mut slow, mut quick] = [(); 2].map(|()| listeners.add(|_| true));
        for name in 0..=ENTRIES_MAX {
            listeners.tell(&[remote(name)]);
            assert_eq!(heard(&mut quick), [Heard::Events(vec![remote(name)])]);
        }
        assert_eq!(heard(&mut slow), [Heard::Missed, Heard::Events(vec![remote(ENTRIES_MAX)])]);
    }

    #[test]
    fn what_a_listener_holds_goes_with_it() {
        let (listeners, held) = (Listeners::default(), Arc::new(()));
        let inside = held.clone();
        drop(listeners.add(move |_| Arc::strong_count(&inside) > 0));
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
