//! Writing and reading the journal's files.

pub(super) mod cleaning;
mod leftovers;
mod link_batches;
pub(super) mod loads;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_host::{Simulator, block_in_place};
use spanmq_segment::{DiskSpace, SegmentError, SegmentLog, SegmentReader};
use spanmq_session::{JournalOp, MessageId, OpList};

use self::loads::DeferredLoads;
use super::StoreBatch;
use super::budget::LiveData;
use super::home::HomeJournal;
use super::index::{Index, OldReferences};
use super::owed::Owed;
use super::record::{self, Read};
use super::records::Change;
use super::reduce::{reduce, took};
use super::round::{IndexUpdate, Payloads, Round};
use crate::clock::expiry_clock_ms;

/// How long a failing write waits for a mirror to take over, and the pause between its attempts.
const TAKEOVER_LIMIT: Duration = Duration::from_secs(8);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);
/// Minimum time between logged failures. On a full disk, small writes succeed between large ones.
const LOG_PAUSE: Duration = Duration::from_secs(30);
/// A hand-over is written, and sent to the mirrors, in parts of about this size.
const HANDOVER_PART_BYTES: usize = 256 << 10;
/// A client ID that MQTT does not allow, for records that must change no session.
pub(super) const UNUSED_ID: &str = "\0";

/// What a journal shares with the senders of its requests.
#[derive(Default)]
pub(super) struct Flags {
    /// The last write has failed.
    pub(super) failing: AtomicBool,
    /// Has a further reference for each worker with sessions that a failed write has left incomplete.
    pub(super) unsaved: Arc<()>,
    /// Queued messages wait because the files cannot be read.
    pub(super) unreadable: AtomicBool,
    /// A stop has been requested, so further requests are dropped.
    pub(super) stopped: AtomicBool,
}

pub(super) struct Journal {
    /// Dangling while no task writes this journal.
    pub(super) flags: Weak<Flags>,
    /// The disk that the files are on.
    pub(super) space: DiskSpace,
    owed: Owed,
    queued: Owed,
    occupied: Owed,
    live: LiveData,
    /// The size of the files after the last cleaning, and the bytes that cleaning must move to keep pace.
    cleaned_at_bytes: u64,
    due_bytes: u64,
    /// When a worker's records were last written.
    written_at: Option<Instant>,
    log: SegmentLog,
    sync: bool,
    home: Arc<HomeJournal>,
    /// A pending purge as (keep, end): records before `keep` may be deleted once the mirrors have
    /// confirmed those before `end`.
    purging: Option<(u64, u64)>,
    index: Index,
    /// Whether the last write failed.
    failing: bool,
    /// When a failure was last logged, and whether its end has been.
    reported: Option<(Instant, bool)>,
    /// The message bodies in the current write, with their record numbers and sizes. They are
    /// indexed after the write, unless no session's queue refers to them.
    new_bodies: Vec<(MessageId, u64, u32)>,
    /// Sessions to compact after the current write.
    to_compact: Vec<Arc<str>>,
    /// The buffers of the last write, for the next one.
    spare: Payloads,
    deferred: DeferredLoads,
    /// The owners of leftovers that are not written yet. Each has references to its messages.
    unwritten_owners: Vec<(Arc<str>, OpList)>,
}

impl Journal {
    /// Continues a journal whose records have been read into `index`.
    pub(super) fn new(log: SegmentLog, index: Index, sync: bool, home: Arc<HomeJournal>) -> Self {
        let (new_bodies, to_compact) = (Vec::new(), Vec::new());
        Self {
            flags: Weak::new(),
            space: DiskSpace::default(),
            owed: Owed::default(),
            queued: Owed::default(),
            occupied: Owed::default(),
            live: LiveData::default(),
            cleaned_at_bytes: log.bytes_on_disk(),
            due_bytes: 0,
            written_at: None,
            log,
            sync,
            home,
            purging: None,
            index,
            failing: false,
            reported: None,
            new_bodies,
            to_compact,
            spare: Payloads::default(),
            deferred: DeferredLoads::default(),
            unwritten_owners: Vec::new(),
        }
    }

    /// The number that the next record will get.
    pub(super) fn end(&self) -> u64 {
        self.log.next()
    }

    /// Appends the records of all batches. Returns false if any of them could not be written.
    pub(super) fn write(&mut self, batches: &[StoreBatch]) -> bool {
        let mut round = Round::reusing(std::mem::take(&mut self.spare));
        let mut written = true;
        if !batches.is_empty() {
            self.written_at = Some(round.now);
        }
        let are_owners_due = !self.unwritten_owners.is_empty();
        self.hold_leftovers(batches);
        let reused = self.add_queued_bodies(batches, &mut round);
        for StoreBatch { records, .. } in batches {
            round.messages(&records.bodies);
            let mut ops = records.ops.as_slice();
            for change in &records.changes {
                match change {
                    Change::Ops { client_id, count } => {
                        let (these, others) = ops.split_at_checked(*count).unwrap_or((ops, &[]));
                        ops = others;
                        round.ops(client_id, these);
                    }
                    Change::Replace { client_id, ops } => {
                        // Write and index the earlier records first. The session's replacement
                        // record must list the unacknowledged QoS 2 messages that the session has
                        // received, and only the index knows them.
                        if self.index.has_open() || round.begins_qos2 {
                            written &= self.append_part(&mut round);
                        }
                        let mut ops = ops.clone();
                        ops.extend(took(self.index.taken_by(client_id)));
                        round.replace(client_id, ops);
                    }
                    Change::Forget { client_id } => round.forget(client_id),
                    Change::LinkBatch(batch) => round.link_batch(batch),
                    Change::LinkDone { run, ends } => round.link_done(*run, ends.clone()),
                }
            }
        }
        written &= self.append(&mut round);
        if written && !self.failing {
            self.settle_leftovers(are_owners_due);
        }
        reused.into_iter().for_each(|id| self.index.bodies.release(id));
        let mut to_compact = std::mem::take(&mut self.to_compact);
        to_compact.dedup();
        for client_id in to_compact {
            block_in_place(|| self.rewrite_session(&client_id));
        }
        written
    }

    /// Adds the queued messages that the journal lacks. Returns the others, each with a reference
    /// for the caller to release, because an earlier record of the round may end its last delivery.
    fn add_queued_bodies(
        &mut self,
        batches: &[StoreBatch],
        round: &mut Round<'_>,
    ) -> Vec<MessageId> {
        let mut reused = Vec::new();
        for message in batches.iter().flat_map(|batch| &batch.records.queued_bodies) {
            if self.index.bodies.sequence_of(message.id).is_some() {
                self.index.bodies.need(message.id);
                reused.push(message.id);
            } else {
                round.messages(std::slice::from_ref(message));
            }
        }
        reused
    }

    fn append(&mut self, round: &mut Round<'_>) -> bool {
        let written = self.append_part(round);
        for (id, sequence, bytes) in self.new_bodies.drain(..) {
            self.index.bodies.place(id, sequence, bytes);
        }
        self.index.bodies.shrink();
        self.home.index.links.lock().sweep();
        written
    }

    /// Appends the records collected in `round` so far, without indexing their message bodies.
    /// `append` does that at the end, because later records may still refer to the bodies.
    fn append_part(&mut self, round: &mut Round<'_>) -> bool {
        let (payloads, entries) = round.take();
        if payloads.is_empty() {
            return true;
        }
        let records = payloads.slices();
        let appended = self.append_records(&records).and_then(|first| {
            let mirrors = self.home.mirrors();
            // Send to mirrors in sync before the local sync, so that all copies sync in parallel.
            let syncs_last = self.sync && mirrors.as_ref().is_some_and(|it| it.can_take_over());
            if self.sync && !syncs_last {
                self.log.sync_or_undo(first)?;
            }
            if let Some(mirrors) = mirrors {
                mirrors.appended(first, records);
            }
            if syncs_last { self.sync_records().map(|()| first) } else { Ok(first) }
        });
        self.space.wrote(payloads.bytes_on_disk());
        if payloads.is_small() {
            self.spare = payloads;
        } else {
            // Free a large buffer before the index grows.
            drop(payloads);
        }
        match appended {
            Ok(first) => {
                self.failing = false;
                if let Some((_, has_ended @ false)) = &mut self.reported {
                    *has_ended = true;
                    tracing::info!("the session journal is writable again");
                }
                self.update_index(first, entries);
                true
            }
            Err(error) => {
                #[cfg(feature = "mutants")]
                fail::fail_point!("mutant::full-disk-ignored", |_| true);
                self.failing = true;
                if self
                    .reported
                    .is_none_or(|(at, has_ended)| has_ended && at.elapsed() >= LOG_PAUSE)
                {
                    self.reported = Some((Instant::now(), false));
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "the session journal cannot be written; QoS 1 and 2 are refused"
                    );
                }
                false
            }
        }
    }

    /// On a full disk, repeats the write while a mirror could take over. That holds back everything
    /// that waits for it. After a reported failure the sessions would continue in memory, and the
    /// mirror would repeat their QoS 2 deliveries.
    fn append_records(&mut self, records: &[&[u8]]) -> Result<u64, SegmentError> {
        let mut failed_at = None;
        loop {
            let error = match self.log.append_batch(records) {
                Err(error) if error.is_no_space() && !self.failing => error,
                result => return result,
            };
            #[cfg(feature = "mutants")]
            if fail::eval("mutant::full-disk-ignored", |_| ()).is_some() {
                return Err(error);
            }
            if spanmq_host::is_simulated() || !self.awaits_takeover(&mut failed_at) {
                return Err(error);
            }
            block_in_place(|| std::thread::sleep(ATTEMPT_PAUSE));
        }
    }

    /// Repeats a sync that finds the disk full until the home stops, because its mirrors have the
    /// records already. The journal reports that it is failing, which makes its home fail over.
    fn sync_records(&mut self) -> Result<(), SegmentError> {
        loop {
            let flags = self.flags.upgrade().filter(|it| !it.stopped.load(Ordering::Relaxed));
            match (self.log.sync(), flags) {
                (Err(error), Some(flags))
                    if error.is_no_space() && !spanmq_host::is_simulated() =>
                {
                    flags.failing.store(true, Ordering::Relaxed);
                }
                (result, _) => return result,
            }
            block_in_place(|| std::thread::sleep(ATTEMPT_PAUSE));
        }
    }

    /// Does the waiting of [`Self::append_records`] before a round, because the clock of a
    /// simulation stands still within one.
    pub(super) async fn await_simulated_disk(&mut self, simulator: &dyn Simulator) {
        let mut failed_at = None;
        while simulator.is_disk_full() && !self.failing && self.awaits_takeover(&mut failed_at) {
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
    }

    /// Whether a write that first found the disk full at `failed_at` is tried again. If so, the
    /// journal reports that it is failing, which makes its home fail over.
    fn awaits_takeover(&self, failed_at: &mut Option<Instant>) -> bool {
        let may_fail_over = self.index.sessions() > 0
            && self.home.mirrors().is_some_and(|it| it.can_take_over())
            && failed_at.get_or_insert_with(Instant::now).elapsed() < TAKEOVER_LIMIT;
        let is_running = |flags: &Arc<Flags>| !flags.stopped.load(Ordering::Relaxed);
        let flags = self.flags.upgrade().filter(|flags| may_fail_over && is_running(flags));
        flags.inspect(|flags| flags.failing.store(true, Ordering::Relaxed)).is_some()
    }

    fn update_index(&mut self, first: u64, entries: Vec<(usize, IndexUpdate<'_>)>) {
        let mut before = OldReferences::default();
        for (place, entry) in entries {
            let sequence = first + place as u64;
            match entry {
                IndexUpdate::Body { id, bytes } => self.new_bodies.push((id, sequence, bytes)),
                IndexUpdate::LinkBatch { batch, bytes } => {
                    self.home.index.links.lock().keep(batch, sequence, bytes.into());
                }
                IndexUpdate::LinkDone { run, ends } => {
                    self.home.index.links.lock().release(run, ends);
                }
                IndexUpdate::Received => self.home.index.received.lock().rewritten(sequence),
                IndexUpdate::Ops { client_id, ops } => {
                    self.home.index.received.lock().note(sequence, client_id, ops);
                    self.index_ops(client_id, ops, sequence);
                }
                IndexUpdate::Part { client_id, ops } => {
                    self.index_ops(client_id, &ops.unpacked(), sequence);
                }
                IndexUpdate::Forget { client_id } => self.index.forget(client_id),
                IndexUpdate::Reset { client_id } => {
                    before.extend(self.index.reset(client_id, sequence));
                }
                IndexUpdate::Settle => self.index.settle(std::mem::take(&mut before)),
            }
        }
    }

    fn index_ops(&mut self, client_id: &Arc<str>, ops: &[JournalOp], sequence: u64) {
        if self.index.ops(client_id, ops, sequence) {
            self.to_compact.push(client_id.clone());
        }
    }

    /// Whether each write waits for the disk.
    pub(super) fn syncs(&self) -> bool {
        self.sync
    }

    /// Whether the last write failed.
    pub(super) fn is_failing(&self) -> bool {
        self.failing
    }

    /// Tests whether the journal is writable again, with a harmless record: the end of a session
    /// that does not exist.
    pub(super) fn try_again(&mut self) {
        let unused_id: Arc<str> = UNUSED_ID.into();
        let mut round = Round::new();
        round.forget(&unused_id);
        self.append(&mut round);
    }

    /// Appends the records of a hand-over, which must be the last ones.
    pub(super) fn write_handover(&mut self, records: Vec<Vec<u8>>) {
        let mut records = records.into_iter();
        while records.len() > 0 {
            let (mut round, mut bytes) = (Round::new(), 0);
            while bytes < HANDOVER_PART_BYTES
                && let Some(record) = records.next()
            {
                bytes += record.len();
                round.unindexed(&record);
            }
            if !self.append(&mut round) {
                return;
            }
        }
    }

    /// Marks the journal as cleanly closed, so that anything missing at the next start counts as
    /// damage.
    pub(super) fn close(&mut self) {
        if let Err(error) = self.log.close() {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "the session journal could not be closed cleanly");
        }
    }

    /// Stops writing and hands the journal's files back to the home, so that this node can continue
    /// them as a mirror. Returns the index, so that the caller decides where its slow drop happens.
    pub(super) fn finish(mut self) -> Index {
        // No record explains these references.
        self.release_owners(|_| true);
        if !self.home.has_primary() {
            self.close();
        }
        *self.home.files.lock() = Some(self.log);
        self.index
    }

    /// The record numbers of messages, and a reader for these records.
    pub(super) fn locate(&self, ids: &[MessageId]) -> (SegmentReader, Vec<Option<u64>>) {
        (self.log.reader(), ids.iter().map(|id| self.index.bodies.sequence_of(*id)).collect())
    }

    fn move_body(&mut self, id: MessageId) -> bool {
        let Some(sequence) = self.index.bodies.sequence_of(id) else { return false };
        let Ok(Some(payload)) = self.log.read(sequence) else { return false };
        let mut round = Round::new();
        // Copy the raw bytes, so that the record keeps its original write time.
        round.body(id, &payload);
        self.append(&mut round)
    }

    /// Compacts a session: appends the minimal ops that describe its current state.
    fn rewrite_session(&mut self, client_id: &Arc<str>) -> bool {
        let (now, now_ms) = (Instant::now(), expiry_clock_ms());
        let mut ops = OpList::default();
        // Skip purged records. The index may still list them if it was built while this node was a
        // mirror.
        let first = self.log.first();
        for sequence in self.index.records_of(client_id).into_iter().filter(|it| *it >= first) {
            let Some(bytes) = self.log.read(sequence).ok().flatten() else { return false };
            if let Ok(Read::Ops { ops: mut read, .. } | Read::Whole { ops: mut read, .. }) =
                record::decode(&bytes, now, now_ms)
            {
                self.index.retain_needed(client_id, sequence, &mut read);
                ops.extend(read);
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
pub(super) mod tests;
