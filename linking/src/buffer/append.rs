//! Appends messages to a link buffer, and applies the overflow policy when the buffer is full.

use std::time::Instant;

use spanmq_link_protocol::config::{BufferMode, Overflow};
use spanmq_link_protocol::message::Qos;
use spanmq_queue::loss::LossReason;
use spanmq_queue::{
    ClassAdmission, ClassUsage, Outcome, Queued as _, REJECTED, Tier, Usage, admit_to_class,
};
use spanmq_trace::Cause;

use super::class::Class;
use super::log::{Inserted, Log};
use super::record::{Append, Buffered, Head};
use super::share::weight;
use super::{CopiedBatch, LinkBuffer, Place, traced};

/// By how much one write may exceed a limit.
const OVERSHOOT_BYTES: usize = 256 << 10;
/// The most messages for which a part of a batch allocates in advance.
const CAPACITY_MAX: usize = 4_096;

/// The messages of one batch that were accepted for one log of the link buffer, with their indexes
/// in that batch.
struct Admitted {
    place: Place,
    entries: Vec<Buffered>,
    positions: Vec<usize>,
}

/// Whether a message that could not be written is kept. A will has no publisher that could send it again.
/// A repeat is kept if it fits into `room`, and does not replace a message that is on disk.
fn may_wait_in_memory(log: &Log, entry: &Buffered, room: &mut usize) -> bool {
    let Buffered { head, size, .. } = *entry;
    if head.is_will || head.qos == Qos::AtMostOnce {
        return true;
    }
    let may_stay = head.is_repeat && log.replaced_by(head).all(|it| it.record.is_none());
    let left = room.checked_sub(weight(Tier::Memory, Usage { messages: 1, bytes: size }));
    left.filter(|_| may_stay).inspect(|left| *room = *left).is_some()
}

impl LinkBuffer {
    /// Appends the batch in order, normally with one disk write per traffic class. Returns each message's
    /// outcome and the connections that have new messages to fetch. The records written to disk are
    /// added to `copies` for replication.
    pub(crate) fn append(
        &mut self,
        batch: Vec<Append>,
        mut copies: Option<&mut Vec<CopiedBatch>>,
    ) -> (Vec<Outcome>, Vec<usize>) {
        let (mut outcomes, mut wake) = (Vec::with_capacity(batch.len()), Vec::new());
        let mut batch = batch.into_iter();
        while batch.len() > 0 {
            let admitted = self.admit_part(&mut batch, &mut outcomes);
            self.store(admitted, &mut outcomes, &mut wake, copies.as_deref_mut());
        }
        (outcomes, wake)
    }

    /// Takes the next messages of a batch. They do not count towards the limits until they are stored, so
    /// a part ends soon after it has used up the room.
    fn admit_part(
        &mut self,
        batch: &mut impl ExactSizeIterator<Item = Append>,
        outcomes: &mut Vec<Outcome>,
    ) -> Vec<Admitted> {
        let (count, mut admitted) = (batch.len().min(CAPACITY_MAX), Vec::<Admitted>::new());
        let (room, mut taken) = ([Tier::Memory, Tier::Disk].map(|tier| self.room(tier)), [0; 2]);
        for append in batch {
            let place = match &append.class {
                Some(class) => self.log_for(&class.name, class.latest),
                None => self.default_place(),
            };
            let Append { head, record, .. } = append;
            let tier = self.tier(head.qos != Qos::AtMostOnce);
            let size = weight(tier, Usage { messages: 1, bytes: record.len() });
            let fits =
                size <= room[tier as usize] && !self.classes[place.0].logs[place.1].is_latest();
            if !fits && let Err(refusal) = self.admit(place, head, record.len()) {
                outcomes.push(refusal);
                continue;
            }
            outcomes.push(Outcome::Held);
            taken[tier as usize] += size;
            let at = admitted.iter().position(|it| it.place == place).unwrap_or_else(|| {
                let (entries, positions) = (Vec::with_capacity(count), Vec::with_capacity(count));
                admitted.push(Admitted { place, entries, positions });
                admitted.len() - 1
            });
            admitted[at].entries.push(Buffered::new(head, record));
            admitted[at].positions.push(outcomes.len() - 1);
            if taken[tier as usize] > room[tier as usize].max(OVERSHOOT_BYTES) {
                break;
            }
        }
        admitted
    }

    /// Writes admitted messages and queues them. Corrects the `outcomes` of those that cannot be written.
    fn store(
        &mut self,
        admitted: Vec<Admitted>,
        outcomes: &mut [Outcome],
        wake: &mut Vec<usize>,
        mut copies: Option<&mut Vec<CopiedBatch>>,
    ) {
        for Admitted { place, mut entries, positions } in admitted {
            let log = &mut self.classes[place.0].logs[place.1];
            if self.config.mode == BufferMode::Disk
                && let Err(error) = log.write(&mut entries, copies.as_deref_mut())
            {
                if !std::mem::replace(&mut self.is_failing, true) {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(error, "a link buffer cannot be written");
                }
                let mut room = self.room(Tier::Memory);
                let class = &mut self.classes[place.0];
                for (entry, at) in std::mem::take(&mut entries).into_iter().zip(positions) {
                    let log = &mut class.logs[place.1];
                    if may_wait_in_memory(log, &entry, &mut room) {
                        log.has_unstored |= entry.head.qos != Qos::AtMostOnce;
                        entries.push(entry);
                    } else {
                        class.counted.rejected += 1;
                        let is_lost = entry.head.is_will && entry.head.qos != Qos::AtMostOnce;
                        class.counted.lost.add(LossReason::Damaged, is_lost.into());
                        outcomes[at] = Outcome::Refused(REJECTED);
                    }
                }
            }
            self.is_failing &= entries.iter().all(|entry| entry.record.is_none());
            self.pace.came(Instant::now(), entries.len(), self.config.replay_rate);
            self.insert(place, entries, wake);
        }
    }

    /// Counts QoS 0 messages that were dropped on their way to the buffer, for lack of memory.
    pub(crate) fn count_overflow(&mut self, messages: u64) {
        self.counted.dropped_queue_full += messages;
    }

    /// Returns the log for new messages of the named class, creating one if necessary.
    fn log_for(&mut self, name: &str, is_latest: bool) -> Place {
        let class = self.class_named(name);
        let logs = &mut self.classes[class].logs;
        if let Some(log) =
            logs.last_mut().filter(|it| it.is_latest() == is_latest && !it.is_recovered())
        {
            log.is_sealed &= !log.is_empty();
            if !log.is_sealed {
                return (class, logs.len() - 1);
            }
        }
        let name = self.new_name(class, is_latest, false);
        (class, self.add_log(class, name))
    }

    /// Applies the overflow policy to one message whose record has this size.
    #[inline(never)]
    fn admit(&mut self, (class, log): Place, head: Head, bytes: usize) -> Result<(), Outcome> {
        let is_acknowledged = head.qos != Qos::AtMostOnce;
        let tier = self.tier(is_acknowledged);
        let mut lacks_entry = tier == Tier::Disk && self.lacks_entry((class, log), head);
        loop {
            let replaced = self.classes[class].logs[log].replaced_by(head);
            let freed = replaced.filter(|old| old.tier() == tier).map(|old| old.size).sum();
            let added =
                Usage { messages: usize::from(freed == 0), bytes: bytes.saturating_sub(freed) };
            let admission = match (std::mem::take(&mut lacks_entry), self.config.overflow) {
                (true, Overflow::DropOldest) => ClassAdmission::EvictFrom(class),
                (true, _) => ClassAdmission::Full,
                (false, _) => self.admission(class, added, tier),
            };
            match admission {
                ClassAdmission::Fits => break,
                // The link tries a repeat again, so it need not cost another message.
                _ if head.is_repeat => {
                    self.classes[class].counted.rejected += 1;
                    return Err(Outcome::Refused(REJECTED));
                }
                ClassAdmission::EvictFrom(other)
                    if self.may_evict(tier) && self.evict(other, tier) => {}
                _ if self.config.overflow == Overflow::RejectQos1 && is_acknowledged => {
                    // Nobody sends a will again.
                    let counted = &mut self.classes[class].counted;
                    counted.dropped_queue_full += u64::from(head.is_will);
                    counted.lost.add(LossReason::QueueFull, head.is_will.into());
                    counted.rejected += u64::from(!head.is_will);
                    return Err(Outcome::Refused(REJECTED));
                }
                _ => {
                    let counted = &mut self.classes[class].counted;
                    counted.dropped_queue_full += 1;
                    counted.lost.add(LossReason::QueueFull, is_acknowledged.into());
                    // Report "no subscribers", so that the publisher gets no error for the drop.
                    return Err(Outcome::NoSubscribers);
                }
            }
        }
        Ok(())
    }

    /// Whether a message needs a further entry in a log with `latest` that has no memory for one.
    fn lacks_entry(&mut self, place: Place, head: Head) -> bool {
        self.classes[place.0].logs[place.1].is_latest() && {
            let log = self.sized_log(place);
            log.full_topics() > 0 && log.replaced_by(head).next().is_none()
        }
    }

    pub(super) fn tier(&self, is_acknowledged: bool) -> Tier {
        let is_on_disk = self.config.mode == BufferMode::Disk && is_acknowledged;
        if is_on_disk { Tier::Disk } else { Tier::Memory }
    }

    /// Whether messages in `tier` may be evicted. The `reject_qos1` policy guarantees that no
    /// acknowledged message is dropped, whatever its class.
    fn may_evict(&self, tier: Tier) -> bool {
        self.config.overflow != Overflow::RejectQos1 || tier != self.tier(true)
    }

    /// Checks the configured limit, and then the buffer's share of the node.
    fn admission(&self, class: usize, added: Usage, tier: Tier) -> ClassAdmission {
        let overflow = match self.config.overflow {
            Overflow::DropOldest => spanmq_queue::Overflow::DropOldest,
            Overflow::DropNewest | Overflow::RejectQos1 => spanmq_queue::Overflow::Refuse,
        };
        let of =
            |it: &Class, bytes, share| ClassUsage { priority: it.tag().priority, bytes, share };
        let limit = self.configured_limit(tier);
        let usage = self.classes.iter().map(|it| of(it, it.usage(tier).bytes, it.part_of(limit)));
        let admission = admit_to_class(usage, class, added.bytes, limit, overflow);
        // One message may exceed a small share, or a link that keeps up would drop all large ones.
        if admission != ClassAdmission::Fits || self.classes[class].usage(tier).messages == 0 {
            return admission;
        }
        let usage = |it| of(it, weight(tier, it.usage(tier)), it.limits[tier as usize].bytes);
        let (bytes, limit) = (weight(tier, added), self.limits[tier as usize].bytes);
        admit_to_class(self.classes.iter().map(usage), class, bytes, limit, overflow)
    }

    /// Drops the oldest message of a class in the given storage tier, and one without an answer only if
    /// there is no other. Returns false if there is none.
    pub(super) fn evict(&mut self, class: usize, tier: Tier) -> bool {
        // A spared message pins its file, which a disk without room cannot afford.
        let may_spare = tier == Tier::Memory || self.share.disk_room > 0;
        let class = &mut self.classes[class];
        for spares in [may_spare, false] {
            for log in class.logs.iter_mut().filter(|log| !log.is_recovered()) {
                let Some((entry, is_in_flight)) = log.evict(tier, spares) else { continue };
                class.counted.dropped_queue_full += 1;
                let is_lost = entry.head.qos != Qos::AtMostOnce;
                class.counted.lost.add(LossReason::QueueFull, is_lost.into());
                if spanmq_trace::is_on() {
                    let detail =
                        || if is_in_flight { "it was sent, and may arrive" } else { "" }.to_owned();
                    let step = traced::dropped(Cause::BufferFull).detail(&detail);
                    traced::of_entry(log, &entry, &self.link, step);
                }
                log.mark();
                return true;
            }
        }
        false
    }

    pub(super) fn insert(
        &mut self,
        (class, log): Place,
        entries: Vec<Buffered>,
        wake: &mut Vec<usize>,
    ) {
        self.sized_log((class, log));
        let class = &mut self.classes[class];
        let (priority, log) = (class.tag().priority, &mut class.logs[log]);
        for entry in entries {
            let size = entry.size;
            if spanmq_trace::is_on() {
                let step = traced::dropped(Cause::Replaced);
                log.replaced_by(entry.head)
                    .for_each(|old| traced::of_entry(log, old, &self.link, step));
            }
            let Inserted { connection, replaced } = log.insert(entry);
            self.drain.added(priority, size.saturating_sub(replaced.iter().sum()));
            class.counted.dropped_replaced += replaced.len() as u64;
            wake.extend(connection.filter(|connection| !wake.contains(connection)));
        }
        if log.is_latest() {
            log.mark();
        }
    }
}
