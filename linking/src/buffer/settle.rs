//! Passes the answers of the remote to the send engine, and applies its decisions to a link buffer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use spanmq_clock::expiry_clock_ms;
use spanmq_link_protocol::forward::ForwardCounters;
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::send::{Answer, Changes, Discard, Fate};
use spanmq_queue::loss::LossReason;
use spanmq_reason_code::ReasonCode;
use spanmq_trace::Cause;

use super::class::Class;
use super::fetch::{entry, targets};
use super::record::Head;
use super::sent_values::Arrival;
use super::{Dropped, Landed, LinkBuffer, traced};

/// What some answers have led to, for the link's status.
#[derive(Debug, Default)]
pub(crate) struct Settled {
    pub(crate) counters: ForwardCounters,
    pub(crate) latencies: Vec<Duration>,
    /// The messages that were given up, each with its encoding if the buffer still had it.
    pub(crate) given_up: Vec<(Reason, Option<Bytes>)>,
    /// Whether other connections may have something to send now.
    pub(crate) wakes: bool,
}

impl LinkBuffer {
    /// Takes the answers for messages that a connection has fetched.
    pub(crate) fn settle(
        &mut self,
        (generation, connection): (u64, usize),
        answers: Vec<(u64, Answer)>,
        now: Instant,
    ) -> Settled {
        if spanmq_trace::is_on() {
            let found = |(seq, answer): &(u64, _)| {
                Some((entry(&self.classes, *seq)?, Answer::clone(answer)))
            };
            for ((log, entry), answer) in answers.iter().filter_map(found) {
                traced::answered(log, entry, &self.link, &answer);
            }
        }
        let changes = if generation == self.generation {
            for (seq, _) in answers.iter().filter(|(_, it)| *it == Answer::Unanswered) {
                if let Some((class, log)) = find(&mut self.classes, *seq) {
                    class.logs[log].interrupt(*seq, now);
                }
            }
            let target = targets(&self.classes, self.target.as_ref());
            self.engine.answered(now, connection, answers, target)
        } else {
            // The engine has forgotten this connection, but what it has delivered need not be repeated.
            let delivered = answers.into_iter().filter(|(_, it)| *it == Answer::Delivered);
            let delivered = delivered.filter(|(seq, _)| self.is_waiting(*seq));
            let finished = delivered.map(|(seq, _)| (seq, Fate::Delivered)).collect();
            Changes { finished, ..Changes::default() }
        };
        self.put_back(&changes);
        let Changes { finished, latencies, retried, wakes, .. } = changes;
        let counters = ForwardCounters { retried, ..ForwardCounters::default() };
        let mut settled = Settled { counters, latencies, given_up: Vec::new(), wakes };
        finished.into_iter().for_each(|(seq, fate)| self.remove(seq, fate, now, &mut settled));
        self.logs_mut().for_each(|log| log.mark());
        settled
    }

    /// Notes for the traces which of the remote's acknowledgements report no subscriber.
    #[cold]
    pub(crate) fn trace_acks(&mut self, acks: &[(u64, ReasonCode)]) {
        for (seq, code) in acks {
            match *code {
                ReasonCode::NO_MATCHING_SUBSCRIBERS => {
                    self.note_cause(*seq, Cause::RemoteUnmatched)
                }
                _ => _ = self.noted_causes.remove(seq),
            }
        }
    }

    /// Keeps a cause for the last step of a traced message.
    #[cold]
    pub(crate) fn note_cause(&mut self, seq: u64, cause: Cause) {
        if self.noted_causes.len() == self.noted_causes.capacity() {
            self.noted_causes.retain(|seq, _| entry(&self.classes, *seq).is_some());
        }
        if entry(&self.classes, seq).is_some_and(|(_, it)| it.head.is_traced) {
            self.noted_causes.insert(seq, cause);
        }
    }

    /// Whether a message is queued and not in flight.
    fn is_waiting(&self, seq: u64) -> bool {
        entry(&self.classes, seq).is_some_and(|(log, _)| !log.is_in_flight(seq))
    }

    /// Applies the changes to messages that stay in the buffer.
    pub(super) fn put_back(&mut self, changes: &Changes) {
        let parked = changes.parked.iter().map(|seq| (*seq, true));
        for (seq, is_parked) in parked.chain(changes.requeued.iter().map(|seq| (*seq, false))) {
            self.sent_values.put_back(seq);
            let Some((class, log)) = find(&mut self.classes, seq) else { continue };
            let log = &mut class.logs[log];
            log.dropped_in_flight.remove(&seq);
            if is_parked { log.park(seq) } else { log.requeue(seq) }
        }
    }

    fn remove(&mut self, seq: u64, fate: Fate, now: Instant, settled: &mut Settled) {
        let is_latest = || entry(&self.classes, seq).is_some_and(|(log, _)| log.is_latest());
        // With `latest`, an older message may have replaced the newest value in the buffer. That value
        // must then be repeated, even if the older one never arrives.
        let arrival = match &fate {
            Fate::Delivered | Fate::Written => Arrival::Confirmed,
            Fate::GivenUp(reason) if reason.word == ReasonWord::ConnectionLost => Arrival::Possible,
            _ if is_latest() => Arrival::Possible,
            _ => Arrival::None,
        };
        let outdated = self.sent_values.removed(now, seq, arrival);
        let is_given_up = matches!(fate, Fate::GivenUp(_));
        let message = is_given_up.then(|| self.message(seq)).flatten();
        let Some((class, log)) = find(&mut self.classes, seq) else { return };
        if spanmq_trace::is_on() {
            traced::finished(
                &class.logs[log],
                seq,
                &self.link,
                &fate,
                self.noted_causes.remove(&seq),
            );
        }
        if let Some((_, dropped)) = class.logs[log].dropped_in_flight.remove(&seq) {
            let counter = match dropped {
                Dropped::Evicted => &mut class.counted.dropped_queue_full,
                Dropped::Replaced => &mut class.counted.dropped_replaced,
            };
            *counter = counter.saturating_sub(1);
        }
        let removed = class.logs[log].remove(seq);
        if let Some(topic) = outdated
            && let Some(record) =
                removed.as_ref().and_then(|it| it.record.filter(|_| it.head.is_retained))
        {
            class.logs[log].keep_outdated(record, topic, now);
        }
        let max_age = || class.max_age(&self.config.max_age);
        if let Some(reason) = removed.as_ref().and_then(|it| loss(&fate, it.head, max_age)) {
            class.counted.lost.add(reason, 1);
        }
        let (size, header) = removed.map_or((0, 0), |it| (it.size, it.head.len()));
        let counters = &mut settled.counters;
        match fate {
            Fate::Expired => return class.counted.dropped_expired += 1,
            Fate::GivenUp(reason) => {
                counters.failed += 1;
                settled.given_up.push((reason, message));
            }
            Fate::Delivered | Fate::Written => {
                counters.success += u64::from(fate == Fate::Delivered);
                counters.bytes += size.saturating_sub(header) as u64;
            }
        }
        class.sent += u64::from(!is_given_up);
        self.drain.sent(size);
    }

    /// The topics whose last message must be compared with the store now (`order::values`).
    pub(crate) fn due_values(&mut self, now: Instant) -> Vec<(Arc<str>, Landed)> {
        self.sent_values.find_removed(now, |seq| entry(&self.classes, seq).is_some());
        self.sent_values.prune_rivals();
        if self.classes.iter().flat_map(|it| &it.logs).all(|log| log.is_empty()) {
            self.sent_values.forget_dates();
        }
        self.sent_values.due(now)
    }

    /// Drops messages of a stuck entry. Returns their number.
    pub(crate) fn discard_stuck(&mut self, id: u64, which: Discard) -> usize {
        let before = self.stats().messages;
        for seq in self.engine.discard(Instant::now(), id, which) {
            self.discard(seq, LossReason::Discarded);
        }
        self.maintain();
        before.saturating_sub(self.stats().messages) as usize
    }

    /// Removes a message that is not in flight, and counts it as dropped.
    pub(super) fn discard(&mut self, seq: u64, reason: LossReason) {
        if let Some((class, log)) = find(&mut self.classes, seq) {
            traced::step(&class.logs[log], seq, &self.link, traced::dropped(Cause::Discarded));
            let Some(removed) = class.logs[log].remove(seq) else { return };
            class.counted.dropped_other += 1;
            class.counted.lost.add(reason, (removed.head.qos != Qos::AtMostOnce).into());
        }
    }
}

/// The reason, if this fate loses an acknowledged message.
#[inline]
fn loss(fate: &Fate, head: Head, max_age: impl Fn() -> Option<Duration>) -> Option<LossReason> {
    match fate {
        Fate::Delivered | Fate::Written => None,
        _ if head.qos == Qos::AtMostOnce => None,
        // A will that a newer value has superseded has this fate too.
        Fate::Expired if head.is_will && !head.is_expired(max_age(), expiry_clock_ms()) => None,
        Fate::Expired => head.is_lost_to(max_age()).then_some(LossReason::TooOld),
        Fate::GivenUp(why) if why.word == ReasonWord::SendNarrowed => Some(LossReason::Discarded),
        Fate::GivenUp(_) => Some(LossReason::Refused),
    }
}

/// Finds the class that a sequence number belongs to, and the index of its log in that class.
fn find(classes: &mut [Class], sequence: u64) -> Option<(&mut Class, usize)> {
    classes.iter_mut().find_map(|class| {
        let log = class.logs.iter().position(|log| log.has_numbered(sequence))?;
        Some((class, log))
    })
}
