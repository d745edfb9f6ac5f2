//! Decides what the peer's answers mean for the queued messages, and how long sending pauses after a
//! refusal.

use std::time::{Duration, Instant};

use spanmq_queue::loss::LossReason;
use spanmq_queue::{BUSY, NO_SPACE, Outcome};

use super::Sender;
use crate::event::{Command, Token};
use crate::frame::RangeOutcome;

/// The pause after a [`BUSY`] that follows a final [`NO_SPACE`]. The session has space again, and only
/// waits for the next [pass](crate::Pass). The pause lets the answers in flight arrive.
const BRIEF_PAUSE: Duration = Duration::from_millis(50);
/// How long after a [`NO_SPACE`] the queue does not grow beyond its base size.
const PEER_FULL_FOR: Duration = Duration::from_secs(5);

impl<T: Token> Sender<T> {
    pub(super) fn answers(
        &mut self,
        now: Instant,
        outcomes: Vec<RangeOutcome>,
        out: &mut Vec<Command<T>>,
    ) {
        let mut reassigned = Vec::new();
        for (mut sequences, outcome) in outcomes {
            while let Some(sequence) = self.next_whole(&mut sequences) {
                let Some(entry) = self.queue.get_mut(sequence).filter(|entry| !entry.reassigning)
                else {
                    continue;
                };
                if entry.must_retry(outcome) {
                    entry.is_refused = true;
                    self.pause(now, sequence, outcome);
                } else if outcome != Outcome::Held && entry.is_acked_for_groups_only() {
                    entry.reassigning = true;
                    reassigned.push(entry.item.clone());
                } else {
                    if matches!(outcome, Outcome::Refused(_)) && entry.is_acked() {
                        self.lost.add(LossReason::Refused, entry.item.sequences().count() as u64);
                    }
                    if outcome == Outcome::Refused(NO_SPACE) && self.busy_until.is_none() {
                        self.pauses_briefly = true;
                    }
                    self.end(sequence, outcome, out);
                }
            }
        }
        if !reassigned.is_empty() {
            out.push(Command::ChooseAgain(reassigned));
        }
        if self.is_in_long_pause() {
            self.spool_through(u64::MAX, out);
        }
        self.resume(out);
    }

    /// Notes a refusal after which the message is sent again.
    fn pause(&mut self, now: Instant, sequence: u64, outcome: Outcome) {
        self.pauses_briefly &= outcome == Outcome::Refused(BUSY);
        let pause = if self.pauses_briefly { BRIEF_PAUSE } else { self.limits.pause };
        self.busy_until = Some(now + pause);
        if outcome == Outcome::Refused(NO_SPACE) {
            self.peer_full_until = Some(now + PEER_FULL_FOR);
        }
        if self.is_blocked && self.pass_end.is_none() && sequence < self.repeated_below {
            self.pass_end = Some(self.end_of_base());
        }
    }

    /// Whether publishers are acknowledged from the spool, instead of waiting for the end of a pause.
    pub(super) fn is_in_long_pause(&self) -> bool {
        self.busy_until.is_some() && !self.pauses_briefly
    }
}
