//! The subscriptions of a session and their options.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spanmq_hash::HashMap;
use spanmq_reason_code::ReasonCode;
use spanmq_topic::{SharedFilter, Subscription};

use crate::{Limits, QoS};

/// Typical memory for a subscription without its text, including its entries in the routing tables.
const SUBSCRIPTION_BYTES: u64 = 256;
/// How often a node holds the text of a filter: for the session, the directory and the routes.
const TEXT_COPIES: u64 = 4;
/// In the routing tables, each level of a filter with wildcards can take this much. The first
/// [`SHARED_LEVELS`] are not counted, because filters usually have them in common.
const LEVEL_BYTES: u64 = 128;
const SHARED_LEVELS: usize = 16;

/// Estimates the memory that a subscription takes on its session's node.
#[must_use]
pub fn subscription_bytes(subscription: &Subscription) -> u64 {
    let filter = subscription.filter().as_str();
    let levels = if filter.contains(['+', '#']) { filter.split('/').count() } else { 0 };
    SUBSCRIPTION_BYTES
        + TEXT_COPIES * subscription.text_bytes() as u64
        + LEVEL_BYTES * levels.saturating_sub(SHARED_LEVELS) as u64
}

/// The identifier of a [restored](SubscriptionOptions::restored) subscription. No client can send it.
const RESTORED_ID: u32 = u32::MAX;

/// The subscriptions of one session.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    by_filter: HashMap<Subscription, SubscriptionOptions>,
    /// The sum of their [`subscription_bytes`].
    bytes: u64,
}

impl Subscriptions {
    /// Adds a subscription, or replaces the one with the same filter [MQTT-3.8.4-3].
    pub(crate) fn insert(
        &mut self,
        filter: Subscription,
        options: SubscriptionOptions,
        limits: &Limits,
    ) -> Result<Subscribed, SubscribeError> {
        let shared = filter.group().is_some();
        if shared && options.no_local {
            return Err(SubscribeError::SharedNoLocal);
        }
        let max = limits.filters_per_session_max;
        if self.by_filter.len() >= max as usize && !self.by_filter.contains_key(&filter) {
            return Err(SubscribeError::TooMany { max });
        }
        let retain = options.retain_handling;
        let before = self.restore(filter, options);
        let existed = before.is_some_and(|it| !it.is_restored());
        Ok(Subscribed { before, wants_retained: retain.wants(existed, shared) })
    }

    /// Stores a subscription without checking the current limits, and returns the replaced options.
    pub(crate) fn restore(
        &mut self,
        filter: Subscription,
        options: SubscriptionOptions,
    ) -> Option<SubscriptionOptions> {
        let bytes = subscription_bytes(&filter);
        let before = self.by_filter.insert(filter, options);
        self.bytes += before.map_or(bytes, |_| 0);
        before
    }

    pub(crate) fn remove(&mut self, filter: &Subscription) -> Option<SubscriptionOptions> {
        let removed = self.by_filter.remove(filter);
        self.bytes -= removed.map_or(0, |_| subscription_bytes(filter));
        if self.by_filter.is_empty() {
            self.by_filter = HashMap::default();
        }
        removed
    }

    pub(crate) fn get(&self, filter: &Subscription) -> Option<&SubscriptionOptions> {
        self.by_filter.get(filter)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_filter.len()
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Subscription, &SubscriptionOptions)> {
        self.by_filter.iter()
    }

    /// All subscriptions, sorted by filter.
    pub(crate) fn sorted(&self) -> Vec<(Subscription, SubscriptionOptions)> {
        let mut all: Vec<_> =
            self.by_filter.iter().map(|(filter, options)| (filter.clone(), *options)).collect();
        all.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        all
    }
}

/// A subscription was accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subscribed {
    /// The options of the replaced subscription, if any [MQTT-3.8.4-3]. Its route already exists.
    pub before: Option<SubscriptionOptions>,
    /// Whether the retained messages of the filter are to be delivered now.
    pub wants_retained: bool,
}

/// Why a subscription was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SubscribeError {
    /// The session has reached its subscription limit (L6).
    #[error("the session already has {max} subscriptions; unsubscribe some or raise the limit")]
    TooMany {
        /// The maximum number of subscriptions per session.
        max: u32,
    },
    /// No Local on a shared subscription is a protocol error that ends the connection
    /// [MQTT-3.8.3-4].
    #[error("a shared subscription cannot have no-local")]
    SharedNoLocal,
}

impl SubscribeError {
    /// The reason code for SUBACK, or for DISCONNECT if [`Self::closes`] is true.
    #[must_use]
    pub const fn reason_code(self) -> ReasonCode {
        match self {
            Self::TooMany { .. } => ReasonCode::QUOTA_EXCEEDED,
            Self::SharedNoLocal => ReasonCode::PROTOCOL_ERROR,
        }
    }

    /// Whether the connection must end.
    #[must_use]
    pub const fn closes(self) -> bool {
        matches!(self, Self::SharedNoLocal)
    }
}

/// What a client asked for with one topic filter (MQTT 5.0 §3.8.3.1).
///
/// For 3.1.1 only `qos` is given; the other defaults are that version's behaviour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SubscriptionOptions {
    /// The maximum QoS of deliveries [MQTT-3.8.4-8].
    pub qos: QoS,
    /// Do not deliver the client's own messages [MQTT-3.8.3-3].
    pub no_local: bool,
    /// Keep the retain flag as published [MQTT-3.3.1-13].
    pub retain_as_published: bool,
    /// Whether retained messages are sent when subscribing.
    pub retain_handling: RetainHandling,
    /// The Subscription Identifier, 1–268,435,455.
    pub id: Option<u32>,
}

impl SubscriptionOptions {
    /// These options for a subscription from a backup. It queues messages, but sends none until a
    /// SUBSCRIBE replaces it (decision 91).
    #[must_use]
    pub const fn restored(self) -> Self {
        Self { id: Some(RESTORED_ID), retain_handling: RetainHandling::Skip, ..self }
    }

    /// Whether the subscription is from a backup, and its client has not repeated it yet.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.id == Some(RESTORED_ID)
    }

    /// The delivery options for a matching message, or `None` if No Local suppresses it. `own`
    /// means that publisher and subscriber have the same client ID.
    ///
    /// Cost: no allocation.
    #[must_use]
    pub fn matched(&self, own: bool) -> Option<MatchedOptions> {
        (!(own && self.no_local)).then(|| MatchedOptions {
            qos: self.qos,
            retain: if self.retain_as_published {
                crate::RetainFlag::AsPublished
            } else {
                crate::RetainFlag::Clear
            },
            ids: self.id.into(),
            shared: None,
        })
    }
}

/// Whether retained messages are sent in response to a SUBSCRIBE (MQTT 5.0 §3.8.3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[repr(u8)]
pub enum RetainHandling {
    /// Send the retained messages on every SUBSCRIBE [MQTT-3.3.1-9].
    #[default]
    Send = 0,
    /// Send the retained messages only if the subscription did not exist yet [MQTT-3.3.1-10].
    SendIfNew = 1,
    /// Never send retained messages on SUBSCRIBE [MQTT-3.3.1-11].
    Skip = 2,
}

impl RetainHandling {
    /// Parses the option bits. Returns `None` for 3, a protocol error (MQTT 5.0 §3.8.3.1).
    #[must_use]
    pub const fn from_u8(bits: u8) -> Option<Self> {
        match bits {
            0 => Some(Self::Send),
            1 => Some(Self::SendIfNew),
            2 => Some(Self::Skip),
            _ => None,
        }
    }

    /// Whether a subscription gets the retained messages of its filter. Shared ones never do
    /// (MQTT 5.0 §4.8.2).
    #[must_use]
    pub const fn wants(self, existed: bool, shared: bool) -> bool {
        match self {
            _ if shared => false,
            Self::Send => true,
            Self::SendIfNew => !existed,
            Self::Skip => false,
        }
    }
}

/// The options for delivering one message to one session, merged from all matching subscriptions.
///
/// Overlapping subscriptions yield one copy with the highest QoS and all identifiers. The spec also
/// allows one copy each, which would multiply traffic [MQTT-3.3.4-2]. A shared subscription gets a
/// separate delivery, because that may go to any member of its group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MatchedOptions {
    /// The highest subscribed QoS. The delivery uses the lower of this and the published QoS.
    pub qos: QoS,
    /// How the retain flag of the delivery is set.
    pub retain: RetainFlag,
    /// Identifiers of all matching subscriptions [MQTT-3.3.4-4].
    pub ids: SubscriptionIds,
    /// The shared subscription for which the session was picked, if any.
    pub shared: Option<Arc<SharedFilter>>,
}

impl MatchedOptions {
    /// Adds another matching subscription of the same session.
    pub fn merge(&mut self, other: &Self) {
        self.qos = self.qos.max(other.qos);
        self.retain = self.retain.max(other.retain);
        self.ids.append(&other.ids);
    }

    /// Adapts the options for a retained message sent in response to SUBSCRIBE (MQTT 5.0 §3.3.1.3).
    #[must_use]
    pub fn for_retained(mut self) -> Self {
        self.retain = RetainFlag::Set;
        self
    }

    /// Marks the delivery as belonging to this shared subscription.
    #[must_use]
    pub fn for_shared(mut self, filter: Arc<SharedFilter>) -> Self {
        self.shared = Some(filter);
        self
    }
}

/// The retain flag of a delivery (MQTT 5.0 §3.3.1.3). If several subscriptions match, the variant
/// that is declared last applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum RetainFlag {
    /// The retain flag is 0, as in an ordinary delivery [MQTT-3.3.1-12].
    #[default]
    Clear,
    /// The retain flag stays as the publisher set it [MQTT-3.3.1-13].
    AsPublished,
    /// The retain flag is 1: a retained message is sent because of a SUBSCRIBE (§3.3.1.3).
    Set,
}

impl RetainFlag {
    /// The retain flag to send, given the retain flag that the publisher set (`published`).
    #[must_use]
    pub const fn apply(self, published: bool) -> bool {
        match self {
            Self::Clear => false,
            Self::AsPublished => published,
            Self::Set => true,
        }
    }
}

/// The identifiers of all subscriptions that match one delivery (MQTT 5.0 §3.3.4).
///
/// One identifier, the usual case, costs no allocation; cloning never does.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SubscriptionIds {
    /// No matching subscription has an identifier.
    #[default]
    None,
    /// Exactly one matching subscription has an identifier.
    One(u32),
    /// Several subscription identifiers, in the order in which their subscriptions matched.
    Many(Arc<[u32]>),
}

impl SubscriptionIds {
    /// The identifiers as a slice.
    #[must_use]
    pub fn as_slice(&self) -> &[u32] {
        match self {
            Self::None => &[],
            Self::One(id) => std::slice::from_ref(id),
            Self::Many(ids) => ids,
        }
    }

    /// Whether a [restored](SubscriptionOptions::restored) subscription is among the matching ones.
    #[inline]
    #[must_use]
    pub fn has_restored(&self) -> bool {
        !matches!(self, Self::None) && self.as_slice().contains(&RESTORED_ID)
    }

    /// Appends the identifiers of another subscription. Duplicates are kept: a client may use one
    /// identifier for several subscriptions, and the spec allows repeating it.
    pub fn append(&mut self, other: &Self) {
        *self = match (&*self, other) {
            (_, Self::None) => return,
            (Self::None, other) => other.clone(),
            (one, other) => {
                Self::Many(one.as_slice().iter().chain(other.as_slice()).copied().collect())
            }
        };
    }

    /// The encoded size of the identifiers in a PUBLISH.
    #[must_use]
    pub fn wire_len(&self) -> usize {
        self.as_slice().iter().map(|id| 1 + crate::packet_size::varint_len(*id as usize)).sum()
    }
}

impl From<Option<u32>> for SubscriptionIds {
    fn from(id: Option<u32>) -> Self {
        id.map_or(Self::None, Self::One)
    }
}
