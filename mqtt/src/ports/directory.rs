//! The broker's read access to the session directory, and the directory's subscription format.

use std::sync::Arc;

use spanmq_session::{SessionMeta, SubscriptionOptions};
use spanmq_state::command::Subscription as StoredSubscription;
use spanmq_state::{Epoch, Millis, Opaque};
use spanmq_topic::Subscription;

/// The epoch of a session that is not registered in the directory. Real epochs start at 1.
pub const UNCLAIMED: Epoch = 0;

/// Read access to this node's replica of the session directory.
pub trait Directory: Send + Sync + 'static {
    /// The client IDs of the persistent sessions that the directory assigns to this home.
    fn sessions_here(&self) -> Vec<Arc<str>>;

    /// Looks up a persistent session that the directory assigns to this home.
    fn session_here(&self, client_id: &Arc<str>) -> Option<KnownSession>;

    /// The unpublished will of the connection `epoch`, and when it is due. `None` if the client has
    /// connected again.
    fn delayed_will(&self, _client_id: &str, _epoch: Epoch) -> Option<(Millis, OrphanedWill)> {
        None
    }
}

/// A persistent session that the directory assigns to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownSession {
    pub(crate) client_id: Arc<str>,
    pub(crate) meta: SessionMeta,
    pub(crate) subscriptions: Vec<StoredSubscription>,
}

/// The will of a connection whose node has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrphanedWill {
    /// The session epoch of the connection that set the will.
    pub epoch: Epoch,
    /// The will message, in an encoding that only this crate reads.
    pub message: Opaque,
    /// When its connection ended, by the cluster clock, if that is known.
    pub ended_ms: Option<Millis>,
}

impl OrphanedWill {
    #[must_use]
    pub fn new(epoch: Epoch, will: &spanmq_state::command::Will) -> Self {
        Self { epoch, message: will.message.clone(), ended_ms: will.ended_ms }
    }
}

/// Converts a subscription to the format of the session directory.
pub(crate) fn stored_form(
    filter: &Subscription,
    options: SubscriptionOptions,
) -> StoredSubscription {
    let bits = options.qos.as_u8()
        | u8::from(options.no_local) << 2
        | u8::from(options.retain_as_published) << 3
        | (options.retain_handling as u8) << 4;
    StoredSubscription { filter: filter.to_string().into(), options: bits, id: options.id }
}

/// Parses a subscription from the directory. `None` if it has an invalid value.
pub(crate) fn from_stored(
    stored: &StoredSubscription,
) -> Option<(Subscription, SubscriptionOptions)> {
    use spanmq_session::{QoS, RetainHandling};
    let options = SubscriptionOptions {
        qos: QoS::from_u8(stored.options & 3)?,
        no_local: stored.options & 4 != 0,
        retain_as_published: stored.options & 8 != 0,
        retain_handling: RetainHandling::from_u8(stored.options >> 4 & 3)?,
        id: stored.id,
    };
    Some((Subscription::parse(&stored.filter).ok()?, options))
}
