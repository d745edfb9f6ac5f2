//! The MQTT session as a pure state machine: inbox, in-flight window, QoS 2, expiry and wills.
//!
//! No clock, no I/O, no threads: time comes in as an argument, packets and journal ops go out as
//! values. The shell (`spanmq-mqtt`) owns sockets, timers and the store.
//!
//! Choices that the spec leaves open: overlapping subscriptions yield one copy with the highest QoS
//! and all identifiers; a shared subscription gets a separate delivery; QoS 0 may overtake QoS 1
//! and 2 while the window is full; QoS 0 for an offline session is dropped unless configured
//! otherwise; messages already queued when a client unsubscribes are still delivered.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod absent;
mod aliases;
pub mod codec;
mod connection;
mod drops;
mod expiry;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod inbound;
mod inbox;
mod journal;
mod lifetimes;
mod limits;
mod message;
mod op_list;
pub mod packet_size;
mod session;
mod shared;
mod subscriptions;
#[cfg(test)]
mod tests;
mod will;
mod window;

pub use aliases::{AliasError, AliasUse, AliasesIn};
pub use connection::{ConnectTerms, Outgoing, OutgoingPublish};
pub use drops::{Delivered, DropReason, Drops};
pub use expiry::{ExpiryFromZero, SessionExpiry};
pub use inbound::{Begun, FlowId, InboundDecision, PublishAnswer, PubrelOutcome};
pub use inbox::InboxEntry;
pub use inbox::browse::WaitingEntry;
pub use journal::{JournalOp, SessionExport, SessionMeta};
pub use lifetimes::{DEFAULT_LIFETIME_S, WrittenLifetimes};
pub use limits::{Elastic, Limits, Overflow, QueueSize, RegionRank};
pub use message::{
    BoxedProperties, Message, MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS,
    prefetch,
};
pub use op_list::OpList;
pub use session::{ImportError, QueuePart, ReplayError, Session, Unclaimed, in_flight_messages};
pub use shared::{Redispatch, Share, SharedBalancer, SharedPicker, SharedStrategy};
pub use subscriptions::{
    MatchedOptions, RetainFlag, RetainHandling, SubscribeError, Subscribed, SubscriptionIds,
    SubscriptionOptions, subscription_bytes,
};
pub use will::{CloseCause, Will, WillVerdict};
pub use window::{AckOutcome, PubrecOutcome, WindowLimit};

/// Removes an item from a queue. Flows usually end in order, and `pop_front` is much cheaper than
/// `remove(0)`.
#[inline]
fn remove_at<T>(queue: &mut std::collections::VecDeque<T>, index: usize) -> Option<T> {
    if index == 0 { queue.pop_front() } else { queue.remove(index) }
}

/// Merges two sequences that are sorted by `key`.
fn merge_sorted<T>(
    one: impl Iterator<Item = T>,
    other: impl Iterator<Item = T>,
    key: impl Fn(&T) -> u64,
) -> impl Iterator<Item = T> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    std::iter::from_fn(move || {
        let first = one.next_if(|it| other.peek().is_none_or(|next| key(it) < key(next)));
        first.or_else(|| other.next())
    })
}
