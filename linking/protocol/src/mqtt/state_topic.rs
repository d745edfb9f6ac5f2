//! Publishes `1` on a link's `mqtt.state_topic` once per connection. Its will publishes the `0`.
//!
//! The link's other messages wait until the remote has answered. So the remote's Receive Maximum
//! holds, and its subscribers see the link come up before they get its backlog.

use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use spanmq_reason_code::ReasonCode;

use super::{Command, Remote};
use crate::backoff::PAUSE_MAX;
use crate::forward::ClassTag;
use crate::message::{MessageRecord, Qos, Sender};
use crate::reason::{Reason, ReasonWord};

/// The payload of the will.
pub const STATE_DOWN: &[u8] = b"0";
const STATE_UP: &[u8] = b"1";
/// The packet ID that is reserved for this message.
pub(super) const STATE_ID: NonZeroU16 = NonZeroU16::MAX;
/// How long other messages wait for a remote that does not accept this one.
const WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
/// How long the message is left out after the second hang-up. Each further one doubles that.
const FIRST_PAUSE: Duration = Duration::from_secs(30);

/// The connections in a row that the remote has ended instead of answering the message.
pub(super) struct HangUps {
    count: u32,
    at: Instant,
    last: Reason,
}

impl HangUps {
    pub(super) fn add(earlier: Option<Self>, at: Instant, last: Reason) -> Self {
        Self { count: earlier.map_or(0, |it| it.count).saturating_add(1), at, last }
    }

    fn pause(&self) -> Option<Duration> {
        let doublings = self.count.checked_sub(2)?;
        Some(PAUSE_MAX.min(FIRST_PAUSE * 2_u32.pow(doublings.min(8))))
    }
}

/// The message that the link is up, until the remote has accepted it.
pub(super) struct Announcement {
    record: Box<MessageRecord>,
    send_at: Option<Instant>,
    /// When the link stops waiting; `None` afterwards.
    deadline: Option<Instant>,
    refusal: Option<ReasonCode>,
    /// Until when it is left out, and how the last connection has ended at it.
    postponed: Option<(Instant, Reason)>,
}

impl Announcement {
    pub(super) fn new(now: Instant, topic: String, retain: bool, remote: &Remote) -> Self {
        let record = Box::new(MessageRecord {
            id: [0; 16],
            qos: if remote.maximum_qos == 0 { Qos::AtMostOnce } else { Qos::AtLeastOnce },
            from: Sender::Client("".into()),
            retain: retain && remote.retain_available,
            dup: false,
            topic: topic.into(),
            payload: STATE_UP.into(),
            timestamp_ms: 0,
            publisher: Default::default(),
            properties: Default::default(),
        });
        let deadline = Some(now + WAIT_MAX);
        Self { record, send_at: Some(now), deadline, refusal: None, postponed: None }
    }

    /// Lets the link run without the message for a while, if that has ended its last connections.
    pub(super) fn after(self, hang_ups: Option<&HangUps>) -> Self {
        let postponed = hang_ups.and_then(|it| Some((it.at + it.pause()?, it.last.clone())));
        Self { postponed, ..self }
    }

    /// Sends the message if it is due, and no other is in flight (`is_idle`). Returns whether other
    /// messages must wait.
    pub(super) fn pump(&mut self, now: Instant, is_idle: bool, out: &mut Vec<Command>) -> bool {
        match &self.postponed {
            Some((until, _)) if now < *until || !is_idle => return now >= *until,
            Some(_) => (self.postponed, self.deadline) = (None, Some(now + WAIT_MAX)),
            None => {}
        }
        self.deadline.take_if(|deadline| now >= *deadline);
        if self.deadline.is_some() && self.send_at.take_if(|at| now >= *at).is_some() {
            let (record, class) = (self.record.clone(), ClassTag::default());
            let id = (record.qos != Qos::AtMostOnce).then_some(STATE_ID);
            out.push(Command::Publish { id, record, class, is_tracked: false });
        }
        self.deadline.is_some() && !self.is_done()
    }

    /// Whether it was sent at QoS 0, which gets no answer.
    pub(super) fn is_done(&self) -> bool {
        self.record.qos == Qos::AtMostOnce && self.send_at.is_none()
    }

    pub(super) fn awaits_answer(&self) -> bool {
        self.send_at.is_none() && self.deadline.is_some()
    }

    pub(super) fn refused(&mut self, now: Instant, code: ReasonCode) {
        (self.refusal, self.send_at) = (Some(code), Some(now + RETRY));
        self.deadline.take_if(|_| code == ReasonCode::NOT_AUTHORIZED);
    }

    /// The warning for the link's status, once the link has stopped waiting.
    pub(super) fn warning(&self) -> Option<Reason> {
        let answer = match (&self.postponed, self.refusal) {
            (Some((_, Reason { detail: Some(detail), .. })), _) => {
                format!("disconnected, {detail}")
            }
            (Some(_), _) => "disconnected".to_owned(),
            _ if self.deadline.is_some() => return None,
            (None, Some(code)) => format!("{code:#04x}"),
            (None, None) => "no answer".to_owned(),
        };
        let detail = format!("{}: {answer}", self.record.topic);
        Some(Reason::with_detail(ReasonWord::StateTopicRefused, &detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers each attempt with `code`. Returns the seconds that other messages waited, and the
    /// number of attempts.
    fn answered_with(code: Option<ReasonCode>) -> (usize, usize) {
        let (start, mut out) = (Instant::now(), Vec::new());
        let mut announcement = Announcement::new(
            start,
            "state".into(),
            true,
            &Remote::unlimited(crate::mqtt::Variant::V5, true),
        );
        let waits = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let waits = announcement.pump(now, true, &mut out);
            assert_eq!(announcement.warning().is_none(), waits);
            code.into_iter().for_each(|code| announcement.refused(now, code));
            waits
        };
        ((0..60).filter(waits).count(), out.len())
    }

    #[test]
    fn remote_that_does_not_accept_the_state_delays_the_link_by_ten_seconds_at_most() {
        assert_eq!(answered_with(None), (10, 1));
        assert_eq!(answered_with(Some(ReasonCode::UNSPECIFIED_ERROR)), (10, 10));
        assert_eq!(answered_with(Some(ReasonCode::NOT_AUTHORIZED)), (1, 1));
    }
}
