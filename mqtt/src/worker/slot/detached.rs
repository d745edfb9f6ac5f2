//! What a session takes from one slot to the next.

use spanmq_session::Session;

use super::Slot;
use crate::worker::replay::{Corrections, Replays};

/// A session on its way to the slot of its next connection.
pub(crate) struct Detached {
    pub(in crate::worker) session: Session,
    pub(in crate::worker) kept: Kept,
}

/// The state of a slot, other than its session, that moves to the next slot.
#[derive(Default)]
pub(crate) struct Kept {
    replays: Option<Box<Replays>>,
    corrections: Option<Box<Corrections>>,
    dropped: u64,
    suspended: Option<Box<super::Suspended>>,
    /// A session that is resumed without an expiry keeps its records until it ends.
    journaled: bool,
}

impl Slot {
    pub(in crate::worker) fn detach(self) -> Detached {
        let Self { session, replays, corrections, dropped, suspended, journaled, .. } = self;
        Detached { session, kept: Kept { replays, corrections, dropped, suspended, journaled } }
    }

    pub(in crate::worker) fn restore(
        &mut self,
        Kept { replays, corrections, dropped, suspended, journaled }: Kept,
    ) {
        (self.replays, self.corrections, self.dropped) = (replays, corrections, dropped);
        (self.suspended, self.journaled) = (suspended, journaled);
    }
}
