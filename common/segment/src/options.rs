//! How a log is laid out on disk.

/// How a [`SegmentLog`](crate::SegmentLog) is laid out and checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentOptions {
    /// Size at which a segment is sealed and a new one started. At most 1 GiB. Default: 64 MiB.
    pub segment_bytes: u64,
    /// Preallocation step: the file is extended with zeros in steps of this size, because a sync
    /// that does not change the file length is 2–3 times faster. 0: off. Default: 0.
    pub preallocate_bytes: u64,
    /// Longest record accepted, both when written and when read. Default: 32 MiB.
    pub record_bytes_max: u32,
    /// Which segments are scanned and verified when the log is opened. Default: all.
    pub verify: Verify,
    /// The sequence of the first record of an empty log. Default: 0.
    pub first_sequence: u64,
    /// Whether [`sync_in_background`](crate::sync_in_background) applies to the log. Default: true.
    pub syncs_in_background: bool,
}

impl Default for SegmentOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            preallocate_bytes: 0,
            record_bytes_max: 32 << 20,
            verify: Verify::All,
            first_sequence: 0,
            syncs_in_background: true,
        }
    }
}

/// Which segments are scanned and verified when a log is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verify {
    /// Every record of every segment: damage is found before anything is served.
    All,
    /// Only the newest segment. Older ones are checked when they are first read, which suits
    /// large spools: opening stays fast.
    Newest,
}
