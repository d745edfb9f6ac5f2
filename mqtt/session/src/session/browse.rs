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
        let queued = self.inbox.messages() + self.inbox.spilled() + self.parked_messages();
        let in_flight = self.window.unacked().len() + self.window.parked().len();
        match part {
            QueuePart::All => queued + in_flight,
            QueuePart::Queued => queued,
            QueuePart::InFlight => in_flight,
        }
    }

    /// The first `limit` waiting entries with a sequence number above `after`, in arrival order. An
    /// entry keeps its number when it is spilled, loaded or sent.
    ///
    /// Cost: proportional to `limit` and the window, plus binary searches.
    #[must_use]
    pub fn waiting(&self, part: QueuePart, after: Option<u64>, limit: usize) -> Vec<WaitingEntry> {
        let (from, mut entries) = (after.map_or(0, |seq| seq.saturating_add(1)), Vec::new());
        if part != QueuePart::Queued {
            // A message that was parked is sent after newer ones.
            let flights = self.window.flights().map(|it| &it.queued);
            let mut flights = Vec::from_iter(flights.filter(|it| it.entry.seq >= from));
            flights.sort_by_key(|it| it.entry.seq);
            entries.extend(flights.iter().take(limit).map(|it| WaitingEntry::of(it, true)));
        }
        if part != QueuePart::InFlight {
            self.inboxes().for_each(|it| it.list(from, limit, &mut entries));
        }
        entries.sort_by_key(|it| it.entry.seq);
        entries.truncate(limit);
        entries
    }
}
