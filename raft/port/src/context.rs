//! State shared by the listening and the dialling side: identity, certificates, dial map and
//! limits.

use std::sync::Arc;

use tokio::sync::watch;

use crate::counters::Counters;
use crate::credentials::Credentials;
use crate::dial_map::DialMap;
use crate::hello::{Hello, Purpose, Refusal, Side, Sought, check};
use crate::identity::Identity;
use crate::peer_info::Membership;
use crate::target::Neighbours;
use crate::tuning::PortTuning;

/// How connections are protected.
#[derive(Debug, Clone)]
pub enum Security {
    /// `--dev`: plain text, and only between loopback addresses.
    Dev,
    /// TLS 1.3 with both sides authenticated.
    Tls(Arc<Credentials>),
}

/// State shared by the listening `Port` and the `PeerPool`. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("PortContext({:?}, dev: {})", inner.identity.borrow(), self.is_dev())]
pub struct PortContext {
    inner: Arc<Inner>,
}

struct Inner {
    identity: watch::Sender<Arc<Identity>>,
    security: watch::Sender<Security>,
    membership: Box<dyn Membership>,
    dial_map: DialMap,
    tuning: PortTuning,
    counters: Arc<Counters>,
    neighbours: Arc<Neighbours>,
}

impl PortContext {
    /// Creates the context. `membership` is consulted at every handshake.
    pub fn new(
        identity: Identity,
        security: Security,
        membership: impl Membership,
        dial_map: DialMap,
        tuning: PortTuning,
    ) -> Self {
        let inner = Inner {
            identity: watch::Sender::new(Arc::new(identity)),
            security: watch::Sender::new(security),
            membership: Box::new(membership),
            dial_map,
            tuning,
            counters: Arc::default(),
            neighbours: Arc::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The identity that this node currently presents in handshakes.
    pub fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.inner.identity.borrow())
    }

    /// Changes the identity for new connections: cluster id and node id become known on joining.
    pub fn update_identity(&self, change: impl FnOnce(&mut Identity)) {
        self.inner.identity.send_modify(|identity| change(Arc::make_mut(identity)));
    }

    /// The security settings that new connections currently use.
    pub fn security(&self) -> Security {
        self.inner.security.borrow().clone()
    }

    /// Makes new connections use `security`, such as a renewed certificate. Existing connections
    /// stay open.
    pub fn replace_security(&self, security: Security) {
        self.inner.security.send_replace(security);
    }

    /// The configured limits and timeouts.
    pub fn tuning(&self) -> &PortTuning {
        &self.inner.tuning
    }

    /// The metrics counters for incoming connections on the cluster port.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.inner.counters
    }

    pub(crate) fn membership(&self) -> &dyn Membership {
        &*self.inner.membership
    }

    pub(crate) fn neighbours(&self) -> &Arc<Neighbours> {
        &self.inner.neighbours
    }

    pub(crate) fn dial_map(&self) -> &DialMap {
        &self.inner.dial_map
    }

    pub(crate) fn is_dev(&self) -> bool {
        matches!(*self.inner.security.borrow(), Security::Dev)
    }

    pub(crate) fn hello(&self, purpose: Purpose) -> Hello {
        Hello::new(&self.inner.identity.borrow(), purpose, self.is_dev())
    }

    /// Builds the `Hello` handshake message for an outgoing connection that should reach the member
    /// `sought`.
    pub(crate) fn hello_to(&self, purpose: Purpose, sought: Option<Sought>) -> Hello {
        let mut hello = self.hello(purpose);
        hello.details.seeks = sought.filter(|_| self.inner.membership.is_current());
        hello
    }

    pub(crate) fn check(&self, side: Side, ours: &Hello, theirs: &Hello) -> Result<(), Refusal> {
        self.inner.membership.met(theirs);
        let checked = check(side, ours, theirs, self.inner.membership.known(theirs.node_id));
        if let (Side::Acceptor, Err(Refusal::OtherCluster { .. })) = (side, &checked) {
            self.inner.membership.sought(theirs);
        }
        checked
    }
}
