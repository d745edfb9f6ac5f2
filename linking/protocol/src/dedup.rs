//! Duplicate detection: a window of the most recently delivered message IDs (W-44).
//!
//! An ID is recorded only after its delivery is durable, so a message whose delivery failed can be
//! delivered on a retry.

use spanmq_queue::FifoSet;

/// Message IDs remembered per link and node: as many as one SpanMQ node can have in flight.
pub const WINDOW_IDS: usize = 32_768;

/// The last [`WINDOW_IDS`] message IDs; the oldest is evicted first.
#[derive(Debug, Default)]
pub struct DedupWindow(FifoSet<[u8; 16], WINDOW_IDS>);

impl DedupWindow {
    pub fn contains(&self, id: &[u8; 16]) -> bool {
        self.0.contains(id)
    }

    /// Records an ID. A duplicate keeps its original position in the eviction order.
    pub fn record(&mut self, id: [u8; 16]) {
        self.0.insert(id, ());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> [u8; 16] {
        (number as u128).to_be_bytes()
    }

    #[test]
    fn id_is_a_duplicate_only_after_it_was_recorded() {
        let mut window = DedupWindow::default();
        assert!(!window.contains(&id(1)));
        window.record(id(1));
        assert!(window.contains(&id(1)));
    }

    #[test]
    fn full_dedup_window_evicts_the_oldest_message_id_and_stores_no_id_twice() {
        let mut window = DedupWindow::default();
        for number in 0..WINDOW_IDS {
            window.record(id(number));
            window.record(id(number));
        }
        assert!(window.contains(&id(0)));
        window.record(id(WINDOW_IDS));
        assert!(!window.contains(&id(0)));
        assert!(window.contains(&id(1)));
        assert_eq!(window.0.keys().count(), WINDOW_IDS);
    }
}
