//! Reads the messages that wait in a link's buffer.

use crate::Linking;
pub use crate::buffer::{Bookmark, Bookmarks, BufferEntry, BufferListing};
use crate::registry::LinkState;

impl Linking {
    /// Lists the next `limit` messages after `after` in a link's buffer on this node, and leaves them
    /// there. `None` if the link's buffer is not open. May block on disk I/O.
    #[must_use]
    pub fn waiting(&self, link: &str, after: &Bookmarks, limit: usize) -> Option<BufferListing> {
        let Some(state) = self.registry.get(link) else { return Some(BufferListing::default()) };
        let buffer = state.buffer.read().clone()?;
        let listing = buffer.lock().list(after, limit);
        Some(listing)
    }

    /// When the oldest unacknowledged message in a link's buffer on this node was appended. Unlike
    /// [`Self::status`], this never returns a cached value, so it may block on disk I/O.
    #[must_use]
    pub fn oldest_waiting_ms(&self, link: &str) -> Option<u64> {
        let state = self.registry.get(link)?;
        oldest_waiting_ms(&state)
    }
}

fn oldest_waiting_ms(state: &LinkState) -> Option<u64> {
    let buffer = state.buffer.read().clone()?;
    let stats = buffer.lock().stats();
    stats.oldest_at_ms
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use parking_lot::Mutex;
    use serde_json::json;
    use spanmq_link_protocol::config::{ParseContext, parse_create};
    use spanmq_link_protocol::message::Qos;

    use super::*;
    use crate::buffer::{Appends, Head, LinkBuffer};
    use crate::registry::LinkEntry;

    #[test]
    fn oldest_message_is_reported_although_the_buffer_is_locked() {
        let link = json!({ "name": "b", "server": "b", "topics": [] });
        let config = parse_create(&link, ParseContext { local_cluster: "a" }).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let buffer = LinkBuffer::open(&dir.path().join("b"), config.buffer.clone(), 1, false);
        let buffer = Arc::new(Mutex::new(buffer.unwrap()));
        let state = LinkState::new(LinkEntry { config: config.into(), paused: false, revision: 1 });
        *state.buffer.write() = Some(buffer.clone());
        assert_eq!(oldest_waiting_ms(&state), None);

        let head = Head {
            lane: 0,
            qos: Qos::AtLeastOnce,
            at_ms: spanmq_clock::expiry_clock_ms(),
            ends_ms: None,
            logical_ms: None,
            is_retained: false,
            is_traced: false,
            is_will: false,
            is_repeat: false,
        };
        let mut appends = Appends::default();
        appends.add(head, None, 1, |out| out.push(b'x'));
        let mut locked = buffer.lock();
        locked.append(appends.finish(), None);
        let asked = std::thread::spawn(move || oldest_waiting_ms(&state));
        // Keep the lock for a while, as a write to a slow disk does.
        std::thread::sleep(Duration::from_millis(50));
        drop(locked);
        assert_eq!(asked.join().unwrap(), Some(head.at_ms));
    }
}
