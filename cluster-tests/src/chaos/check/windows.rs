//! The planned faults of a history, with the times at which they were active.

use serde::Deserialize as _;

use crate::chaos::history::{Event, faults};
use crate::chaos::plan::Fault;

/// How long after a fault its consequences may show: clients time out, and homes fail over.
const AFTERMATH_US: u64 = 10_000_000;

pub(super) struct Window {
    pub(super) fault: Fault,
    pub(super) from_us: u64,
    pub(super) until_us: u64,
}

impl Window {
    /// Whether the fault or its aftermath overlaps the given interval.
    pub(super) fn affects(&self, from_us: u64, until_us: u64) -> bool {
        self.from_us <= until_us && from_us <= self.until_us.saturating_add(AFTERMATH_US)
    }
}

pub(super) fn windows(history: &[Event]) -> Vec<Window> {
    let typed = |(from_us, until_us, event): (_, _, &Event)| {
        Some(Window { fault: Fault::deserialize(&event.value["planned"]).ok()?, from_us, until_us })
    };
    faults(history).into_iter().filter_map(typed).collect()
}
