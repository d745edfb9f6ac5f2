//! The replies to a remote's PUBLISH packets.

use spanmq_link_protocol::forward::PING_REFUSED;
use spanmq_link_protocol::inbound::{DropCause, Dropped, delivered_code};
use spanmq_link_protocol::message::write_codes;
use spanmq_queue::{NOT_RETAINED, Outcome};
use spanmq_reason_code::ReasonCode;

/// The reply to one intercepted PUBLISH.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlReply {
    /// PUBACK or PUBREC with this code.
    Ack(ReasonCode),
    /// PUBACK for a multi-message PUBLISH whose results differ, listed in the user property
    /// [`CODES`].
    ///
    /// [`CODES`]: spanmq_link_protocol::message::CODES
    AckEach(String),
    /// DISCONNECT with this code and no acknowledgement.
    Disconnect(ReasonCode),
}

/// The reply to an empty carrier, with which a remote asks whether this half works (W-37).
pub(super) fn ping_reply(refusal: Option<&Dropped>) -> ControlReply {
    ControlReply::Ack(match refusal {
        Some(Dropped { why: DropCause::LinkDisabled, .. }) => PING_REFUSED,
        Some(refusal) => refusal.code,
        None => ReasonCode::SUCCESS,
    })
}

/// Combines per-message replies into one reply per PUBLISH. A PUBLISH may carry several messages;
/// `bundles` has the number of messages in each PUBLISH.
pub(super) fn of_bundles(bundles: &[usize], verdicts: Vec<ControlReply>) -> Vec<ControlReply> {
    let mut verdicts = verdicts.into_iter();
    let one = |count: &usize| {
        let each: Vec<ControlReply> = verdicts.by_ref().take(*count).collect();
        let first = each.first().cloned().unwrap_or(ControlReply::Ack(ReasonCode::SUCCESS));
        if each.iter().all(|verdict| *verdict == first) {
            return first;
        }
        let mut codes = Vec::with_capacity(each.len());
        for verdict in each {
            match verdict {
                ControlReply::Ack(code) => codes.push(code),
                // Disconnect instead of acknowledging, so that the remote resends the whole
                // PUBLISH. Its messages that were already delivered are then deduplicated by ID.
                other => return other,
            }
        }
        ControlReply::AckEach(write_codes(&codes))
    };
    bundles.iter().map(one).collect()
}

pub(super) fn verdict_of(delivered: Outcome) -> ControlReply {
    if !delivered.is_final() {
        // Disconnect, so that the remote resends the message. EMQX would not resend it after
        // an acknowledgement, even one with an error code.
        return ControlReply::Disconnect(ReasonCode::SERVER_BUSY);
    }
    // The subscribers have this message, and would get it again at each retry.
    if delivered == Outcome::Refused(NOT_RETAINED) {
        return ControlReply::Ack(delivered_code(true));
    }
    ControlReply::Ack(match delivered.for_publisher() {
        Outcome::Held => delivered_code(true),
        // The remote would retry an invalid topic, and hold back other messages meanwhile.
        Outcome::NoSubscribers | Outcome::Refused(ReasonCode::TOPIC_NAME_INVALID) => {
            delivered_code(false)
        }
        Outcome::Refused(code) => code,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_with_an_invalid_topic_is_dropped_without_a_refusal() {
        let verdict = verdict_of(Outcome::Refused(ReasonCode::TOPIC_NAME_INVALID));
        assert_eq!(verdict, ControlReply::Ack(ReasonCode::NO_MATCHING_SUBSCRIBERS));
    }

    #[test]
    fn multi_message_publish_gets_one_ack_with_per_message_codes_if_results_differ() {
        use ControlReply::{Ack, AckEach, Disconnect};
        let verdicts =
            |codes: &[u8]| codes.iter().map(|&code| Ack(code.into())).collect::<Vec<_>>();
        let all = verdicts(&[0, 0x10, 0x10, 0, 0, 0x97, 0]);
        let answers = of_bundles(&[1, 2, 3, 1], all);
        assert_eq!(
            answers,
            [Ack(0.into()), Ack(0x10.into()), AckEach("0*2,151".into()), Ack(0.into())]
        );
        // If one message of a multi-message PUBLISH is refused temporarily, the reply is a
        // DISCONNECT, so that the remote resends the whole PUBLISH.
        let mut all = verdicts(&[0, 0, 0]);
        all[1] = Disconnect(0x89.into());
        assert_eq!(of_bundles(&[3], all), [Disconnect(0x89.into())]);
    }
}
