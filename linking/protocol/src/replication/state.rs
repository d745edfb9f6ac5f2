//! The states of the actor that sends a node's routes to a remote, and their deadlines
//! (docs/dev/link-protocol.md).

use super::bootstrap::Bootstrap;
use super::{BATCH_ACK_LIMIT, PacketToken};
use crate::ids::RequestId;
use std::time::{Duration, Instant};

/// Delay after a route change, to batch it with further changes (W-23).
pub(super) const GATHER: Duration = Duration::from_millis(10);
/// Minimum pause after the remote refuses a batch of route changes, even if there are new changes
/// (W-23).
pub(super) const ERROR_PAUSE: Duration = Duration::from_millis(200);
/// Delay before a batch of route changes that the remote refused is retried, if there are no new
/// changes (W-23).
pub(super) const ERROR_RETRY: Duration = Duration::from_millis(500);
/// The connection is closed after the remote has refused this many batches of route changes in a
/// row.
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
    /// Sending all routes, after a handshake or as a periodic resync. A resync is shown as online.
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
    /// The `need_bootstrap` flag of the remote's response, once it has accepted the handshake.
    pub(super) answer: Option<bool>,
}

/// The state of sending incremental route changes to the remote while the link is online.
#[derive(Default)]
pub(super) struct Sync {
    pub(super) outstanding: Option<(PacketToken, Instant)>,
    pub(super) send_at: Option<Instant>,
    pub(super) not_before: Option<Instant>,
    pub(super) errors: u32,
}

impl State {
    /// Restarts the timeout of the outstanding request.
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

    /// Sends no route batch before `until`.
    pub(super) fn pause(&mut self, until: Instant) {
        match self {
            State::Bootstrapping { work } => work.pause(until),
            State::Online(sync) => {
                sync.not_before = Some(until);
                sync.send_at = sync.send_at.map(|at| at.max(until));
            }
            _ => {}
        }
    }

    /// The earliest deadline of this state, including the heartbeat and resync timers if they
    /// apply.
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
            State::Bootstrapping { work } => {
                earliest([work.deadline(), work.resume_at(), Some(heartbeat_at)])
            }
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
