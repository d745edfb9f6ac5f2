//! Chooses the next primary of a home.

use serde::{Deserialize, Serialize};
use spanmq_state::{Home, NodeId, Replica};

use crate::history::Position;

/// The state of a node's copy of a journal, as the node reports it to its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// Identifies the journal copy by its node and its run ID, which changes whenever the copy is
    /// reopened.
    pub copy: Replica,
    /// The end of the copy's journal.
    pub position: Position,
    /// The epoch in which the copy is currently the primary or follows one; 0 if it does neither.
    pub active_in: u64,
}

/// Returns the register that makes `own` the primary, or `None` if `own` should not take over.
/// `answers` are the statuses of the other in-sync copies, queried *after* `home` was read. `waits`
/// is true while copies that have not answered may still do so.
///
/// A copy whose run ID is in the register has every confirmed record. A copy that was reopened
/// since may not: its machine may have lost power, or its folder may have been restored from a
/// backup. A reopened copy therefore defers to any copy with a registered run ID, and to any copy
/// that is further ahead.
#[must_use]
pub fn fail_over(
    home: &Home,
    own: &CopyStatus,
    answers: &[CopyStatus],
    waits: bool,
) -> Option<Home> {
    let is_served = answers.iter().any(|other| other.active_in >= home.epoch);
    if is_served || !home.is_on(own.copy.node) {
        return None;
    }
    if !home.in_sync.contains(&own.copy) {
        let is_better = |other: &CopyStatus| {
            home.in_sync.contains(&other.copy) || other.position > own.position
        };
        if waits || answers.iter().any(is_better) {
            return None;
        }
    }
    let mut next = move_to(home, own.copy.node);
    next.in_sync.retain(|copy| copy.node != own.copy.node);
    next.in_sync.push(own.copy);
    Some(next)
}

/// Returns the home's new register, which makes the in-sync copy on node `to` the next primary.
/// That copy starts serving only if it has not been reopened since the register recorded its run
/// ID.
#[must_use]
pub fn move_to(home: &Home, to: NodeId) -> Home {
    Home { version: home.version + 1, epoch: home.epoch + 1, server: to, ..home.clone() }
}
