//! Lets an operator look at the messages in a link's buffer.

use crate::Linking;
pub use crate::buffer::{Bookmark, Bookmarks, BufferEntry, BufferListing};

impl Linking {
    /// Lists the next `limit` messages after `after` in a link's buffer on this node, and leaves them
    /// there. `None` if the link is enabled, but its buffer is not open. May block on disk I/O.
    #[must_use]
    pub fn waiting(&self, link: &str, after: &Bookmarks, limit: usize) -> Option<BufferListing> {
        let state = self.registry.get(link).filter(|state| state.entry.read().running());
        let Some(state) = state else { return Some(BufferListing::default()) };
        let buffer = state.buffer.read().clone()?;
        let listing = buffer.lock().list(after, limit);
        Some(listing)
    }
}
