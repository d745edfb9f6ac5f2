//! The state on this node, as others may look at it.

use std::{ops::Deref, sync::Arc};

use parking_lot::{RwLock, RwLockReadGuard};
use spanmq_state::{Batch, Changes, Digest, Event, Reply, State};
use tokio::sync::watch;

use super::events::{Events, Listeners};
use crate::types::{LogId, StoredMembership};

/// The replicated state on this node.
pub(crate) struct Replica {
    inner: RwLock<Inner>,
    applied: watch::Sender<u64>,
    routed: watch::Sender<u64>,
    listeners: Listeners,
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
            listeners: Listeners::default(),
            inner: RwLock::new(Inner { state, applied, membership }),
        })
    }

    /// The state, held still while the answer lives: be quick.
    pub(crate) fn read(&self) -> StateRef<'_> {
        StateRef(self.inner.read())
    }

    /// The same without waiting: none while an entry is applied.
    pub(crate) fn try_read(&self) -> Option<StateRef<'_>> {
        self.inner.try_read().map(StateRef)
    }

    /// Next index to be applied, now and with every change: `n` means entries below `n` are.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// As [`Self::applied`], but it moves only when the publishers' view changes: a node that has
    /// applied so far routes as this one does.
    pub(crate) fn routed(&self) -> watch::Receiver<u64> {
        self.routed.subscribe()
    }

    pub(crate) fn events(&self, wants: impl Fn(&Event) -> bool + Send + Sync + 'static) -> Events {
        self.listeners.add(wants)
    }

    /// The last applied entry and the digest there, read together (P9).
    pub(crate) fn digest(&self) -> (Option<LogId>, Digest) {
        let inner = self.inner.read();
        (inner.applied, inner.state.digest())
    }

    pub(super) fn look<T>(&self, look: impl FnOnce(&Inner) -> T) -> T {
        look(&self.inner.read())
    }

    pub(super) fn apply(&self, id: LogId, batch: &Batch, changes: &mut Changes) -> Vec<Reply> {
        let mut inner = self.inner.write();
        inner.applied = Some(id);
        inner.state.apply(id.index, batch, changes)
    }

    /// An entry that changes nothing but the position, and perhaps the membership.
    pub(super) fn advance(&self, id: LogId, membership: Option<StoredMembership>) {
        let mut inner = self.inner.write();
        inner.applied = Some(id);
        inner.state.advance(id.index);
        if let Some(membership) = membership {
            inner.membership = membership;
        }
    }

    pub(super) fn replace(&self, fresh: Inner) {
        // The old state is dropped outside of the lock: a big one takes a while.
        let _old = std::mem::replace(&mut *self.inner.write(), fresh);
        self.listeners.tell_missed();
        self.published(true);
    }

    /// Readers and proposers hear of it when views and state have it.
    pub(super) fn published(&self, has_routes: bool) {
        let position = position(self.inner.read().applied);
        if has_routes {
            // First: a proposer that hears of its entry asks for this next.
            self.routed.send_replace(position);
        }
        self.applied.send_replace(position);
    }

    pub(super) fn tell(&self, events: &[Event]) {
        self.listeners.tell(events);
    }
}

fn position(applied: Option<LogId>) -> u64 {
    applied.map_or(0, |id| id.index + 1)
}

/// The state, held still while this lives.
pub struct StateRef<'a>(RwLockReadGuard<'a, Inner>);

impl Deref for StateRef<'_> {
    type Target = State;
    fn deref(&self) -> &State {
        &self.0.state
    }
}
