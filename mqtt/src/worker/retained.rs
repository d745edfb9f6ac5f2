//! Writes retained messages to the replicated state through Raft.

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::encode_message;
use spanmq_session::{Limits, Message};
use spanmq_state::command::{RetainedCommand, RetainedReply};
use spanmq_state::{Command, Opaque, Reply};

use super::Worker;
use crate::ports::{BUSY, NO_MAJORITY, NOT_RETAINED, Outcome, ProposeError};
use crate::rules::RetainerRules;

/// Builds the Raft command that sets or clears the retained message of a topic.
///
/// # Errors
/// [`NOT_RETAINED`] if the message is too large to be retained (L8).
pub(super) fn command(
    message: &Message,
    now: Instant,
    limits: &Limits,
    rules: RetainerRules,
) -> Result<Command, ReasonCode> {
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
    // Copy to drop the spare capacity, because this node's state keeps the allocation.
    let message = Opaque::new(Bytes::copy_from_slice(&bytes));
    Ok(Command::Retained(RetainedCommand::Set { topic, message, expiry_at_ms }))
}

impl Worker {
    pub(super) fn on_retained_reply(
        &mut self,
        ticket: Option<u32>,
        reply: Result<&Reply, Option<&ProposeError>>,
    ) {
        let outcome = match reply {
            // Success is neutral: the other destinations determine whether there were subscribers.
            Ok(Reply::Retained(RetainedReply::Done { .. }))
            // The write is committed; lagging nodes will apply it later.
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
            // It is unknown whether the write was committed.
            Ok(_) | Err(Some(ProposeError::Open)) => {
                Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR)
            }
            Err(_) => Outcome::Refused(NO_MAJORITY),
        };
        if let Some(ticket) = ticket {
            self.release(ticket, outcome);
        }
    }
}
