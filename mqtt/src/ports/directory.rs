//! The session directory as the broker reads it, and the form of its subscriptions.

use std::sync::Arc;

use spanmq_session::{SessionMeta, SubscriptionOptions};
use spanmq_state::command::Subscription as StoredSubscription;
use spanmq_state::{Epoch, Opaque};
use spanmq_topic::Subscription;

/// The epoch of a session that the directory does not know; its own begin at 1.
pub const UNCLAIMED: Epoch = 0;

/// The session directory, as far as this node has applied it.
pub trait Directory {
    /// The persistent sessions that it gives to this home.
    fn sessions_here(&self) -> Vec<Arc<str>>;

    /// One of them.
    fn session_here(&self, client_id: &Arc<str>) -> Option<KnownSession>;
}

/// A persistent session that the directory gives to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownSession {
    pub(crate) client_id: Arc<str>,
    pub(crate) meta: SessionMeta,
    pub(crate) subscriptions: Vec<StoredSubscription>,
}

/// The will of a connection whose node is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrphanedWill {
    /// Of the connection.
    pub epoch: Epoch,
    /// The message, encoded by this crate.
    pub message: Opaque,
}

/// The form in the session directory.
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

/// Reads the directory's form; `None` if another release wrote something unknown.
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
