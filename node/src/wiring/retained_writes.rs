//! Tells the broker of the stored retained writes that a subscriber may lack: those that came out of
//! order, and those that may have been routed before a recent subscription.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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
        write.at_ms <= self.0.load(Ordering::SeqCst) + CONCURRENT_MS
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
        let events = raft.events(move |event| {
            matches!(event, Event::Retained(it) if it.is_contested || last.may_have_missed(it))
        });
        report(events, broker.clone())
    });
}

async fn report(mut events: Events, broker: BrokerHandle) {
    loop {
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
        let writes: Arc<[StoredWrite]> = writes.collect();
        broker.retained_stored(writes).await;
    }
}
