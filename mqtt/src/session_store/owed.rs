//! Disk space that accepted messages still need.

use spanmq_segment::DiskSpace;

/// Amounts are rounded down to this, so that most rounds leave the node's account alone.
const STEP_BYTES: u64 = 16 << 10;

/// A claim on the node's [`DiskSpace`], which ends when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Owed(Option<(DiskSpace, i64)>);

impl Owed {
    pub(super) fn set(&mut self, space: &DiskSpace, bytes: u64) {
        let bytes = (bytes / STEP_BYTES * STEP_BYTES).cast_signed();
        if bytes != self.0.as_ref().map_or(0, |(_, owed)| *owed) {
            space.owe(bytes);
            *self = Self(Some((space.clone(), bytes)));
        }
    }
}

impl Drop for Owed {
    fn drop(&mut self) {
        if let Some((space, bytes)) = &self.0 {
            space.owe(-*bytes);
        }
    }
}
