//! This node's copy of the replicated state, and read access to it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{ops::Deref, sync::Arc};

use parking_lot::{RwLock, RwLockReadGuard};
use spanmq_state::{Batch, Changes, Digest, Event, Millis, Reply, State, ViewOp};
use tokio::sync::watch;

use super::events::{Events, Listeners};
use crate::types::{LogId, StoredMembership};

/// The replicated state on this node.
pub(crate) struct Replica {
    inner: RwLock<Inner>,
    applied: watch::Sender<u64>,
    routed: watch::Sender<u64>,
    configured: watch::Sender<u64>,
    listeners: Listeners,
    newest_date_ms: AtomicU64,
    /// The weight of the state in the newest snapshot.
    pub(super) snapshot_weight: AtomicU64,
}

/// What some applied entries may have changed.
#[derive(Default)]
pub(super) struct Changed {
    pub(super) routes: bool,
    pub(super) configuration: bool,
}

pub(super) struct Inner {
    pub(super) state: State,
    pub(super) applied: Option<LogId>,
    pub(super) membership: StoredMembership,
}

impl Replica {
    pub(super) fn new(
        state: State,
        applied: Option<LogId>,
        membership: StoredMembership,
    ) -> Arc<Self> {
        Arc::new(Self {
            applied: watch::Sender::new(position(applied)),
            routed: watch::Sender::new(position(applied)),
            configured: watch::Sender::new(position(applied)),
            listeners: Listeners::default(),
            newest_date_ms: state.newest_date_ms().into(),
            snapshot_weight: state.weight().into(),
            inner: RwLock::new(Inner { state, applied, membership }),
        })
    }

    /// Read-locks the state. Drop the guard quickly, because it blocks applying entries.
    pub(crate) fn read(&self) -> StateRef<'_> {
        StateRef(self.inner.read())
    }

    /// Non-blocking `read`: returns `None` while an entry is being applied.
    pub(crate) fn try_read(&self) -> Option<StateRef<'_>> {
        self.inner.try_read().map(StateRef)
    }

    /// Watches the next index to be applied: `n` means that all entries below `n` are applied.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// The current value of [`Self::applied`].
    pub(crate) fn next_index(&self) -> u64 {
        *self.applied.borrow()
    }

    /// Like [`Self::applied`], but advances only when the publishers' route view changes. A node
    /// that has applied up to this index has the same routes as this node.
    pub(crate) fn routed(&self) -> watch::Receiver<u64> {
        self.routed.subscribe()
    }

    /// Like [`Self::applied`], but advances only for members, settings, links and access records.
    pub(crate) fn configured(&self) -> watch::Receiver<u64> {
        self.configured.subscribe()
    }

    pub(crate) fn events(&self, wants: impl Fn(&Event) -> bool + Send + Sync + 'static) -> Events {
        self.listeners.add(wants)
    }

    /// The newest date of the cluster clock that the state has held, or 0.
    pub(crate) fn newest_date_ms(&self) -> Millis {
        self.newest_date_ms.load(Ordering::Acquire)
    }

    pub(crate) fn snapshot_weight(&self) -> u64 {
        self.snapshot_weight.load(Ordering::Relaxed)
    }

    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.inner.read().applied
    }

    /// The last applied log ID and the state digest at that entry, read atomically (P9).
    pub(crate) fn digest(&self) -> (Option<LogId>, Digest) {
        let inner = self.inner.read();
        (inner.applied, inner.state.digest())
    }

    pub(super) fn with_inner<T>(&self, read: impl FnOnce(&Inner) -> T) -> T {
        read(&self.inner.read())
    }

    pub(super) fn apply(&self, id: LogId, batch: &Batch, changes: &mut Changes) -> Vec<Reply> {
        let mut inner = self.inner.write();
        inner.applied = Some(id);
        let replies = inner.state.apply(id.index, batch, changes);
        self.newest_date_ms.fetch_max(changes.newest_date_ms, Ordering::AcqRel);
        replies
    }

    /// Applies a blank or membership entry, which changes only the applied index and the
    /// membership.
    pub(super) fn advance(&self, id: LogId, membership: Option<StoredMembership>) {
        let mut inner = self.inner.write();
        inner.applied = Some(id);
        inner.state.advance(id.index);
        if let Some(membership) = membership {
            inner.membership = membership;
        }
    }

    pub(super) fn replace(&self, fresh: Inner) {
        self.newest_date_ms.fetch_max(fresh.state.newest_date_ms(), Ordering::AcqRel);
        self.snapshot_weight.store(fresh.state.weight(), Ordering::Relaxed);
        // Drop the old state outside the lock, because freeing a large state is slow.
        let _old = std::mem::replace(&mut *self.inner.write(), fresh);
        self.listeners.notify_missed();
        self.published(Changed { routes: true, configuration: true });
    }

    /// Publishes the applied index to readers and proposers. Call this after the state and the
    /// views are updated.
    pub(super) fn published(&self, changed: Changed) {
        let position = position(self.inner.read().applied);
        if changed.configuration {
            self.configured.send_replace(position);
        }
        if changed.routes {
            // Update the index of the last route change before the applied index, because a
            // proposer reads the former as soon as it sees that its entry is applied.
            self.routed.send_replace(position);
        }
        self.applied.send_replace(position);
    }

    /// Notifies the listeners of one entry's events and changes of the view.
    pub(super) fn notify(&self, mut events: Vec<Event>, view: &[ViewOp]) {
        let routes = view.iter().filter_map(|op| match op {
            ViewOp::Route { filter, .. } => Some(Event::Route { filter: filter.clone() }),
            _ => None,
        });
        if routes.clone().next().is_some_and(|it| self.listeners.want(&it)) {
            events.extend(routes);
        }
        self.listeners.notify(&events);
    }
}

fn position(applied: Option<LogId>) -> u64 {
    applied.map_or(0, |id| id.index + 1)
}

/// A read guard on the replicated state. No entry can be applied until it is dropped.
pub struct StateRef<'a>(RwLockReadGuard<'a, Inner>);

impl Deref for StateRef<'_> {
    type Target = State;
    fn deref(&self) -> &State {
        &self.0.state
    }
}
