//! Reads the batches of link buffers back from a journal, for their recovery and for cleaning.

use std::collections::BTreeMap;

use spanmq_clock::Instant;

use super::super::links::LinkBatch;
use super::super::record::{self, Read};
use super::super::round::Round;
use super::Journal;

/// One load ends after this many batches, or this many of their bytes.
const LOADED_MAX: (usize, usize) = (4_096, 1 << 20);
/// One read covers at most this many records, and this many bytes.
const READ_MAX: (u64, u64) = (256, 64 << 10);

impl Journal {
    /// Loads the next batches of the link buffer `run` that end after position `after`, in order.
    pub(in crate::session_store) fn load_link_batches(
        &self,
        run: u64,
        after: u64,
    ) -> Vec<LinkBatch> {
        let links = &self.home.index.links;
        let ends = Vec::from_iter(links.lock().ends_after(run, after).take(LOADED_MAX.0));
        let (mut found, mut are_read) = (BTreeMap::new(), Vec::new());
        let (mut batches, mut bytes) = (Vec::<LinkBatch>::new(), 0);
        while let Some(end) = ends.get(batches.len()).filter(|_| bytes < LOADED_MAX.1) {
            if let Some(batch) = found.remove(end) {
                batches.push(batch);
                bytes += batches.last().map_or(0, |it| it.bytes.len());
                continue;
            }
            let Some((first, records)) = links.lock().search(run, *end, &are_read) else { break };
            are_read.push(first);
            let read = self.read_link_batches(&records).into_iter();
            found.extend(
                read.filter(|it| ends.binary_search(&it.end).is_ok()).map(|it| (it.end, it)),
            );
        }
        batches
    }

    /// Copies the needed batches of a buffer's oldest group to the end of the journal.
    pub(super) fn move_link_batches(&mut self, run: u64) -> bool {
        let records = self.home.index.links.lock().seal_oldest(run);
        let batches = self.read_link_batches(&records);
        if batches.len() < records.len() {
            return false;
        }
        let mut round = Round::new();
        let links = self.home.index.links.lock();
        batches.iter().filter(|it| links.is_needed(it)).for_each(|it| round.link_batch(it));
        drop(links);
        let is_written = self.append(&mut round);
        if is_written {
            self.home.index.links.lock().forget_oldest(run);
        }
        is_written
    }

    /// Reads the batches in these sorted records, as far as that is possible.
    fn read_link_batches(&self, records: &[u64]) -> Vec<LinkBatch> {
        let (reader, now, mut batches) = (self.log.reader(), Instant::now(), Vec::new());
        while let left @ [first, ..] = &records[batches.len()..] {
            let near =
                left.iter().take_while(|it| **it < first + READ_MAX.0).last().unwrap_or(first);
            let read = reader.read_range(*first, near + 1, READ_MAX.1).unwrap_or_else(|error| {
                tracing::error!(%error, "messages for a link cannot be read");
                Vec::new()
            });
            let decode =
                |record: &u64| match record::decode(read.get((record - first) as usize)?, now, 0) {
                    Ok(Read::LinkBatch(batch)) => Some(batch),
                    _ => None,
                };
            let before = batches.len();
            batches.extend(left.iter().map_while(decode));
            if batches.len() == before {
                break;
            }
        }
        batches
    }
}
