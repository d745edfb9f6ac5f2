//! The messages of one call to the sender, and the verdicts that they have so far.

use std::collections::BTreeMap;

use super::record::{KafkaRecord, MessageId};
use crate::config::KafkaOptions;
use crate::reason::Reason;
use crate::sink::delivery::{Refusal, Verdict};
use crate::sink::event::Event;

/// The records for a prefix of the offered messages.
pub struct Offer {
    /// One entry for each message: its record while it waits, then its verdict.
    slots: Vec<Result<KafkaRecord, Verdict>>,
    /// The slots of each new batch's partition, by the batch's serial number.
    batches: Vec<(u64, Vec<usize>)>,
    pub(super) steps: u32,
}

impl Offer {
    /// Takes as many of `events` as fit in `kafka.max_record_bytes`, and so in one batch.
    pub fn new(options: &KafkaOptions, events: &[Event<'_>]) -> Self {
        let mut room = options.max_record_bytes.as_bytes() as usize;
        let slots = events.iter().map_while(|event| {
            let record = KafkaRecord::of(options, *event);
            room = room.checked_sub(record.as_ref().map_or(0, KafkaRecord::framed_bytes))?;
            Some(record.map_err(Verdict::Unsendable))
        });
        Self { slots: slots.collect(), batches: Vec::new(), steps: 0 }
    }

    /// Returns one verdict for each message taken. Those that still wait get `rest`.
    pub fn verdicts(self, rest: &Verdict) -> Vec<Verdict> {
        self.slots.into_iter().map(|slot| slot.err().unwrap_or_else(|| rest.clone())).collect()
    }

    /// The slots without a verdict, by topic and in their order.
    pub(super) fn waiting(&self) -> Vec<(String, Vec<usize>)> {
        let mut topics = BTreeMap::<&str, Vec<usize>>::new();
        for (slot, record) in self.slots.iter().enumerate() {
            record.iter().for_each(|record| topics.entry(&record.topic).or_default().push(slot));
        }
        topics.into_iter().map(|(topic, slots)| (topic.to_owned(), slots)).collect()
    }

    pub(super) fn record(&self, slot: usize) -> Option<&KafkaRecord> {
        self.slots[slot].as_ref().ok()
    }

    pub(super) fn deliver(&mut self, mut is_stored: impl FnMut(&MessageId) -> bool) {
        for slot in &mut self.slots {
            if slot.as_ref().is_ok_and(|record| is_stored(&record.id)) {
                *slot = Err(Verdict::Delivered);
            }
        }
    }

    pub(super) fn postpone(&mut self, slots: &[usize], reason: &Reason) {
        self.settle(slots, &Verdict::Unavailable(reason.clone()));
    }

    pub(super) fn note_batch(&mut self, serial: u64, slots: Vec<usize>) {
        self.batches.push((serial, slots));
    }

    /// Refuses the records of a batch's partition. The refusal of an earlier offer's batch is
    /// ignored, since it may be due to a record that this offer lacks.
    pub(super) fn refuse(&mut self, serial: u64, reason: Reason) {
        if let Some(at) = self.batches.iter().position(|(known, _)| *known == serial) {
            let (_, slots) = self.batches.swap_remove(at);
            self.settle(&slots, &Verdict::Refused(Refusal { reason, response: String::new() }));
        }
    }

    fn settle(&mut self, slots: &[usize], verdict: &Verdict) {
        for &slot in slots {
            if self.slots[slot].is_ok() {
                self.slots[slot] = Err(verdict.clone());
            }
        }
    }
}
