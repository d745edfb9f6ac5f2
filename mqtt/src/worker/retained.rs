//! Writes retained messages to the replicated state through Raft.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::encode_message;
use spanmq_session::{Limits, Message, MessageId};
use spanmq_state::command::{RetainedCommand, RetainedReply};
use spanmq_state::{Command, Millis, Opaque, Reply, Stamp, Timing};
use spanmq_topic::excess_bytes;
use spanmq_trace::{Cause, Kind, Step};

use super::context::WorkerCx;
use super::disk_space;
use super::shared::Shared;
use crate::clock::expiry_clock_ms_at;
use crate::metrics::Metrics;
use crate::ports::{BUSY, Keeping, NO_MAJORITY, NOT_RETAINED, Outcome, ProposeError};
use crate::rules::RetainerRules;

/// The retained writes of a node that may be on their way before links wait for theirs.
const UNAWAITED_MAX: u64 = 10_000;

/// `None` if a retained message is not stored, and otherwise whether its acknowledgement waits for that.
pub(super) fn storing(shared: &Shared, message: &Message) -> Option<bool> {
    shared.config.rules.retainer.keeps.then_some(())?;
    let Some(link) = message.origin.link() else { return Some(true) };
    let is_owed = match shared.ports.link_out.keeping(link) {
        Keeping::Synced => message.qos.is_acknowledged(),
        // A remote does not store its `$SYS` values, so they could not be fetched again.
        Keeping::LastKnown if !message.topic.starts_with('$') => false,
        Keeping::LastKnown | Keeping::Never => return None,
    };
    Some(is_owed || shared.retained_in_flight.load(Ordering::Relaxed) >= UNAWAITED_MAX)
}

/// Whether a message would add a long topic to those that have used up their share of the
/// memory. Retained topics never leave it, so a node that they fill would refuse all clients for good.
pub(super) fn lacks_memory(shared: &Shared, message: &Message) -> bool {
    let excess = excess_bytes(message.topic.len());
    let bytes_max = shared.config.connections.memory_is_high.long_topic_bytes_max();
    let others = || shared.ports.retained.long_topic_bytes_without(&message.topic);
    excess > 0
        && !message.payload.is_empty()
        && others().is_some_and(|bytes| bytes + excess > bytes_max)
}

/// Builds the Raft command that sets or clears the retained message of a topic.
///
/// # Errors
/// [`NOT_RETAINED`] if the message is too large to be retained (L8).
pub(super) fn command(
    message: &Message,
    (stamp, timing): (Stamp, Timing),
    now: Instant,
    limits: &Limits,
    rules: RetainerRules,
) -> Result<Command, ReasonCode> {
    let (topic, writer) = (message.topic.clone().into(), stamp.writer);
    let (message, expiry_at_ms) = stored_form(message, now, limits, rules)?;
    Ok(Command::Retained(RetainedCommand::Put {
        topic,
        message,
        expiry_at_ms,
        stamp,
        writer,
        timing,
    }))
}

impl WorkerCx {
    /// Builds the command that stores a value from a remote in place of the one with the stamp `seen`.
    /// `None` if the node has no room for it.
    pub(crate) fn fetched_command(
        &self,
        message: &Message,
        seen: Option<Stamp>,
    ) -> Option<Command> {
        let (shared, rules) = (&*self.shared, self.shared.config.rules.retainer);
        let has_room =
            || !lacks_memory(shared, message) && disk_space::may_retain(shared, None, message);
        let stored = stored_form(message, Instant::now(), &self.limits, rules);
        let (encoded, expiry_at_ms) = stored.ok().filter(|_| rules.keeps && has_room())?;
        let link = message.origin.link().map(|link| &**link);
        Some(Command::Retained(RetainedCommand::Replace {
            topic: message.topic.clone().into(),
            message: encoded,
            expiry_at_ms,
            stamp: Stamp::new(message.timestamp_ms, link, &message.from, &message.payload),
            is_will: message.id.is_will(),
            seen,
        }))
    }
}

/// The encoded message, unless it is a deletion, and when it expires.
fn stored_form(
    message: &Message,
    now: Instant,
    limits: &Limits,
    rules: RetainerRules,
) -> Result<(Option<Opaque>, Option<Millis>), ReasonCode> {
    if message.payload.is_empty() {
        return Ok((None, None));
    }
    if message.payload.len() > limits.retained_message_bytes_max as usize {
        return Err(NOT_RETAINED);
    }
    let mut bytes = Vec::new();
    encode_message(message, now, &mut bytes).map_err(|_| NOT_RETAINED)?;
    // Count the expiry from the receipt, because the date of a will may be much earlier.
    let expiry_at_ms = message.properties.message_expiry.or(rules.expiry_s).map(|seconds| {
        let left = (message.received + Duration::from_secs(seconds.into())) - now;
        expiry_clock_ms_at(now) + left.as_millis() as u64
    });
    // Copy the encoded message into an allocation of its exact size, because the replicated state
    // keeps that allocation for as long as the message is retained.
    Ok((Some(Opaque::new(Bytes::copy_from_slice(&bytes))), expiry_at_ms))
}

/// The step for a trace, from Raft's reply to the write of a retained message.
#[cold]
pub(super) fn traced(
    reply: Result<&Reply, Option<&ProposeError>>,
    is_deletion: bool,
) -> Step<'static> {
    let stored = Step::new(Kind::Retained).cause(is_deletion.then_some(Cause::Cleared));
    let cause = match reply {
        Ok(Reply::Retained(RetainedReply::Done { .. })) | Err(Some(ProposeError::NotVisible)) => {
            return stored;
        }
        Ok(Reply::Retained(RetainedReply::Superseded)) => Cause::Superseded,
        Ok(Reply::Retained(RetainedReply::Full { .. })) => Cause::RetainedFull,
        Ok(Reply::Retained(RetainedReply::TooLarge { .. })) | Err(Some(ProposeError::TooLarge)) => {
            Cause::RetainedTooLarge
        }
        Ok(_) | Err(None | Some(ProposeError::Open)) => Cause::Unconfirmed,
        Err(Some(ProposeError::DiskFull)) => Cause::DiskFull,
        Err(Some(ProposeError::NoQuorum)) => Cause::NoMajority,
        Err(Some(ProposeError::Busy)) => Cause::Busy,
        Err(Some(ProposeError::Stopping)) => Cause::HomeMoves,
    };
    Step::new(Kind::NotRetained).cause(cause)
}

/// The outcome for the publisher of a retained message, from Raft's reply to its write.
pub(super) fn outcome(
    metrics: &Metrics,
    id: MessageId,
    is_local: bool,
    reply: Result<&Reply, Option<&ProposeError>>,
) -> Outcome {
    match reply {
        // Report a stored retained message as `NoSubscribers`, so that the publish's other
        // destinations decide which reason code the publisher gets.
        Ok(Reply::Retained(RetainedReply::Done { .. })) => Outcome::NoSubscribers,
        // Also a success: the write is committed, and lagging nodes will apply it later.
        Err(Some(ProposeError::NotVisible)) => Outcome::NoSubscribers,
        Ok(Reply::Retained(RetainedReply::Superseded)) if id.is_will() => {
            metrics.wills_superseded.inc();
            Outcome::NoSubscribers
        }
        // A backdated write may in fact be the newer one. Its publisher can send it again, which
        // gives it a new date. A link would resend it with the same date, forever.
        Ok(Reply::Retained(RetainedReply::Superseded)) => {
            metrics.retained_superseded.inc();
            let may_retry = is_local && id.is_backdated();
            if may_retry { Outcome::Refused(NO_MAJORITY) } else { Outcome::NoSubscribers }
        }
        Ok(Reply::Retained(RetainedReply::Full { .. } | RetainedReply::TooLarge { .. }))
        | Err(Some(ProposeError::TooLarge)) => {
            metrics.retained_refused.inc();
            Outcome::Refused(NOT_RETAINED)
        }
        // Not counted in `retained_refused`, whose alarm is about the retainer's limits.
        Err(Some(ProposeError::DiskFull)) => Outcome::Refused(BUSY),
        // Refuse with a generic error, because it is unknown whether the write was committed.
        Ok(_) | Err(Some(ProposeError::Open)) => Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR),
        Err(_) => Outcome::Refused(NO_MAJORITY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_at_the_leader_is_not_counted_as_a_retainer_limit() {
        let metrics = Metrics::default();
        for (error, count) in [(ProposeError::DiskFull, 0), (ProposeError::TooLarge, 1)] {
            let outcome = outcome(&metrics, MessageId::default(), true, Err(Some(&error)));
            assert!(matches!(outcome, Outcome::Refused(_)));
            assert_eq!(metrics.retained_refused.get(), count);
        }
    }
}
