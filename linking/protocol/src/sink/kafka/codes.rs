//! What Kafka's error codes mean for a batch, and for the link's status.

use crate::reason::{Reason, ReasonWord};

pub(super) const NONE: i16 = 0;
pub(super) const UNKNOWN_TOPIC: i16 = 3;
pub(super) const LEADER_NOT_AVAILABLE: i16 = 5;
pub(super) const REQUEST_TIMED_OUT: i16 = 7;

/// The result of one transmission of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Stored,
    /// Kafka will never store this batch.
    Refused(Reason),
    /// The link may not write to the topic.
    Denied(Reason),
    /// This transmission stored nothing, but a later one may.
    NotStored(Reason),
    /// This transmission may have stored the batch.
    InDoubt(Reason),
    /// The partition does not accept the producer ID or the sequence number.
    OutOfSequence(Reason),
}

type Kind = fn(Reason) -> Outcome;

/// A leader can report a lost leadership or an unknown partition after it has appended the batch.
/// So those codes leave the batch in doubt, as every unlisted code does.
fn meaning(code: i16) -> (&'static str, ReasonWord, Kind) {
    use {Outcome as O, ReasonWord as W};
    match code {
        2 => ("CORRUPT_MESSAGE", W::KafkaUnavailable, O::NotStored),
        UNKNOWN_TOPIC => ("UNKNOWN_TOPIC_OR_PARTITION", W::KafkaTopicMissing, O::InDoubt),
        LEADER_NOT_AVAILABLE => ("LEADER_NOT_AVAILABLE", W::KafkaUnavailable, O::InDoubt),
        6 => ("NOT_LEADER_OR_FOLLOWER", W::KafkaUnavailable, O::InDoubt),
        REQUEST_TIMED_OUT => ("REQUEST_TIMED_OUT", W::KafkaUnavailable, O::InDoubt),
        10 => ("MESSAGE_TOO_LARGE", W::KafkaRecordTooLarge, O::Refused),
        14 => ("COORDINATOR_LOAD_IN_PROGRESS", W::KafkaUnavailable, O::InDoubt),
        17 => ("INVALID_TOPIC_EXCEPTION", W::KafkaTopicMissing, O::Denied),
        18 => ("RECORD_LIST_TOO_LARGE", W::KafkaRecordTooLarge, O::Refused),
        19 => ("NOT_ENOUGH_REPLICAS", W::KafkaUnavailable, O::NotStored),
        20 => ("NOT_ENOUGH_REPLICAS_AFTER_APPEND", W::KafkaUnavailable, O::InDoubt),
        29 => ("TOPIC_AUTHORIZATION_FAILED", W::KafkaTopicDenied, O::Denied),
        31 => ("CLUSTER_AUTHORIZATION_FAILED", W::KafkaTopicDenied, O::Denied),
        32 => ("INVALID_TIMESTAMP", W::MessageRefused, O::Refused),
        43 => ("UNSUPPORTED_FOR_MESSAGE_FORMAT", W::KafkaUnavailable, O::NotStored),
        45 => ("OUT_OF_ORDER_SEQUENCE_NUMBER", W::KafkaUnavailable, O::OutOfSequence),
        46 => ("DUPLICATE_SEQUENCE_NUMBER", W::KafkaUnavailable, |_| O::Stored),
        47 => ("INVALID_PRODUCER_EPOCH", W::KafkaUnavailable, O::OutOfSequence),
        49 => ("INVALID_PRODUCER_ID_MAPPING", W::KafkaUnavailable, O::OutOfSequence),
        59 => ("UNKNOWN_PRODUCER_ID", W::KafkaUnavailable, O::OutOfSequence),
        87 => ("INVALID_RECORD", W::MessageRefused, O::Refused),
        _ => ("see Kafka's protocol guide", W::KafkaUnavailable, O::InDoubt),
    }
}

pub(super) fn reason(code: i16) -> Reason {
    let (name, word, _) = meaning(code);
    Reason::with_detail(word, &format!("error {code}, {name}"))
}

pub(super) fn check(code: i16) -> Result<(), Reason> {
    if code == NONE { Ok(()) } else { Err(reason(code)) }
}

pub(super) fn outcome(code: i16) -> Outcome {
    check(code).map_or_else(meaning(code).2, |()| Outcome::Stored)
}
