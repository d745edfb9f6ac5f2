//! Retained messages: written through Raft, read from this node's state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_session::codec::{decode_message, encode_message};
use spanmq_session::{Limits, Message};
use spanmq_state::command::{RetainedCommand, RetainedReply};
use spanmq_state::{Command, Opaque, Reply};

use super::Worker;
use super::mail::SlotKey;
use crate::clock::expiry_clock_ms;
use crate::ports::{BUSY, NOT_RETAINED, Outcome, ProposeError, Retained};
use crate::rules::RetainerRules;

/// Retained messages read from the state at a time.
const PORTION: usize = 256;

/// The command that a retained PUBLISH leads to.
///
/// # Errors
/// [`NOT_RETAINED`]: the message is too large for that (L8).
pub(super) fn command(
    message: &Message,
    now: Instant,
    limits: &Limits,
    rules: RetainerRules,
) -> Result<Command, u8> {
    let topic = message.topic.clone().into();
    if message.payload.is_empty() {
        return Ok(Command::Retained(RetainedCommand::Clear { topic }));
    }
    if message.payload.len() > limits.retained_message_bytes_max as usize {
        return Err(NOT_RETAINED);
    }
    let mut bytes = Vec::new();
    encode_message(message, now, &mut bytes).map_err(|_| NOT_RETAINED)?;
    let expiry_at_ms = message
        .properties
        .message_expiry
        .or(rules.expiry_s)
        .map(|seconds| message.timestamp_ms.saturating_add(u64::from(seconds) * 1_000));
    // A copy without the spare room, as this node's state keeps it.
    let message = Opaque::new(Bytes::copy_from_slice(&bytes));
    Ok(Command::Retained(RetainedCommand::Set { topic, message, expiry_at_ms }))
}

/// Reads a retained message back; `None` when it has expired or cannot be read.
fn read(retained: &Retained, now: Instant, now_ms: u64) -> Option<Message> {
    if retained.expiry_at_ms.is_some_and(|at| at <= now_ms) {
        return None;
    }
    let mut message = match decode_message(&retained.message.0, now, Duration::ZERO) {
        Ok(message) => message,
        Err(error) => {
            tracing::warn!(topic = %retained.topic, %error, "a retained message cannot be read");
            return None;
        }
    };
    // The time in the store counts as waiting [MQTT-3.3.2-6]; wall clocks, as nodes differ.
    let waited = Duration::from_millis(now_ms.saturating_sub(message.timestamp_ms));
    message.received = now.checked_sub(waited).unwrap_or(message.received);
    Some(message)
}

impl Worker {
    pub(super) fn on_retained_reply(
        &mut self,
        ticket: Option<u32>,
        reply: Result<&Reply, Option<&ProposeError>>,
    ) {
        let outcome = match reply {
            // Whether somebody subscribed is for the other destinations to say.
            Ok(Reply::Retained(RetainedReply::Done { .. }))
            // It is in the log; a view that lags shows it later.
            | Err(Some(ProposeError::NotVisible)) => Outcome::NoSubscribers,
            Ok(Reply::Retained(RetainedReply::Full { .. } | RetainedReply::TooLarge { .. }))
            | Err(Some(ProposeError::TooLarge)) => {
                self.shared.metrics.retained_refused.inc();
                Outcome::Refused(NOT_RETAINED)
            }
            Err(Some(ProposeError::DiskFull)) => {
                self.shared.metrics.retained_refused.inc();
                Outcome::Refused(BUSY)
            }
            // Nobody can say whether it stands.
            Ok(_) | Err(Some(ProposeError::Open)) => Outcome::Refused(0x80),
            // No quorum.
            Err(_) => Outcome::Refused(0x83),
        };
        if let Some(ticket) = ticket {
            self.release(ticket, outcome);
        }
    }

    pub(super) fn has_replays(&self, key: SlotKey) -> bool {
        self.slots
            .get(key)
            .is_some_and(|slot| !slot.replays.is_empty() && slot.session.inbox_room() > 0)
    }

    /// Feeds the retained messages of new subscriptions, as many as the session takes now. Most filters
    /// have none, and those do not cost a tick each.
    pub(super) fn feed_replays(&mut self, key: SlotKey) {
        for _ in 0..PORTION {
            if self.feed_replay(key) != Some(true) {
                return;
            }
        }
    }

    /// One portion of the first replay. True: it has ended without a message.
    fn feed_replay(&mut self, key: SlotKey) -> Option<bool> {
        let source = &self.shared.ports.retained;
        let slot = self.slots.get_mut(key)?;
        let replay = slot.replays.front_mut()?;
        let room = Some(slot.session.inbox_room().min(PORTION)).filter(|room| *room > 0)?;
        while replay.waiting.len() < room
            && let Some(cursor) = replay.cursor
        {
            // The next tick asks again.
            let Some((page, next)) =
                source.page_for(&slot.client.client_id, &replay.filter, cursor, room)
            else {
                break;
            };
            replay.waiting.extend(page);
            replay.cursor = next;
        }
        let portion: Vec<Retained> =
            replay.waiting.drain(..room.min(replay.waiting.len())).collect();
        let options = replay.options.clone();
        let has_ended = replay.waiting.is_empty() && replay.cursor.is_none();
        if has_ended {
            slot.replays.pop_front();
        }
        if portion.is_empty() {
            return Some(has_ended);
        }
        let now_ms = expiry_clock_ms();
        for retained in &portion {
            if let Some(message) = read(retained, self.now, now_ms) {
                self.deliver_one(key.index, &Arc::new(message), &options, None);
            }
        }
        Some(false)
    }
}
