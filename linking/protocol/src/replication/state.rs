//! Where a replication actor stands, and until when (docs/dev/link-protocol.md).

use super::bootstrap::Bootstrap;
use super::{BATCH_ACK_LIMIT, PacketToken};
use crate::ids::RequestId;
use std::time::{Duration, Instant};

/// Wait after an event to gather more (W-23).
pub(super) const GATHER: Duration = Duration::from_millis(10);
/// After a refused batch: nothing before this, not even for new events (W-23).
pub(super) const ERROR_PAUSE: Duration = Duration::from_millis(200);
/// After a refused batch: next try without new events (W-23).
pub(super) const ERROR_RETRY: Duration = Duration::from_millis(500);
/// Refused batches in a row before the connection is given up.
pub(super) const BATCH_ERRORS_MAX: u32 = 3;

pub(super) enum State {
    Disconnected {
        retry_at: Instant,
    },
    Connecting,
    Subscribing {
        deadline: Instant,
    },
    Handshaking(Handshake),
    /// The first run, and the resyncs, which do not change the phase shown.
    Bootstrapping {
        work: Bootstrap,
    },
    Online(Sync),
    Stopped,
}

pub(super) struct Handshake {
    pub(super) request: RequestId,
    pub(super) token: PacketToken,
    pub(super) deadline: Instant,
    pub(super) acknowledged: bool,
    /// `need_bootstrap` of an accepting answer.
    pub(super) answer: Option<bool>,
}

/// Incremental updates while online.
#[derive(Default)]
pub(super) struct Sync {
    pub(super) outstanding: Option<(PacketToken, Instant)>,
    pub(super) send_at: Option<Instant>,
    pub(super) not_before: Option<Instant>,
    pub(super) errors: u32,
}

impl State {
    /// Restarts the timeout of the request that is unanswered.
    pub(super) fn postpone(&mut self, now: Instant, answer_limit: Duration) {
        match self {
            State::Subscribing { deadline } | State::Handshaking(Handshake { deadline, .. }) => {
                *deadline = now + answer_limit;
            }
            State::Bootstrapping { work } => work.postpone(now + BATCH_ACK_LIMIT),
            State::Online(Sync { outstanding: Some((_, deadline)), .. }) => {
                *deadline = now + BATCH_ACK_LIMIT;
            }
            _ => {}
        }
    }

    /// When the state must be looked at again, with the two times that outlive it.
    pub(super) fn deadline(
        &self,
        heartbeat_at: Instant,
        resync_at: Option<Instant>,
    ) -> Option<Instant> {
        match self {
            State::Connecting | State::Stopped => None,
            State::Disconnected { retry_at } => Some(*retry_at),
            State::Subscribing { deadline } => Some(*deadline),
            State::Handshaking(handshake) => Some(handshake.deadline),
            State::Bootstrapping { work } => earliest([work.deadline(), Some(heartbeat_at)]),
            State::Online(sync) => {
                let ack = sync.outstanding.map(|(_, deadline)| deadline);
                let resync = resync_at.filter(|_| sync.outstanding.is_none());
                earliest([ack, sync.send_at, Some(heartbeat_at), resync])
            }
        }
    }
}

fn earliest<const N: usize>(times: [Option<Instant>; N]) -> Option<Instant> {
    times.into_iter().flatten().min()
}
