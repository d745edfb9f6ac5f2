//! Publishes `1` on a link's `mqtt.state_topic` once per connection. Its will publishes the `0`.
//!
//! The link's other messages wait until the remote has answered. So the remote's Receive Maximum
//! holds, and its subscribers see the link come up before they get its backlog.

use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use spanmq_reason_code::ReasonCode;

use super::Command;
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

/// The message that the link is up, until the remote has accepted it.
pub(super) struct Announcement {
    record: Box<MessageRecord>,
    send_at: Option<Instant>,
    /// When the link stops waiting; `None` afterwards.
    deadline: Option<Instant>,
    refusal: Option<ReasonCode>,
}

impl Announcement {
    pub(super) fn new(now: Instant, topic: String, retain: bool) -> Self {
        let record = Box::new(MessageRecord {
            id: [0; 16],
            qos: Qos::AtLeastOnce,
            from: Sender::Client("".into()),
            retain,
            dup: false,
            topic: topic.into(),
            payload: STATE_UP.into(),
            timestamp_ms: 0,
            publisher: Default::default(),
            properties: Default::default(),
        });
        Self { record, send_at: Some(now), deadline: Some(now + WAIT_MAX), refusal: None }
    }

    /// Sends the message if it is due. Returns whether other messages must wait.
    pub(super) fn pump(&mut self, now: Instant, out: &mut Vec<Command>) -> bool {
        self.deadline.take_if(|deadline| now >= *deadline);
        if self.deadline.is_some() && self.send_at.take_if(|at| now >= *at).is_some() {
            let (record, class) = (self.record.clone(), ClassTag::default());
            out.push(Command::Publish { id: Some(STATE_ID), record, class, is_tracked: false });
        }
        self.deadline.is_some()
    }

    pub(super) fn refused(&mut self, now: Instant, code: ReasonCode) {
        (self.refusal, self.send_at) = (Some(code), Some(now + RETRY));
        self.deadline.take_if(|_| code == ReasonCode::NOT_AUTHORIZED);
    }

    /// The warning for the link's status, once the link has stopped waiting.
    pub(super) fn warning(&self) -> Option<Reason> {
        let answer =
            self.refusal.map_or_else(|| "no answer".to_owned(), |code| format!("{code:#04x}"));
        let detail = format!("{}: {answer}", self.record.topic);
        self.deadline.is_none().then(|| Reason::with_detail(ReasonWord::StateTopicRefused, &detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers each attempt with `code`. Returns the seconds that other messages waited, and the
    /// number of attempts.
    fn answered_with(code: Option<ReasonCode>) -> (usize, usize) {
        let (start, mut out) = (Instant::now(), Vec::new());
        let mut announcement = Announcement::new(start, "state".into(), true);
        let waits = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let waits = announcement.pump(now, &mut out);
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
