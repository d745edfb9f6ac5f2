//! Reusable working memory for argon2.

use std::sync::atomic::{AtomicUsize, Ordering};

use argon2::Block;

/// Minimum allocation, in blocks. The C allocator gives an allocation this large its own mapping,
/// and returns it to the OS when it is freed; smaller ones tend to stay with the process. Untouched
/// pages use no memory.
const OWN_MAPPING: usize = (32 << 20) / Block::SIZE + 1;

/// The blocks in all buffers of this process.
static BLOCKS: AtomicUsize = AtomicUsize::new(0);

/// A per-thread buffer that is reused across password checks. Uses 19 MiB after the first argon2
/// hash.
#[derive(Default)]
pub struct Scratch(Vec<Block>);

impl Scratch {
    /// The bytes that all buffers of this process use.
    #[must_use]
    pub fn total_bytes() -> u64 {
        (BLOCKS.load(Ordering::Relaxed) * Block::SIZE) as u64
    }

    /// Returns `count` blocks with unspecified content.
    pub(super) fn blocks(&mut self, count: usize) -> &mut [Block] {
        if self.0.capacity() < count {
            // Free the old buffer first, so that both are never allocated at once.
            *self = Self::default();
            self.0 = Vec::with_capacity(count.max(OWN_MAPPING));
        }
        if self.0.len() < count {
            BLOCKS.fetch_add(count - self.0.len(), Ordering::Relaxed);
            self.0.resize(count, Block::new());
        }
        &mut self.0[..count]
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let blocks = std::mem::take(&mut self.0).len();
        BLOCKS.fetch_sub(blocks, Ordering::Relaxed);
    }
}
