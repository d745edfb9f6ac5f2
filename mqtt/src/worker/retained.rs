//! Writes retained messages to the replicated state through Raft, and carries out what `replay`
//! decides for new subscriptions.

use std::num::NonZeroU16;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::codec::encode_message;
use spanmq_session::{Limits, MatchedOptions, Message, MessageId};
use spanmq_state::command::{RetainedCommand, RetainedReply};
use spanmq_state::{Command, Opaque, Reply, Stamp, Timing};

use super::Worker;
use super::mail::HomeKey;
use super::mail::{Mail, SlotKey};
use super::partition::Partition;
use super::replay::{Actions, DiskRead, Next};
use super::timers::Due;
use crate::clock::expiry_clock_ms_at;
use crate::ports::{BUSY, NO_MAJORITY, NOT_RETAINED, Outcome, ProposeError};
use crate::rules::RetainerRules;

/// Time budget per tick for one session's retained replays.
const FEED_TIME: Duration = Duration::from_millis(1);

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
    let put = |encoded, expiry_at_ms| {
        let (topic, writer) = (message.topic.clone().into(), stamp.writer);
        let put =
            RetainedCommand::Put { topic, message: encoded, expiry_at_ms, stamp, writer, timing };
        Ok(Command::Retained(put))
    };
    if message.payload.is_empty() {
        return put(None, None);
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
    put(Some(Opaque::new(Bytes::copy_from_slice(&bytes))), expiry_at_ms)
}

impl Worker {
    pub(super) fn on_retained_reply(
        &mut self,
        ticket: Option<u32>,
        id: MessageId,
        is_local: bool,
        reply: Result<&Reply, Option<&ProposeError>>,
    ) {
        let outcome = match reply {
            // Report a stored retained message as `NoSubscribers`, so that the publish's other
            // destinations decide which reason code the publisher gets.
            Ok(Reply::Retained(RetainedReply::Done { .. }))
            // Also a success: the write is committed, and lagging nodes will apply it later.
            | Err(Some(ProposeError::NotVisible)) => Outcome::NoSubscribers,
            Ok(Reply::Retained(RetainedReply::Superseded)) if id.is_will() => {
                self.shared.metrics.wills_superseded.inc();
                Outcome::NoSubscribers
            }
            // A backdated write may in fact be the newer one. Its publisher can send it again, which
            // gives it a new date. A link would resend it with the same date, forever.
            Ok(Reply::Retained(RetainedReply::Superseded)) => {
                self.shared.metrics.retained_superseded.inc();
                let may_retry = is_local && id.is_backdated();
                if may_retry { Outcome::Refused(NO_MAJORITY) } else { Outcome::NoSubscribers }
            }
            Ok(Reply::Retained(RetainedReply::Full { .. } | RetainedReply::TooLarge { .. }))
            | Err(Some(ProposeError::TooLarge)) => {
                self.shared.metrics.retained_refused.inc();
                Outcome::Refused(NOT_RETAINED)
            }
            Err(Some(ProposeError::DiskFull)) => {
                self.shared.metrics.retained_refused.inc();
                Outcome::Refused(BUSY)
            }
            // Refuse with a generic error, because it is unknown whether the write was committed.
            Ok(_) | Err(Some(ProposeError::Open)) => {
                Outcome::Refused(ReasonCode::UNSPECIFIED_ERROR)
            }
            Err(_) => Outcome::Refused(NO_MAJORITY),
        };
        if let Some(ticket) = ticket {
            self.release(ticket, outcome);
        }
    }

    /// Has the retained writes that a single node has deferred stored now, so that a new subscription
    /// does not get the values before them. Returns the route batch that its SUBACK must wait for, or 0.
    pub(super) fn await_retained_writes(&mut self, home: HomeKey) -> u64 {
        let is_pending = self.shared.retained_in_flight.load(Ordering::SeqCst) > 0;
        if !is_pending || !self.shared.ports.propose.is_alone() {
            return 0;
        }
        self.homes.get_mut(home).map_or(0, Partition::route_barrier)
    }

    /// Gives the session as many retained messages as it can send now.
    #[inline(never)] // Keeps `pump` small.
    pub(super) fn feed_replays(&mut self, key: SlotKey) {
        let until = Instant::now() + FEED_TIME;
        while let Some(Partition { slots, replayer, .. }) = self.homes.get_mut(key.home)
            && let Some(slot) = slots.get_mut(key)
            && let Some(replays) = slot.replays.as_mut().filter(|it| it.can_continue(&slot.session))
        {
            match replays.step(&replayer.context(self.now, &slot.session), until) {
                Next::Continue(actions) => self.perform_replay(key, actions),
                Next::Read(read) => {
                    self.read_from_disk(key, read);
                    break;
                }
                Next::Yield => break,
            }
        }
        if let Some(slot) = self.homes.slot_mut(key) {
            slot.replays.take_if(|replays| replays.is_empty());
        }
    }

    /// Pauses the replays on disconnect. A persistent session first queues as many of the retained
    /// messages as its memory limit allows, because its queue also survives a crash.
    pub(super) fn pause_replays(&mut self, key: SlotKey) {
        let Some(replays) = self.homes.replays(key) else { return };
        replays.read_inline();
        self.feed_replays(key);
        if let Some(replays) = self.homes.replays(key) {
            replays.pause();
        }
    }

    /// Continues the replays that a session has brought from its previous slot.
    pub(super) fn resume_replays(&mut self, key: SlotKey) {
        let Some(Partition { slots, replayer, .. }) = self.homes.get_mut(key.home) else { return };
        let Some(slot) = slots.get_mut(key) else { return };
        if let Some(replays) = &mut slot.replays
            && replays.resume(&replayer.context(self.now, &slot.session))
        {
            self.timers.add(self.now, key, Due::Replay);
        }
    }

    /// During a replay, sends the retained messages that the session must get before the newly
    /// published message `live`. Returns false if `live` must not be sent to the session.
    #[cold]
    pub(super) fn precede_live(
        &mut self,
        key: SlotKey,
        live: &Message,
        options: &MatchedOptions,
    ) -> bool {
        let Some(Partition { slots, replayer, .. }) = self.homes.get_mut(key.home) else {
            return true;
        };
        let Some(slot) = slots.get_mut(key) else { return true };
        let Some(replays) = &mut slot.replays else { return true };
        let context = replayer.context(self.now, &slot.session);
        let Some(first) = replays.precede(&context, live, options) else { return false };
        first.into_iter().for_each(|actions| self.perform_replay(key, actions));
        true
    }

    pub(super) fn on_replay_timer(&mut self, key: SlotKey) {
        let Some(replays) = self.homes.replays(key) else { return };
        if replays.on_timer(self.now) {
            self.timers.add(self.now + Duration::from_millis(1), key, Due::Replay);
        }
        self.mark_dirty(key);
    }

    fn perform_replay(&mut self, key: SlotKey, actions: Actions) {
        if actions.set_timer {
            self.timers.add(self.now, key, Due::Replay);
        }
        if let Some((message, options)) = actions.deliver {
            self.deliver_one((key.home, key.index), &message, &options, None);
        }
    }

    /// Sends an UNSUBACK, after the retained messages that are being read from disk for this
    /// client. A link that syncs retained messages takes an UNSUBACK with no messages before it as
    /// proof that none are stored.
    pub(super) fn send_unsuback(&mut self, key: SlotKey, id: NonZeroU16, codes: Vec<ReasonCode>) {
        let is_reading = self.homes.replays(key).is_some_and(|replays| replays.is_reading());
        let conn = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut());
        let Some(conn) = conn.filter(|_| is_reading) else {
            return self.write(key, |encoder, out| encoder.unsuback(id, &codes, out));
        };
        conn.subacks_pending += codes.len();
        let connection = conn.number;
        let send = move |worker: &mut Self| {
            let Some(conn) = worker.conn(key, connection) else { return };
            conn.subacks_pending -= codes.len();
            conn.resume_reading();
            worker.guarded(key, |worker| worker.pump(key));
            worker.write(key, |encoder, out| encoder.unsuback(id, &codes, out));
        };
        // Pass the UNSUBACK through the disk reader thread and this worker's mailbox. Both keep
        // order, so it is sent after the retained messages that are being read.
        let mailbox = self.mailbox().clone();
        let job = move || mailbox.send(Mail::Task(Box::new(send)));
        self.shared.ports.retained.read_in_background(Box::new(job));
    }

    /// Reads the payloads of retained messages from disk on another thread, and then continues the
    /// session's replay.
    fn read_from_disk(&self, key: SlotKey, read: DiskRead) {
        let mailbox = self.mailbox().clone();
        self.shared.ports.retained.read_in_background(Box::new(move || {
            let payloads = read.run();
            mailbox.send(Mail::Task(Box::new(move |worker| {
                if let Some(replays) = worker.homes.replays(key) {
                    replays.on_read(payloads);
                    worker.mark_dirty(key);
                }
            })));
        }));
    }
}
