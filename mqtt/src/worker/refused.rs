//! Keeps a link's messages for one session from overtaking one that was refused for lack of disk space.
//! The link repeats that one, but the messages in flight behind it may find space. Does no I/O.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_session::{Message, MessageId};

/// What was in flight behind a refused message has arrived after this time.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(5);

/// The refusals of one session.
#[derive(Debug, Default)]
pub(super) struct Refused {
    /// Whether its queue was too large for the last message.
    pub(super) is_too_large: bool,
    /// By publisher, the first refused message, and when it was last refused.
    first: HashMap<Arc<str>, (MessageId, Instant)>,
}

impl Refused {
    /// Whether `message` must wait for an earlier one of its publisher.
    pub(super) fn holds_back(&mut self, now: Instant, message: &Message) -> bool {
        let Some((id, at)) = self.first.get(&message.from) else { return false };
        let is_behind = *id != message.id && now < *at + IN_FLIGHT_MAX;
        if !is_behind {
            self.first.remove(&message.from);
        }
        is_behind
    }

    /// Notes a refusal, unless [`Self::holds_back`] was its reason.
    pub(super) fn note(&mut self, now: Instant, message: &Message) {
        if message.origin.link().is_some() {
            if self.first.len() == self.first.capacity() {
                self.first.retain(|_, (_, at)| now < *at + IN_FLIGHT_MAX);
            }
            self.first.insert(message.from.clone(), (message.id, now));
        }
    }

    /// Whether it has no effect any more.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        !self.is_too_large && self.first.values().all(|(_, at)| now >= *at + IN_FLIGHT_MAX)
    }
}
