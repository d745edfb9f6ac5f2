//! Writing, reading and cleaning the journal's files.

use std::sync::Arc;

use spanmq_clock::Instant;
use spanmq_segment::SegmentLog;
use spanmq_session::MessageId;

use super::home::HomeJournal;
use super::index::{Before, Index};
use super::links::LinkBatch;
use super::rebuild::load_body;
use super::record::{self, Read};
use super::records::Change;
use super::reduce::{reduce, took};
use super::round::{IndexUpdate, Round};
use super::{Loaded, StoreBatch};
use crate::clock::expiry_clock_ms;

/// Space the journal may take besides twice what it holds.
const SPARE_BYTES: u64 = 32 << 20;
/// Further space that is kept for a copy that is being filled; beyond it, that copy starts over.
const FILLING_BYTES: u64 = 512 << 20;
/// What a session without messages takes, roughly.
const SESSION_BYTES: u64 = 256;
/// Owners moved to the end in one round at most, so that writes do not wait long.
const MOVES_PER_ROUND: usize = 256;

pub(super) struct Journal {
    log: SegmentLog,
    sync: bool,
    home: Arc<HomeJournal>,
    /// Records before the first number may go once those before the second are confirmed.
    purging: Option<(u64, u64)>,
    index: Index,
    /// The last round could not be written; said once.
    failing: bool,
    /// Bodies of this round, with their records and sizes: those that no delivery in it needs are
    /// not kept.
    new_bodies: Vec<(MessageId, u64, u32)>,
    /// Sessions to be written anew after this round.
    slack: Vec<Arc<str>>,
}

impl Journal {
    /// Goes on with files that were read into `index`.
    pub(super) fn new(log: SegmentLog, index: Index, sync: bool, home: Arc<HomeJournal>) -> Self {
        let (new_bodies, slack) = (Vec::new(), Vec::new());
        Self { log, sync, home, purging: None, index, failing: false, new_bodies, slack }
    }

    /// Number behind the last record.
    pub(super) fn end(&self) -> u64 {
        self.log.next()
    }

    /// Appends a round. False: a part of it was not written.
    pub(super) fn write(&mut self, batches: &[StoreBatch]) -> bool {
        let mut round = Round::new();
        let mut written = true;
        for StoreBatch { records, .. } in batches {
            for message in &records.bodies {
                round.message(message);
            }
            let mut ops = records.ops.as_slice();
            for change in &records.changes {
                match change {
                    Change::Ops { client_id, count } => {
                        let (these, others) = ops.split_at_checked(*count).unwrap_or((ops, &[]));
                        ops = others;
                        round.ops(client_id, these);
                    }
                    Change::Replace { client_id, ops } => {
                        // The session does not remember what it has had; the index does, once it
                        // has learnt what came before.
                        if self.index.has_open() || round.begins {
                            written &= self.append_part(&mut round);
                        }
                        let taken = took(self.index.taken_by(client_id));
                        round.replace(client_id, ops.iter().cloned().chain(taken).collect());
                    }
                    Change::Forget { client_id } => round.forget(client_id),
                    Change::LinkBatch(batch) => round.link_batch(batch),
                    Change::LinkDone { run, ends } => round.link_done(*run, ends.clone()),
                }
            }
        }
        written &= self.append(&mut round);
        let mut slack = std::mem::take(&mut self.slack);
        slack.dedup();
        for client_id in slack {
            self.rewrite_session(&client_id);
        }
        written
    }

    fn append(&mut self, round: &mut Round<'_>) -> bool {
        let written = self.append_part(round);
        for (id, sequence, bytes) in self.new_bodies.drain(..) {
            self.index.bodies.place(id, sequence, bytes);
        }
        written
    }

    /// Appends a part of a round whose bodies a later part may need.
    fn append_part(&mut self, round: &mut Round<'_>) -> bool {
        let (payloads, entries) = round.take();
        if payloads.is_empty() {
            return true;
        }
        let records = payloads.slices();
        let appended = self.log.append_batch(&records).and_then(|first| {
            // Before the sync, so that all copies sync at the same time.
            if let Some(mirrors) = self.home.mirrors() {
                mirrors.appended(first, records);
            }
            if self.sync { self.log.sync().map(|()| first) } else { Ok(first) }
        });
        match appended {
            Ok(first) => {
                if std::mem::take(&mut self.failing) {
                    tracing::info!("the session journal is written again");
                }
                self.learn(first, entries);
                true
            }
            Err(error) => {
                #[cfg(feature = "mutants")]
                fail::fail_point!("mutant::full-disk-ignored", |_| true);
                if !std::mem::replace(&mut self.failing, true) {
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "the session journal cannot be written; QoS 1 and 2 are refused"
                    );
                }
                false
            }
        }
    }

    fn learn(&mut self, first: u64, entries: Vec<(usize, IndexUpdate<'_>)>) {
        let mut before = Before::default();
        let mut is_rewrite = false;
        for (place, entry) in entries {
            let sequence = first + place as u64;
            match entry {
                IndexUpdate::Body { id, bytes } => self.new_bodies.push((id, sequence, bytes)),
                IndexUpdate::LinkBatch { batch, bytes } => {
                    let id = self.home.index.links.lock().keep(batch, &mut self.index.bodies);
                    self.new_bodies.push((id, sequence, bytes));
                }
                IndexUpdate::LinkDone { run, ends } => {
                    self.home.index.links.lock().release(run, ends, &mut self.index.bodies)
                }
                IndexUpdate::Received => self.home.index.received.lock().rewritten(sequence),
                IndexUpdate::Ops { client_id, ops } => {
                    if !is_rewrite && self.home.is_replicated() {
                        self.home.index.received.lock().note(sequence, client_id, &ops);
                    }
                    if self.index.ops(client_id, &ops, sequence) {
                        self.slack.push(client_id.clone());
                    }
                }
                IndexUpdate::Forget { client_id } => self.index.forget(client_id),
                IndexUpdate::Reset { client_id } => {
                    is_rewrite = true;
                    before.extend(self.index.reset(client_id, sequence));
                }
                IndexUpdate::Settle => {
                    is_rewrite = false;
                    self.index.settle(std::mem::take(&mut before));
                }
            }
        }
    }

    /// The last round could not be written.
    pub(super) fn is_failing(&self) -> bool {
        self.failing
    }

    /// Sees whether the journal can be written again: a session ends that nobody has.
    pub(super) fn try_again(&mut self) {
        let nobody: Arc<str> = "\0".into();
        let mut round = Round::new();
        round.forget(&nobody);
        self.append(&mut round);
    }

    /// Everything is written; whatever is missing at the next start is damage.
    pub(super) fn close(&mut self) {
        if let Err(error) = self.log.close() {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "the end of the session journal could not be noted");
        }
    }

    /// Leaves the files to whoever goes on with them as a copy. Yields the index, which takes a while to free.
    pub(super) fn finish(mut self) -> Index {
        if !self.home.is_replicated() {
            self.close();
        }
        *self.home.files.lock() = Some(self.log);
        self.index
    }

    /// Reads messages back.
    pub(super) fn load(&self, ids: &[MessageId]) -> Loaded {
        let reader = self.log.reader();
        ids.iter().map(|id| (*id, load_body(&reader, &self.index, *id))).collect()
    }

    /// Reads the next batches of a link buffer back, about a megabyte of them.
    pub(super) fn load_link_batches(&self, run: u64, after: u64) -> Vec<LinkBatch> {
        let read = |id| {
            let bytes = self.log.read(self.index.bodies.sequence_of(id)?);
            let bytes = bytes
                .inspect_err(|error| tracing::error!(%error, "messages for a link cannot be read"));
            match record::decode(&bytes.ok()??, Instant::now(), 0) {
                Ok(Read::LinkBatch(batch)) => Some(batch),
                _ => None,
            }
        };
        let ids: Vec<_> = self.home.index.links.lock().behind(run, after).take(4_096).collect();
        let (mut batches, mut bytes) = (Vec::new(), 0);
        for batch in ids.into_iter().map_while(read) {
            bytes += batch.bytes.len();
            batches.push(batch);
            if bytes >= 1 << 20 {
                break;
            }
        }
        batches
    }

    /// Frees space: what is still needed in the oldest files is written again at the end.
    pub(super) fn clean(&mut self) {
        let held = self.index.bodies.bytes() + self.index.sessions() as u64 * SESSION_BYTES;
        let allowed = SPARE_BYTES + 2 * held;
        for _ in 0..MOVES_PER_ROUND {
            if self.log.bytes_on_disk() <= allowed || self.failing {
                return;
            }
            let moved = match (self.index.oldest_session(), self.index.bodies.first()) {
                _ if self.purge(allowed) => true,
                _ if self.purging.is_some() => false,
                (Some(client_id), _) => self.rewrite_session(&client_id),
                (None, Some((_, id))) => self.move_body(id),
                (None, None) => false,
            };
            if !moved {
                return;
            }
        }
    }

    /// Removes the files that hold nothing that is needed; false: there are none.
    fn purge(&mut self, allowed: u64) -> bool {
        let before = self.log.bytes_on_disk();
        let Some(keep) = self.needed_from(allowed) else { return false };
        if let Err(error) = self.log.purge_before(keep) {
            tracing::warn!(%error, "old files of the session journal could not be removed");
        }
        self.log.bytes_on_disk() < before
    }

    /// The oldest record to keep. With copies, old records stay until those that replace them are confirmed
    /// and synced: the next server may cut off whatever is not confirmed.
    fn needed_from(&mut self, allowed: u64) -> Option<u64> {
        let keep = self.index.oldest().unwrap_or_else(|| self.log.next());
        if !self.home.is_replicated() {
            return Some(keep);
        }
        if self.purging.is_none() && self.log.frees_file(keep) {
            let mut round = Round::new();
            if let Some(keys) = self.home.index.received.lock().to_rewrite(keep) {
                round.received(&keys);
            }
            self.purging = self.append(&mut round).then(|| (keep, self.log.next()));
        }
        let has_room = self.log.bytes_on_disk() <= 2 * allowed + FILLING_BYTES;
        let unsent = if has_room { self.home.mirrors()?.needed_from() } else { u64::MAX };
        let (keep, _) =
            self.purging.take_if(|(keep, end)| *keep <= unsent && self.home.is_confirmed(*end))?;
        self.log.sync().ok().map(|()| keep)
    }

    fn move_body(&mut self, id: MessageId) -> bool {
        let Some(sequence) = self.index.bodies.sequence_of(id) else { return false };
        let Ok(Some(payload)) = self.log.read(sequence) else { return false };
        let mut round = Round::new();
        // As it is: its time of writing stays true.
        round.body(id, &payload);
        self.append(&mut round)
    }

    /// Writes the shortest form of a session's ops at the end.
    fn rewrite_session(&mut self, client_id: &Arc<str>) -> bool {
        let (now, now_ms) = (Instant::now(), expiry_clock_ms());
        let mut ops = Vec::new();
        // A copy that was read ahead may hold on to a record that its server had no use for.
        let first = self.log.first();
        for sequence in self.index.records_of(client_id).into_iter().filter(|it| *it >= first) {
            let Some(bytes) = self.log.read(sequence).ok().flatten() else { return false };
            if let Ok(Read::Ops { ops: mut read, .. } | Read::Whole { ops: mut read, .. }) =
                record::decode(&bytes, now, now_ms)
            {
                self.index.retain_needed(client_id, sequence, &mut read);
                ops.append(&mut read);
            }
        }
        let mut round = Round::new();
        round.replace(client_id, reduce(ops, self.index.taken_by(client_id)));
        self.append(&mut round)
    }
}

#[cfg(test)]
#[path = "random_tests.rs"]
mod random_tests;
#[cfg(test)]
#[path = "journal_tests.rs"]
mod tests;
