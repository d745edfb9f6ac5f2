//! Decides how large a journal and its files may be (decision 50). All journals of a node share one
//! budget, so the space that waits for cleaning does not grow with the number of homes.

/// The bounds of a file's size. Space is freed in whole files, but each new file costs a sync.
pub(super) const FILE_BYTES: (u64, u64) = (256 << 10, 16 << 20);
/// The file size while a mirror is short of space. Its disk may be much smaller than this node's.
const TIGHT_MIRROR_FILE_BYTES: u64 = 1 << 20;
/// The space beyond twice their live data that all journals of a node keep once they are idle.
const IDLE_SPARE_BYTES: u64 = 24 << 20;

/// One journal's share of the node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Budget {
    /// The size at which the journal starts a new file.
    pub(super) file_bytes: u64,
    idle_spare: u64,
    cleaning_bytes: u64,
}

/// How eagerly a journal is cleaned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pressure {
    /// Copy little, because most of the data will soon be delivered.
    Busy,
    Idle,
    /// A disk with a copy of the journal is short of space.
    Tight,
    /// Large queues are being refused.
    Scarce,
    /// A disk is down to its reserve, so any space is worth the copying.
    Critical,
}

impl Budget {
    /// `cleaning_bytes` must hold one file of each journal, because the live data of a file is
    /// copied before the file is deleted.
    pub(super) fn new(cleaning_bytes: u64, journals: u64, has_tight_mirror: bool) -> Self {
        let most = if has_tight_mirror { TIGHT_MIRROR_FILE_BYTES } else { FILE_BYTES.1 };
        let file_bytes = (cleaning_bytes / journals).clamp(FILE_BYTES.0, most);
        Self {
            file_bytes,
            idle_spare: (IDLE_SPARE_BYTES / journals).min(2 * file_bytes),
            cleaning_bytes: cleaning_bytes / journals,
        }
    }

    /// The size above which a journal with `live` bytes of needed records is cleaned.
    pub(super) fn allowed(self, live: u64, pressure: Pressure) -> u64 {
        match pressure {
            Pressure::Busy => 2 * live + 2 * self.file_bytes,
            Pressure::Idle => 2 * live + self.idle_spare,
            Pressure::Tight => live + live / 4 + self.file_bytes.min(self.idle_spare),
            Pressure::Scarce => live + live / 32 + self.file_bytes.min(self.idle_spare),
            Pressure::Critical => {
                live + (live / 64).min(self.cleaning_bytes) + self.file_bytes.min(self.idle_spare)
            }
        }
    }
}

/// Corrects the index's estimate of the live data by what cleaning really had to copy. The estimate
/// leaves out subscriptions, for example, and cleaning would otherwise copy them in a circle.
#[derive(Debug, Default)]
pub(super) struct LiveData {
    current: Option<Pass>,
    last: Pass,
}

/// One pass of cleaning over all records that existed when it began.
#[derive(Debug, Default, Clone, Copy)]
struct Pass {
    end: u64,
    copied: u64,
    /// The highest estimate during the pass.
    estimate: u64,
}

impl LiveData {
    /// Notes that cleaning has copied `bytes`, when the journal ended at record `end`.
    pub(super) fn copied(&mut self, bytes: u64, end: u64, estimate: u64) {
        let pass = self.current.get_or_insert(Pass { end, ..Pass::default() });
        pass.copied += bytes;
        pass.estimate = pass.estimate.max(estimate);
    }

    /// Ends the current pass if `oldest`, the oldest needed record, is newer than its beginning.
    pub(super) fn reached(&mut self, oldest: u64) {
        if let Some(pass) = self.current.take_if(|pass| oldest >= pass.end) {
            self.last = pass;
        }
    }

    /// The live bytes. The correction shrinks with the estimate, but does not grow with it.
    pub(super) fn bytes(&self, estimate: u64) -> u64 {
        let Pass { copied, estimate: then, .. } = self.last;
        let missed = u128::from(copied.saturating_sub(then));
        estimate + (missed * u128::from(estimate.min(then) + 1) / u128::from(then + 1)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn idle_journals_of_a_node_share_one_budget() {
        for journals in [1, 3, 12, 200] {
            let budget = Budget::new(256 * MB, journals, false);
            assert!(journals * budget.allowed(0, Pressure::Idle) <= IDLE_SPARE_BYTES);
        }
    }

    #[test]
    fn files_are_small_only_if_a_disk_needs_that() {
        assert_eq!(Budget::new(256 * MB, 12, false).file_bytes, 16 * MB);
        assert_eq!(Budget::new(256 * MB, 12, true).file_bytes, MB);
        assert_eq!(Budget::new(6 * MB, 3, false).file_bytes, 2 * MB);
    }

    #[test]
    fn tight_disk_allows_a_quarter_more_than_the_live_data() {
        let budget = Budget::new(3 * MB, 3, false);
        assert_eq!(budget.allowed(40 * MB, Pressure::Tight), 51 * MB);
        assert_eq!(budget.allowed(40 * MB, Pressure::Busy), 82 * MB);
    }

    #[test]
    fn complete_pass_corrects_an_estimate_that_is_too_low() {
        let mut live = LiveData::default();
        live.copied(600, 50, 99);
        live.copied(499, 51, 99);
        live.reached(49);
        assert_eq!(live.bytes(99), 99);
        live.reached(50);
        assert_eq!([99, 9, 5_000].map(|estimate| live.bytes(estimate)), [1_099, 109, 6_000]);
    }
}
