//! Reclaims disk space: copies the live data of the oldest files to the end of the journal, and
//! deletes those files. `budget` decides when.

use std::time::Duration;

use spanmq_segment::Room;

use super::super::budget::{Budget, Pressure};
use spanmq_host::block_in_place;

use super::super::record;
use super::super::round::Round;
use super::Journal;

/// Extra disk space for old records that a mirror still needs to catch up. Beyond it, or on a tight
/// disk, the records are purged anyway, and the mirror must copy the journal from scratch.
const FILLING_BYTES: u64 = 512 << 20;
/// Estimated journal size of a session without messages.
const SESSION_BYTES: u64 = 256;
/// Estimated journal size of one queued message in one session, without the body. Its delivery
/// needs about as much again before any file can be deleted.
const ENTRY_BYTES: u64 = 48;
/// A node has about this many journals for each one that it writes itself, if they have mirrors.
const COPIES: u64 = 3;
/// Maximum number of sessions and message bodies that one cleaning pass copies from old files to
/// the end of the journal, so that new writes are not delayed long.
const MOVES_PER_ROUND: usize = 256;
/// A journal counts as idle after this long without a write.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// The pause while a purge waits for the mirrors.
const PAUSE_FOR_MIRRORS: Duration = Duration::from_millis(20);
/// The pause while the journal would be cleaned if it became idle, or a disk tight.
pub(in crate::session_store) const PAUSE_WHILE_WATCHING: Duration = Duration::from_secs(1);

impl Journal {
    /// Does a portion of the cleaning that is due. Returns when to call it again, even if nothing
    /// is written meanwhile.
    pub(in crate::session_store) fn clean(&mut self) -> Option<Duration> {
        self.reserve_for_deliveries();
        let has_tight_mirror = self.home.has_tight_mirror();
        let budget =
            Budget::new(self.space.cleaning_bytes(), self.space.journals(), has_tight_mirror);
        if self.log.newest_bytes() >= budget.file_bytes {
            block_in_place(|| self.start_file());
        }
        let estimate = self.index.bodies.bytes()
            + self.index.bodies.references() * ENTRY_BYTES
            + self.index.sessions() as u64 * SESSION_BYTES
            + self.home.index.received.lock().bytes();
        let is_critical = self.space.room() == Room::Critical;
        let strictest = if is_critical { Pressure::Critical } else { Pressure::Tight };
        if self.log.bytes_on_disk() <= budget.allowed(self.live.bytes(estimate), strictest) {
            return None;
        }
        let pressure = match self.written_at {
            _ if has_tight_mirror || self.is_tight() => strictest,
            Some(at) if at.elapsed() < IDLE_AFTER => Pressure::Busy,
            _ => Pressure::Idle,
        };
        if self.log.bytes_on_disk() <= budget.allowed(self.live.bytes(estimate), pressure) {
            return Some(PAUSE_WHILE_WATCHING);
        }
        block_in_place(|| self.reclaim(&budget, estimate, pressure))
    }

    fn reclaim(&mut self, budget: &Budget, estimate: u64, pressure: Pressure) -> Option<Duration> {
        for _ in 0..MOVES_PER_ROUND {
            let allowed = budget.allowed(self.live.bytes(estimate), pressure);
            if self.log.bytes_on_disk() <= allowed {
                return Some(PAUSE_WHILE_WATCHING);
            }
            if self.purge(allowed) {
                continue;
            }
            if self.failing {
                return None;
            }
            if self.purging.is_some() {
                return Some(PAUSE_FOR_MIRRORS);
            }
            if !self.move_oldest(estimate) {
                return Some(PAUSE_WHILE_WATCHING);
            }
        }
        Some(Duration::ZERO)
    }

    fn is_tight(&self) -> bool {
        self.space.room() >= Room::Tight || self.space.is_closed()
    }

    /// Keeps space for the records that the delivery of all queued messages will write.
    fn reserve_for_deliveries(&mut self) {
        let copies = if self.home.best_mirror().is_some() { COPIES } else { 1 };
        self.owed.set(&self.space, self.index.bodies.references() * ENTRY_BYTES * copies);
    }

    /// Starts a new file, with the record that makes the mirrors do the same.
    fn start_file(&mut self) -> bool {
        let mut round = Round::new();
        round.unindexed(&record::FILE_START);
        !self.failing && self.log.seal().is_ok() && self.append(&mut round)
    }

    /// Copies the oldest needed data to the end. Returns false if that has brought no progress.
    fn move_oldest(&mut self, estimate: u64) -> bool {
        // The only file cannot be deleted.
        if !self.log.frees_file(u64::MAX) {
            return self.start_file();
        }
        let (before, end) = (self.log.bytes_on_disk(), self.log.next());
        let (lower_bound, oldest_session) = (self.index.oldest(), self.index.oldest_session());
        // Looking for that session may have shown that the oldest file is no longer needed.
        let oldest = self.index.oldest();
        if oldest != lower_bound && self.log.frees_file(oldest.unwrap_or(end)) {
            return true;
        }
        let is_moved = match (oldest_session, self.index.bodies.first()) {
            (Some(client_id), _) => self.rewrite_session(&client_id),
            (None, Some((_, id))) => self.move_body(id),
            (None, None) => false,
        };
        self.live.copied(self.log.bytes_on_disk().saturating_sub(before), end, estimate);
        self.live.reached(self.index.oldest().unwrap_or(u64::MAX));
        is_moved
    }

    /// Deletes the files that hold no needed record. Returns false if no space was freed.
    pub(super) fn purge(&mut self, allowed: u64) -> bool {
        let Some(keep) = self.needed_from(allowed) else { return false };
        let before = self.log.bytes_on_disk();
        if let Err(error) = self.log.purge_before(keep) {
            tracing::warn!(%error, "old files of the session journal could not be removed");
        }
        self.live.reached(keep);
        let is_freed = self.log.bytes_on_disk() < before;
        if is_freed && self.is_tight() {
            self.space.measure();
        }
        is_freed
    }

    /// The number of the oldest record to keep; `None` if nothing may be purged yet. With mirrors,
    /// old records stay until the newer records that replace them are confirmed and synced, because
    /// the next primary may truncate any unconfirmed record.
    fn needed_from(&mut self, allowed: u64) -> Option<u64> {
        let keep = self.index.oldest().unwrap_or_else(|| self.log.next());
        if !self.home.has_primary() {
            return Some(keep);
        }
        if self.purging.is_none() && self.log.frees_file(keep) {
            let mut round = Round::new();
            if let Some(keys) = self.home.index.received.lock().to_rewrite(keep) {
                round.received(&keys);
            }
            self.purging = self.append(&mut round).then(|| (keep, self.log.next()));
        }
        let has_space = self.log.bytes_on_disk() <= 2 * allowed + FILLING_BYTES && !self.is_tight();
        let unsent = if has_space { self.home.mirrors()?.needed_from() } else { u64::MAX };
        let (keep, _) =
            self.purging.take_if(|(keep, end)| *keep <= unsent && self.home.is_confirmed(*end))?;
        self.log.sync().ok().map(|()| keep)
    }
}
