//! The planned faults of a history, with the times at which they were active.

use serde::Deserialize as _;

use crate::chaos::history::{Event, faults};
use crate::chaos::plan::{Fault, RemoteFault};

/// How long after a fault its consequences may show: clients time out, and homes fail over.
const AFTERMATH_US: u64 = 10_000_000;
/// How long after a remote's repair a message can arrive that was in flight at that moment.
const IN_FLIGHT_US: u64 = 1_000_000;

pub(super) struct Window {
    pub(super) fault: Fault,
    pub(super) from_us: u64,
    pub(super) until_us: u64,
    /// The nodes that it hits. If it names none, or `*`, it hits all.
    pub(super) nodes: Vec<String>,
}

impl Window {
    /// Whether the fault or its aftermath overlaps the given interval.
    pub(super) fn affects(&self, from_us: u64, until_us: u64) -> bool {
        self.from_us <= until_us && from_us <= self.until_us.saturating_add(AFTERMATH_US)
    }
}

pub(super) fn windows(history: &[Event]) -> Vec<Window> {
    let typed = |(from_us, until_us, event): (_, _, &Event)| {
        let fault = Fault::deserialize(&event.value["planned"]).ok()?;
        let nodes = Vec::deserialize(&event.value["affected"]).unwrap_or_default();
        Some(Window { fault, from_us, until_us, nodes })
    };
    faults(history).into_iter().filter_map(typed).collect()
}

/// Whether a message was published before a remote stopped refusing everything, and the message that
/// overtook it was in flight at that moment.
pub(super) fn is_overtaken_at_repair(
    history: &[Event],
    published_us: u64,
    overtaken_us: u64,
) -> bool {
    windows(history).iter().any(|it| {
        it.fault == Fault::Remote { what: RemoteFault::RefusesAll }
            && published_us <= it.until_us
            && (it.from_us..=it.until_us.saturating_add(IN_FLIGHT_US)).contains(&overtaken_us)
    })
}
