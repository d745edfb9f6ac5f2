//! A burst is one entry of the queue for as long as it is sent once and answered as a whole. Whatever
//! else happens, it is split first: spool, eviction and repeats know only single messages.

use std::ops::Range;

use bytes::Bytes;
use spanmq_queue::Queued;

use super::{Sender, Unanswered};
use crate::event::{Command, Token};
use crate::frame::{Item, Version};

impl<T: Token> Sender<T> {
    /// Says what the peer on the next wire reads.
    pub fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    /// What frames are to be written in.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// Where room may run out, each message is admitted on its own.
    pub(super) fn append_burst(&mut self, burst: Unanswered<T>, out: &mut Vec<Command<T>>) {
        let used = self.queue.total();
        if used.messages + burst.messages() <= self.limits.items_max / 2
            && used.bytes + burst.size() <= self.limits.bytes_max / 2
        {
            self.first_burst.get_or_insert(self.next);
            self.push(burst);
        } else {
            burst.split().for_each(|entry| self.append(entry, out));
        }
    }

    /// Makes an entry of each message. No entry is looked at twice.
    pub(super) fn split_bursts(&mut self) {
        if let Some(first) = self.first_burst.take() {
            self.queue.split_from(first, Unanswered::split);
        }
    }

    /// Moves past the next entry within `sequences`, and yields its number. A burst that they cover in
    /// part is split.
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
    /// An entry for each of its messages.
    fn split(mut self) -> impl Iterator<Item = Self> {
        let mut others = Vec::new();
        if let Some(rest) = self.item.rest.take() {
            for (index, record) in (1..).zip(rest.records(&self.item.message)) {
                // We wrote it ourselves. If it is wrong all the same, the peer refuses the empty record.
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
