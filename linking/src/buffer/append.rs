//! Appends messages to a link buffer, and applies the overflow policy when the buffer is full.

use std::time::Instant;

use spanmq_link_protocol::config::{BufferMode, Overflow};
use spanmq_link_protocol::message::Qos;
use spanmq_queue::{ClassAdmission, Outcome, Queued as _, REJECTED, Tier, admit_to_class};

use super::log::Inserted;
use super::record::{Append, Buffered};
use super::{CopiedBatch, Dropped, LinkBuffer, traced};

/// Identifies one log of a link's buffer: the index of its traffic class, and the log's index
/// within that class.
pub(super) type Place = (usize, usize);

/// The messages of one batch that were accepted for one log of the link buffer, with their indexes
/// in that batch.
struct Admitted {
    place: Place,
    entries: Vec<Buffered>,
    positions: Vec<usize>,
}

impl LinkBuffer {
    /// Appends the batch in order, with one disk write per traffic class. Returns each message's
    /// outcome and the connections that have new messages to fetch. The records written to disk are
    /// added to `copies` for replication.
    pub(crate) fn append(
        &mut self,
        batch: Vec<Append>,
        mut copies: Option<&mut Vec<CopiedBatch>>,
    ) -> (Vec<Outcome>, Vec<usize>) {
        let (count, mut admitted) = (batch.len(), Vec::<Admitted>::new());
        let mut outcomes = Vec::with_capacity(count);
        for append in batch {
            let place = match &append.class {
                Some(class) => self.log_for(&class.name, class.latest),
                None => self.default_place(),
            };
            let entry = self.admit(place, append);
            outcomes.push(entry.as_ref().map_or_else(|refusal| *refusal, |_| Outcome::Held));
            let Ok(entry) = entry else { continue };
            let at = admitted.iter().position(|it| it.place == place).unwrap_or_else(|| {
                let (entries, positions) = (Vec::with_capacity(count), Vec::with_capacity(count));
                admitted.push(Admitted { place, entries, positions });
                admitted.len() - 1
            });
            admitted[at].entries.push(entry);
            admitted[at].positions.push(outcomes.len() - 1);
        }
        let mut wake = Vec::new();
        for Admitted { place, mut entries, positions } in admitted {
            let class = &mut self.classes[place.0];
            if self.config.mode == BufferMode::Disk
                && let Err(error) = class.logs[place.1].write(&mut entries, copies.as_deref_mut())
            {
                if !std::mem::replace(&mut self.is_failing, true) {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(error, "a link buffer cannot be written");
                }
                for (entry, at) in std::mem::take(&mut entries).into_iter().zip(positions) {
                    // A will has no publisher that could send it again, so it waits in memory.
                    if entry.head.is_will || entry.head.qos == Qos::AtMostOnce {
                        class.logs[place.1].has_unstored |= entry.head.qos != Qos::AtMostOnce;
                        entries.push(entry);
                    } else {
                        class.counted.rejected += 1;
                        outcomes[at] = Outcome::Refused(REJECTED);
                    }
                }
            }
            self.is_failing &= entries.iter().all(|entry| entry.record.is_none());
            self.pace.came(Instant::now(), entries.len(), self.config.replay_rate);
            self.insert(place, entries, &mut wake);
        }
        (outcomes, wake)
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

    /// Applies the overflow policy to one message.
    fn admit(&mut self, (class, log): Place, append: Append) -> Result<Buffered, Outcome> {
        let Append { head, record, .. } = append;
        let is_acknowledged = head.qos != Qos::AtMostOnce;
        let tier = self.tier(is_acknowledged);
        loop {
            let replaced = self.classes[class].logs[log].replaced_by(head);
            let freed = replaced.filter(|old| old.tier() == tier).map(|old| old.size).sum();
            match self.admission(class, record.len().saturating_sub(freed), tier) {
                ClassAdmission::Fits => break,
                ClassAdmission::EvictFrom(other) if self.may_evict(tier) => self.evict(other, tier),
                _ if self.config.overflow == Overflow::RejectQos1 && is_acknowledged => {
                    // Nobody sends a will again.
                    let counted = &mut self.classes[class].counted;
                    counted.dropped_queue_full += u64::from(head.is_will);
                    counted.rejected += u64::from(!head.is_will);
                    return Err(Outcome::Refused(REJECTED));
                }
                _ => {
                    self.classes[class].counted.dropped_queue_full += 1;
                    // Report "no subscribers", so that the publisher gets no error for the drop.
                    return Err(Outcome::NoSubscribers);
                }
            }
        }
        Ok(Buffered::new(head, record))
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

    fn admission(&self, class: usize, bytes: usize, tier: Tier) -> ClassAdmission {
        let memory = self.config.memory_max_bytes.as_bytes();
        let limit = match (tier, self.config.mode) {
            (Tier::Disk, _) => self.config.disk_max_bytes.as_bytes(),
            // QoS 0 gets half of the memory and the other half caches on-disk messages, so a QoS 0
            // flood never evicts a message that was acknowledged to its publisher.
            (Tier::Memory, BufferMode::Disk) => memory / 2,
            (Tier::Memory, BufferMode::Memory) => memory,
        } as usize;
        let overflow = match self.config.overflow {
            Overflow::DropOldest => spanmq_queue::Overflow::DropOldest,
            Overflow::DropNewest | Overflow::RejectQos1 => spanmq_queue::Overflow::Refuse,
        };
        let usage = self.classes.iter().map(|class| class.usage(tier, limit));
        admit_to_class(usage, class, bytes, limit, overflow)
    }

    /// Drops the oldest message of a class in the given storage tier.
    fn evict(&mut self, class: usize, tier: Tier) {
        let class = &mut self.classes[class];
        for log in class.logs.iter_mut().filter(|log| !log.is_recovered()) {
            let Some((sequence, _)) = log.queue.oldest(tier) else { continue };
            if log.is_in_flight(sequence) {
                self.dropped_in_flight.insert(sequence, Dropped::Evicted);
            }
            class.counted.dropped_queue_full += 1;
            traced::step(log, sequence, &self.link, traced::dropped("buffer_full"));
            log.remove(sequence);
            return log.mark();
        }
    }

    pub(super) fn insert(
        &mut self,
        (class, log): Place,
        entries: Vec<Buffered>,
        wake: &mut Vec<usize>,
    ) {
        let cache_left = self.cache_left();
        let class = &mut self.classes[class];
        let (priority, log) = (class.tag().priority, &mut class.logs[log]);
        let cache_max = log.cached_bytes() + cache_left;
        for entry in entries {
            let size = entry.size;
            if spanmq_trace::is_on() {
                let step = traced::dropped("replaced");
                log.replaced_by(entry.head)
                    .for_each(|old| traced::of_entry(log, old, &self.link, step));
            }
            let Inserted { connection, replaced, .. } = log.insert(entry, cache_max);
            self.drain
                .added(priority, size.saturating_sub(replaced.iter().map(|old| old.size).sum()));
            class.counted.dropped_replaced += replaced.len() as u64;
            // If a replaced message is already in flight, remember it, so that it counts as sent
            // if the remote acknowledges it.
            for old in replaced.iter().filter(|old| old.is_in_flight) {
                self.dropped_in_flight.insert(old.sequence, Dropped::Replaced);
            }
            wake.extend(connection.filter(|connection| !wake.contains(connection)));
        }
        if log.is_latest() {
            log.mark();
        }
    }
}
