//! Bursts in a peer's queue. A burst stays one entry as long as it is sent once and answered as a
//! whole. In all other cases it is split first, because spooling, eviction and resending handle
//! only single messages.

use std::ops::Range;

use bytes::Bytes;
use spanmq_queue::Queued;

use super::{Sender, Unanswered};
use crate::event::{Command, Token};
use crate::frame::Item;

impl<T: Token> Sender<T> {
    /// Queues a burst. If the queue would be more than half full, the burst is split and each
    /// message is admitted separately.
    pub(super) fn append_burst(&mut self, burst: Unanswered<T>, out: &mut Vec<Command<T>>) {
        if self.is_half_empty_with(burst.messages(), burst.size()) {
            self.first_burst.get_or_insert(self.next);
            self.push(burst);
        } else {
            burst.split().for_each(|entry| self.append(entry, out));
        }
    }

    /// Splits all queued bursts into one entry per message. Repeated calls never rescan an entry.
    pub(super) fn split_bursts(&mut self) {
        if let Some(first) = self.first_burst.take() {
            self.queue.split_from(first, Unanswered::split);
        }
    }

    /// Returns the sequence number of the first entry within `sequences`, and advances the range
    /// past it. A burst that the range covers only in part is split.
    pub(super) fn next_whole(&mut self, sequences: &mut Range<u64>) -> Option<u64> {
        let mut entry = self.queue.first_in(sequences.clone())?.item.sequences();
        if entry.end > sequences.end {
            self.split_bursts();
            entry.end = entry.start + 1;
        }
        sequences.start = entry.end;
        Some(entry.start)
    }
}

impl<T: Token> Unanswered<T> {
    /// Splits a burst into one entry per message.
    fn split(mut self) -> impl Iterator<Item = Self> {
        let mut others = Vec::new();
        if let Some(rest) = self.item.rest.take() {
            for (index, record) in (1..).zip(rest.records(&self.item.message)) {
                // Use an empty message if decoding fails; the peer then refuses it. That should not
                // happen, because this node encoded the burst.
                let message = record.map(Bytes::from).unwrap_or_default();
                let sequence = self.item.sequence + index as u64;
                let item = Item { sequence, message, ..self.item.clone() };
                let token = self.token.as_ref().map(|token| token.part(index));
                others.push(Self { item, token, ..self });
            }
            self.token = self.token.map(|token| token.part(0));
        }
        [self].into_iter().chain(others)
    }
}
