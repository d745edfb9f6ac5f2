//! The state that the workers share for one home. Each of them has a `partition` of its sessions.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use spanmq_session::{Limits, MessageId};
use spanmq_state::Epoch;

use super::clients::Clients;
use super::close_reason::Close;
use super::event_order::PendingEvents;
use super::mail::{HomeKey, Mail};
use super::shared::{Shared, Stop};
use crate::mailbox::Recipient;
use crate::ports::{Fence, HomePorts};
use crate::routing::balancers::GroupBalancers;
use crate::routing::node_routes::NodeRoutes;
use crate::session_store::StoreHandle;

/// A home on this node, for one epoch: as a standby, while it is served, and until it has ended.
pub(crate) struct Home {
    pub(crate) key: HomeKey,
    pub(crate) ports: HomePorts,
    pub(crate) shared: Arc<Shared>,
    /// Once it is raised, the home proposes nothing and routes no message that is acknowledged.
    pub(crate) fence: Fence,
    pub(crate) stop: Stop,
    /// Counts open connections through its reference count: each connection's task holds a clone.
    pub(crate) open: Arc<()>,
    /// Counts the stored queues of ended group members in the same way.
    pub(crate) leftovers: Arc<()>,
    pub(crate) routes: Arc<NodeRoutes>,
    /// A client ID can be in two homes of a node, until the older session has ended.
    pub(crate) clients: Arc<Clients>,
    pub(crate) store: StoreHandle,
    /// The balancers that choose among the workers with members of a shared group.
    pub(crate) balancers: Arc<GroupBalancers>,
    pub(crate) wills: PendingWills,
    pub(crate) events: Arc<PendingEvents>,
    /// When this node began to serve the home, in milliseconds on the session expiry clock.
    pub(crate) serves_since_ms: AtomicU64,
}

impl Home {
    pub(crate) fn new(shared: Arc<Shared>, ports: HomePorts, store: StoreHandle) -> Self {
        Self {
            key: shared.new_home_key(),
            fence: Fence::default(),
            stop: Stop::default(),
            open: Arc::default(),
            leftovers: Arc::default(),
            routes: Arc::new(NodeRoutes::new(shared.interest.clone())),
            clients: Arc::new(Clients::new()),
            balancers: Arc::new(GroupBalancers::new(shared.config.shared_strategy, ports.id)),
            wills: PendingWills::default(),
            events: Arc::default(),
            serves_since_ms: AtomicU64::new(0),
            ports,
            shared,
            store,
        }
    }

    /// The current limits of the home's sessions.
    pub(crate) fn limits(&self) -> Limits {
        Limits { packet_id_block: self.ports.epoch.saturating_sub(1), ..self.shared.limits() }
    }

    /// Returns a sender for each worker's mailbox, which converts values with `wrap`.
    pub(crate) fn recipients<T: 'static>(&self, wrap: fn(HomeKey, T) -> Mail) -> Vec<Recipient<T>> {
        let key = self.key;
        self.shared.workers.iter().map(|it| it.recipient(move |value| wrap(key, value))).collect()
    }

    /// Whether the journal shows that a session already received this QoS 2 message.
    pub(crate) fn has_received(&self, message: MessageId, client_id: &str) -> bool {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::resent-stored-again", |_| false);
        self.store.has_received(message, client_id)
    }

    /// The reason to disconnect a client, if the home is stopping or the node is draining.
    pub(crate) fn forced_close(&self, is_relayed: bool) -> Option<Close> {
        self.shared.forced_close(&self.stop, is_relayed)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.shared.free_home_key(self.key);
    }
}

/// The wills being published, by client ID and connection epoch. An entry remains until the
/// directory has recorded the will as published.
#[derive(Debug, Default)]
pub(crate) struct PendingWills {
    pending: Mutex<HashSet<(Arc<str>, Epoch)>>,
    /// The directory may list a connection with a will that has ended or was never accepted.
    may_be_stale: AtomicBool,
}

impl PendingWills {
    pub(crate) fn begin(&self, client_id: Arc<str>, epoch: Epoch) {
        self.pending.lock().insert((client_id, epoch));
    }

    pub(crate) fn end(&self, client_id: Arc<str>, epoch: Epoch) {
        self.pending.lock().remove(&(client_id, epoch));
    }

    /// Counts the will of a connection that is being accepted, until the result is dropped.
    pub(crate) fn hold(&self, client_id: Arc<str>) -> HeldWill<'_> {
        self.begin(client_id.clone(), Epoch::MAX);
        HeldWill { wills: self, client_id, is_settled: false }
    }

    pub(crate) fn contains(&self, client_id: Arc<str>, epoch: Epoch) -> bool {
        self.pending.lock().contains(&(client_id, epoch))
    }

    pub(crate) fn note_stale(&self) {
        self.may_be_stale.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_stale(&self) -> bool {
        self.may_be_stale.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.lock().is_empty()
    }
}

/// The will of a connection that is being accepted.
pub(crate) struct HeldWill<'a> {
    wills: &'a PendingWills,
    client_id: Arc<str>,
    is_settled: bool,
}

impl HeldWill<'_> {
    /// Notes that the connection is accepted, or that the directory has refused its claim.
    pub(crate) fn settle(&mut self) {
        self.is_settled = true;
    }
}

impl Drop for HeldWill<'_> {
    fn drop(&mut self) {
        self.wills.end(self.client_id.clone(), Epoch::MAX);
        if !self.is_settled {
            self.wills.note_stale();
        }
    }
}
