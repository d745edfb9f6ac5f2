//! Applies the commands about retained messages.

use std::sync::Arc;

use spanmq_topic::check_name;

use super::command::{RetainedCommand, RetainedRef, RetainedReply};
use super::{Retained, RetainedMessage, Stamp, Timing, Writer, size};
use crate::changes::{Changes, Event, StoredWrite};
use crate::cluster::command::Limits;
use crate::old_forms::{self, OldRules};
use crate::payload::{MovablePayload, Payload};
use crate::types::{Millis, Opaque};

/// A write or deletion with its date, at a Raft index.
#[derive(Clone, Copy)]
struct Write<'a> {
    index: u64,
    topic: &'a Arc<str>,
    message: &'a Option<Opaque>,
    expiry_at_ms: Option<Millis>,
    stamp: Stamp,
}

impl Retained {
    pub(crate) fn apply(
        &mut self,
        index: u64,
        (limits, old_rules): (&Limits, OldRules),
        command: &RetainedCommand,
        changes: &mut Changes,
    ) -> RetainedReply {
        match command {
            RetainedCommand::Set { topic, message, expiry_at_ms } => {
                let message = RetainedMessage::new(topic, message.clone(), *expiry_at_ms, index);
                self.set(limits, topic, message)
            }
            RetainedCommand::Clear { topic } => self.clear(index, topic),
            RetainedCommand::Write(old) => self.write_old(index, limits, old, changes),
            &RetainedCommand::Put {
                ref topic,
                ref message,
                expiry_at_ms,
                stamp,
                writer,
                timing,
            } => {
                let write = Write { index, topic, message, expiry_at_ms, stamp: stamp.by(writer) };
                self.write_in_order((limits, old_rules), write, timing, changes)
            }
            RetainedCommand::Expire { messages } => {
                self.change_each(index, messages, |all, topic, stamp| {
                    all.remove(topic);
                    if !old_rules.forgets_expired_wills && stamp.deletes_at_expiry() {
                        all.put_stamp(topic, stamp);
                    }
                })
            }
            RetainedCommand::Matched { link, messages } => {
                self.change_each(index, messages, |all, topic, it| {
                    all.put_stamp(topic, it.matched(link))
                })
            }
            &RetainedCommand::Replace {
                ref topic,
                ref message,
                expiry_at_ms,
                stamp,
                is_will,
                seen,
            } => {
                let stamp = stamp.by(Writer { is_will, ..Writer::default() });
                self.replace(
                    limits,
                    Write { index, topic, message, expiry_at_ms, stamp },
                    seen,
                    changes,
                )
            }
        }
    }

    fn write_old(
        &mut self,
        index: u64,
        limits: &Limits,
        old: &old_forms::Write<Stamp>,
        changes: &mut Changes,
    ) -> RetainedReply {
        let &old_forms::Write { ref topic, ref message, expiry_at_ms, stamp, yields } = old;
        if yields && self.stamp(topic).is_some_and(|it| stamp.is_superseded(Timing::Remote, &it)) {
            return RetainedReply::Done { revision: index, replaced: 0 };
        }
        note_date(changes, &stamp);
        self.write(limits, Write { index, topic, message, expiry_at_ms, stamp })
    }

    /// Applies a write if the topic's last one is still that with the stamp `seen`.
    fn replace(
        &mut self,
        limits: &Limits,
        write: Write<'_>,
        seen: Option<Stamp>,
        changes: &mut Changes,
    ) -> RetainedReply {
        if self.stamp(write.topic).map(Stamp::identity) != seen.map(Stamp::identity) {
            return RetainedReply::Superseded;
        }
        let reply = self.write(limits, write);
        note_date(changes, &write.stamp);
        if write.stamp.is_fetched() && matches!(reply, RetainedReply::Done { .. }) {
            changes.events.push(Event::Retained(StoredWrite {
                topic: write.topic.clone(),
                at_ms: write.stamp.at_ms,
                revision: write.index,
                is_contested: false,
                needs_comparison: false,
                is_fetched: true,
            }));
        }
        reply
    }

    /// Changes those of `messages` that have not been replaced meanwhile.
    fn change_each(
        &mut self,
        index: u64,
        messages: &[RetainedRef],
        change: impl Fn(&mut Self, &Arc<str>, Stamp),
    ) -> RetainedReply {
        let mut replaced = 0;
        for RetainedRef { topic, revision } in messages {
            if let Some(stamp) =
                self.get(topic).filter(|it| it.revision == *revision).map(|it| it.stamp)
            {
                change(self, topic, stamp);
                replaced += 1;
            }
        }
        RetainedReply::Done { revision: index, replaced }
    }

    /// Applies a dated write, unless the topic has a newer one.
    fn write_in_order(
        &mut self,
        (limits, old_rules): (&Limits, OldRules),
        write: Write<'_>,
        timing: Timing,
        changes: &mut Changes,
    ) -> RetainedReply {
        let (topic, mut stamp) = (write.topic, write.stamp);
        let current = self.stamp(topic).unwrap_or_default();
        if !old_rules.forgets_copies {
            stamp = stamp.after(&current);
            stamp.is_reported = timing == Timing::Remote && stamp.came_over(None);
        }
        let is_superseded = stamp.is_superseded(timing, &current);
        let needs_comparison = !is_superseded && stamp.may_be_outdated(timing, &current);
        let (winner, loser) = if is_superseded { (current, stamp) } else { (stamp, current) };
        let later_ms = winner.date_after(&loser).filter(|_| timing != Timing::Remote);
        let at_ms = match !is_superseded && !old_rules.forgets_copies {
            true => stamp.date_replacing(timing, &current),
            false => winner.at_ms,
        };
        stamp = Stamp { at_ms: later_ms.unwrap_or(at_ms), ..winner };
        let reply = match is_superseded {
            true => RetainedReply::Superseded,
            false => self.write(limits, Write { stamp, ..write }),
        };
        if is_superseded && later_ms.is_some() {
            self.put_stamp(topic, stamp);
        }
        note_date(changes, &stamp);
        let is_contested = is_superseded || later_ms.is_some();
        let has_changed = matches!(reply, RetainedReply::Done { replaced, .. } if replaced > 0 || write.message.is_some());
        if is_contested || has_changed {
            let (topic, at_ms, revision) = (topic.clone(), stamp.at_ms, write.index);
            changes.events.push(Event::Retained(StoredWrite {
                topic,
                at_ms,
                revision,
                is_contested,
                needs_comparison,
                is_fetched: false,
            }));
        }
        reply
    }

    fn write(&mut self, limits: &Limits, write: Write<'_>) -> RetainedReply {
        let Write { index, topic, message, expiry_at_ms, stamp } = write;
        if let Some(message) = message {
            let message = RetainedMessage::new(topic, message.clone(), expiry_at_ms, index);
            return self.set(limits, topic, RetainedMessage { stamp, ..message });
        }
        let reply = self.clear(index, topic);
        if reply != RetainedReply::InvalidTopic {
            self.put_stamp(topic, stamp);
        }
        reply
    }

    /// The payload that `command` has just stored at `index`, if it may be moved to disk.
    pub(crate) fn written_by(
        &self,
        index: u64,
        command: &RetainedCommand,
    ) -> Option<MovablePayload> {
        let (RetainedCommand::Set { topic, message, .. }
        | RetainedCommand::Write(old_forms::Write { topic, message: Some(message), .. })
        | RetainedCommand::Replace { topic, message: Some(message), .. }
        | RetainedCommand::Put { topic, message: Some(message), .. }) = command
        else {
            return None;
        };
        let stored = Payload::is_movable(message).then(|| self.get(topic))??;
        stored.message.downgrade().filter(|_| stored.revision == index)
    }

    fn clear(&mut self, index: u64, topic: &Arc<str>) -> RetainedReply {
        #[cfg(feature = "mutants")]
        fail::fail_point!("mutant::retained-clear-skipped", |_| {
            RetainedReply::Done { revision: index, replaced: 0 }
        });
        if check_name(topic).is_err() {
            return RetainedReply::InvalidTopic;
        }
        let replaced = u32::from(self.remove(topic).is_some());

        RetainedReply::Done { revision: index, replaced }
    }

    /// Stores a message if the limits allow it. Otherwise the old value stays, and the reply
    /// reports the limit to the publisher (L8).
    fn set(
        &mut self,
        limits: &Limits,
        topic: &Arc<str>,
        message: RetainedMessage,
    ) -> RetainedReply {
        if check_name(topic).is_err() {
            return RetainedReply::InvalidTopic;
        }
        if message.message.len() as u64 > limits.retained_message_max {
            return RetainedReply::TooLarge { limit: limits.retained_message_max };
        }
        if !self.has_space(limits, topic, size(topic, &message)) {
            return RetainedReply::Full { count: self.count, bytes: self.bytes };
        }
        let revision = message.revision;
        let replaced = u32::from(self.put(topic, message).is_some());
        RetainedReply::Done { revision, replaced }
    }

    /// Whether a message fits the count and byte limits. A replacement that is no larger than the
    /// old message always fits; the old one is looked up only when a limit is near.
    fn has_space(&self, limits: &Limits, topic: &str, bytes: u64) -> bool {
        let fits = |freed: u64| self.bytes - freed + bytes <= limits.retained_bytes_max;
        let replaced = || self.get(topic).map(|old| size(topic, old));
        (self.count < limits.retained_count_max && fits(0))
            || replaced().is_some_and(|old| bytes <= old || fits(old))
    }
}

fn note_date(changes: &mut Changes, stamp: &Stamp) {
    if stamp.came_over(None) {
        changes.newest_date_ms = changes.newest_date_ms.max(stamp.at_ms);
    }
}
