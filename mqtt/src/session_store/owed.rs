//! What a journal has entered in the account of its disk.

use spanmq_segment::DiskSpace;

/// Amounts are rounded down to this, so that most rounds leave the node's account alone.
const STEP_BYTES: u64 = 16 << 10;

/// Changes one of the sums of a [`DiskSpace`].
type Sum = fn(&DiskSpace, i64);

/// An amount in the node's [`DiskSpace`], which is taken back when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Owed(Option<(DiskSpace, Sum, i64)>);

impl Owed {
    /// Sets the space that accepted messages still need.
    pub(super) fn set(&mut self, space: &DiskSpace, bytes: u64) {
        self.set_in(space, DiskSpace::owe, bytes);
    }

    pub(super) fn set_in(&mut self, space: &DiskSpace, sum: Sum, bytes: u64) {
        let bytes = (bytes / STEP_BYTES * STEP_BYTES).cast_signed();
        if bytes != self.0.as_ref().map_or(0, |(.., owed)| *owed) {
            let (.., owed) = self.0.get_or_insert_with(|| (space.clone(), sum, 0));
            sum(space, bytes - std::mem::replace(owed, bytes));
        }
    }
}

impl Drop for Owed {
    fn drop(&mut self) {
        if let Some((space, sum, bytes)) = &self.0 {
            sum(space, -*bytes);
        }
    }
}
