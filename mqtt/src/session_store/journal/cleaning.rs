//! Reclaims disk space: copies the live data of the oldest files to the end of the journal, and
//! deletes those files. `budget` decides when.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use spanmq_segment::{DiskSpace, Room};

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
/// Maximum number of sessions and message bodies that one cleaning pass copies from old files to
/// the end of the journal, so that new writes are not delayed long.
const MOVES_PER_ROUND: usize = 256;
/// The same in bytes.
const MOVED_PER_ROUND_BYTES: u64 = 2 << 20;
/// While a disk is scarce, cleaning moves this many bytes for each new one, however long writes must wait.
/// It thus gets through a backlog before they have used up the space that is left.
const MOVED_PER_WRITTEN: u64 = 32;
/// How often, and how long each time, urgent cleaning waits for the mirrors before the next write.
const URGENT_WAITS: (usize, Duration) = (100, Duration::from_millis(1));
/// A journal counts as idle after this long without a write.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// The pause while a purge waits for the mirrors.
const PAUSE_FOR_MIRRORS: Duration = Duration::from_millis(20);
/// The pause while the journal would be cleaned if it became idle, or a disk tight.
pub(in crate::session_store) const PAUSE_WHILE_WATCHING: Duration = Duration::from_secs(1);

impl Journal {
    /// Like [`Self::clean`], but holds new writes back while urgent cleaning waits for the mirrors.
    pub(in crate::session_store) async fn clean_in_time(&mut self) -> Option<Duration> {
        let mut pause = self.clean();
        for _ in 0..URGENT_WAITS.0 {
            if self.due_bytes == 0 {
                break;
            }
            tokio::time::sleep(URGENT_WAITS.1).await;
            pause = self.clean();
        }
        pause
    }

    /// Does a portion of the cleaning that is due. Returns when to call it again, even if nothing
    /// is written meanwhile.
    pub(in crate::session_store) fn clean(&mut self) -> Option<Duration> {
        let written = self.log.bytes_on_disk().saturating_sub(self.cleaned_at_bytes);
        self.due_bytes += written * MOVED_PER_WRITTEN;
        let pause = self.clean_once();
        if pause != Some(PAUSE_FOR_MIRRORS) {
            self.due_bytes = 0;
        }
        self.cleaned_at_bytes = self.log.bytes_on_disk();
        pause
    }

    fn clean_once(&mut self) -> Option<Duration> {
        let estimate = self.index.bodies.bytes()
            + self.index.bodies.references() * ENTRY_BYTES
            + self.index.sessions() as u64 * SESSION_BYTES
            + self.home.index.links.lock().bytes()
            + self.home.index.received.lock().bytes();
        self.update_account(estimate);
        // What is delivered behind a backlog must be freed in time for the next messages.
        let strictest = match self.space.is_scarce() {
            _ if self.space.is_closed() || self.home.best_mirror() >= Some(Room::Low) => {
                Pressure::Critical
            }
            true => Pressure::Scarce,
            false => Pressure::Tight,
        };
        let cleaning_bytes =
            self.space.cleaning_bytes() / if strictest == Pressure::Tight { 1 } else { 4 };
        let has_tight_mirror = self.home.has_tight_mirror();
        let budget = Budget::new(cleaning_bytes, self.space.journals(), has_tight_mirror);
        if self.log.newest_bytes() >= budget.file_bytes {
            block_in_place(|| self.start_file());
        }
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
        // Cleaning that falls behind a surplus must not stop the link buffers.
        let is_late = self.space.is_crowded() && self.space.room_for_links() < self.space.reserve();
        let is_urgent = is_late || matches!(pressure, Pressure::Scarce | Pressure::Critical);
        self.due_bytes *= u64::from(is_urgent);
        let (mut moves, mut moved) = (0, 0);
        while moves < MOVES_PER_ROUND && moved < MOVED_PER_ROUND_BYTES || self.due_bytes > 0 {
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
            let before = self.log.bytes_on_disk();
            if !self.move_oldest(estimate) {
                return Some(PAUSE_WHILE_WATCHING);
            }
            let bytes = self.log.bytes_on_disk().saturating_sub(before).max(1);
            (moves, moved, self.due_bytes) =
                (moves + 1, moved + bytes, self.due_bytes.saturating_sub(bytes));
            // One file for all of this could be deleted only as a whole.
            if self.log.newest_bytes() >= budget.file_bytes {
                self.start_file();
            }
        }
        Some(Duration::ZERO)
    }

    fn is_tight(&self) -> bool {
        self.space.room() >= Room::Tight
            || self.space.is_scarce()
            || self.space.is_crowded()
            || self.home.has_crowded_mirror.load(Relaxed)
    }

    /// Keeps space for the records that the delivery of all queued messages will write, and for cleaning
    /// the `live` bytes.
    fn update_account(&mut self, live: u64) {
        let copies = self.home.copies();
        self.owed.set(&self.space, self.index.bodies.references() * ENTRY_BYTES * copies);
        self.occupied.set_in(&self.space, DiskSpace::occupy, self.log.bytes_on_disk());
        // Until now, the account took this journal for another program's files, and would count it twice.
        if self.home.live_bytes.swap(live.max(1), Relaxed) == 0 {
            self.space.measure();
        }
        self.queued.set_in(&self.space, DiskSpace::queue, live);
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
        let (lower_bound, oldest_session) = (self.oldest(), self.index.oldest_session());
        // Looking for that session may have shown that the oldest file is no longer needed.
        let oldest = self.oldest();
        if oldest != lower_bound && self.log.frees_file(oldest.unwrap_or(end)) {
            return true;
        }
        let link =
            self.home.index.links.lock().oldest().filter(|(first, _)| Some(*first) == oldest);
        let is_moved = match (link, oldest_session, self.index.bodies.first()) {
            (Some((_, run)), ..) => self.move_link_batches(run),
            (None, Some(client_id), _) => self.rewrite_session(&client_id),
            (None, None, Some((_, id))) => self.move_body(id),
            (None, None, None) => false,
        };
        self.live.copied(self.log.bytes_on_disk().saturating_sub(before), end, estimate);
        let oldest = self.oldest();
        self.live.reached(oldest.unwrap_or(u64::MAX));
        is_moved
    }

    /// A lower bound of the record numbers that are still needed.
    fn oldest(&mut self) -> Option<u64> {
        let link = self.home.index.links.lock().oldest().map(|(sequence, _)| sequence);
        self.index.oldest().into_iter().chain(link).min()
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
        let keep = self.oldest().unwrap_or_else(|| self.log.next());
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
