//! Lists the messages that wait for a client, without changing the session.

use serde::{Deserialize, Serialize};

use super::Session;
use crate::WaitingEntry;

/// Selects waiting messages by their state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueuePart {
    All,
    /// Not sent yet.
    Queued,
    /// Sent and not acknowledged. A QoS 2 message is gone after its PUBREC.
    InFlight,
}

impl Session {
    /// The number of waiting messages.
    #[must_use]
    pub fn waiting_count(&self, part: QueuePart) -> usize {
        let queued = self.inbox.messages() + self.inbox.spilled();
        match part {
            QueuePart::All => queued + self.window.unacked().len(),
            QueuePart::Queued => queued,
            QueuePart::InFlight => self.window.unacked().len(),
        }
    }

    /// The first `limit` waiting entries with a sequence number above `after`, in arrival order. An
    /// entry keeps its number when it is spilled, loaded or sent.
    ///
    /// Cost: proportional to `limit`, plus binary searches.
    #[must_use]
    pub fn waiting(&self, part: QueuePart, after: Option<u64>, limit: usize) -> Vec<WaitingEntry> {
        let (from, mut entries) = (after.map_or(0, |seq| seq.saturating_add(1)), Vec::new());
        if part != QueuePart::Queued {
            let flights = self.window.unacked();
            let start = flights.partition_point(|it| it.queued.entry.seq < from);
            let flights = flights.range(start..).take(limit);
            entries.extend(flights.map(|it| WaitingEntry::of(&it.queued, true)));
        }
        if part != QueuePart::InFlight {
            self.inbox.list(from, limit, &mut entries);
        }
        entries.sort_by_key(|it| it.entry.seq);
        entries.truncate(limit);
        entries
    }
}
