//! Reports stored retained writes. The broker learns of those that a subscriber may lack, because they
//! came out of order, were routed before a recent subscription, or were fetched. Links learn of those that may be outdated.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use spanmq_linking::Linking;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::{Events, RaftNode, StateNotification};
use spanmq_state::{CONCURRENT_MS, Event, Millis, StoredWrite};
use spanmq_supervisor::Supervisor;

/// The date of the latest subscription on this node that asked for retained messages.
#[derive(Clone, Default)]
pub(crate) struct LastSubscribe(Arc<AtomicU64>);

impl LastSubscribe {
    pub(crate) fn note(&self, date_ms: Millis) {
        self.0.fetch_max(date_ms, Ordering::SeqCst);
    }

    fn may_have_missed(&self, write: &StoredWrite) -> bool {
        write.is_fetched || write.at_ms <= self.0.load(Ordering::SeqCst) + CONCURRENT_MS
    }
}

pub(crate) fn follow(
    raft: &RaftNode,
    broker: &BrokerHandle,
    last: &LastSubscribe,
    supervisor: &Supervisor,
) {
    let (raft, broker, last) = (raft.clone(), broker.clone(), last.clone());
    supervisor.spawn("retained writes", move || {
        let last = last.clone();
        let mut events = raft.events(move |event| {
            matches!(event, Event::Retained(it) if it.is_contested || last.may_have_missed(it))
        });
        let broker = broker.clone();
        async move {
            loop {
                let writes = next_writes(&mut events).await;
                broker.retained_stored(writes.into()).await;
            }
        }
    });
}

pub(crate) fn follow_outdated(raft: &RaftNode, linking: &Arc<Linking>, supervisor: &Supervisor) {
    let (raft, linking) = (raft.clone(), linking.clone());
    supervisor.spawn("retained writes to compare", move || {
        let mut events = raft.events(|it| matches!(it, Event::Retained(it) if it.needs_comparison));
        let linking = linking.clone();
        async move {
            loop {
                let topics = next_writes(&mut events).await.into_iter().map(|it| it.topic);
                linking.compare_retained(&Vec::from_iter(topics));
            }
        }
    });
}

async fn next_writes(events: &mut Events) -> Vec<StoredWrite> {
    let first = events.next().await;
    let waiting = std::iter::once(first).chain(std::iter::from_fn(|| events.try_next()));
    let events = waiting.flat_map(|notification| match notification {
        StateNotification::Events(events) => events,
        StateNotification::Missed => Vec::new(),
    });
    let writes = events.filter_map(|event| match event {
        Event::Retained(write) => Some(write),
        _ => None,
    });
    writes.collect()
}
