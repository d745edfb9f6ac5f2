//! Finds the home that serves a connecting client, on this node or another.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use tokio::time::timeout;

use super::abandoned::abandoned;
use super::refusal::Refusal;
use super::{late, relay};
use crate::admission::{HomeWaits, Poller};
use crate::codec::Connect;
use crate::net::relay_handshake::RelayHandshake;
use crate::net::transport::Opened;
use crate::net::waiting::WAIT_MIN;
use crate::ports::{Client, Pipe, Placement};
use crate::worker::WorkerCell;
use crate::worker::home::Home;
use crate::worker::shared::Shared;

/// How long a client waits for its home to have a primary.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(9);
/// Pause before a client's home is looked up again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The same, while a request to relay the client is unanswered.
const RECHECK_PAUSE: Duration = Duration::from_millis(250);

pub(super) enum Found {
    Local(Arc<Home>),
    Remote(Box<dyn Pipe>),
}

/// Waits until the client's home accepts it.
///
/// # Errors
/// The reason code for CONNACK, mainly when the home has no primary.
pub(super) async fn find_home(
    worker: &WorkerCell,
    opened: &Opened,
    client: &Arc<Client>,
    connect: &Connect,
    is_persistent: bool,
) -> Result<Found, Refusal> {
    let shared = worker.borrow().cx.shared.clone();
    let place = || shared.ports.peers.place(&client.client_id, !connect.clean_start, is_persistent);
    let local = |placement| match placement {
        Placement::Local(home) => {
            let worker = worker.borrow();
            worker.router.served_home(&worker.homes, home)
        }
        _ => None,
    };
    let mut placement = place();
    if let Some(home) = local(placement) {
        return Ok(Found::Local(home));
    }
    let mut poller = None::<Poller>;
    let waited = || late::waited((worker, &shared), opened, client, connect);
    let is_late = || waited().is_some_and(|it| it.late.is_some());
    let waiting = async {
        loop {
            if let Placement::Remote(home) = placement {
                let mut handshake = RelayHandshake::new(client, connect, &opened.listener.config);
                handshake.waited = waited();
                let was_late = handshake.waited.is_some_and(|it| it.late.is_some());
                let handshake = handshake.encode().ok_or(ReasonCode::PACKET_TOO_LARGE)?;
                // Stop waiting for the wire if the home's only copy turns out to be unreachable, or
                // if the handshake lacks that the client has left.
                let has_changed = || place() != placement || is_late() != was_late;
                let is_outdated = wait_beside_offer(&shared, opened, client, has_changed);
                tokio::select! {
                    biased;
                    pipe = relay::offer(&shared, home, handshake) => if let Some(pipe) = pipe {
                        return Ok(Found::Remote(pipe));
                    },
                    () = is_outdated => {}
                }
            } else if placement == Placement::Refuse {
                return Err(unavailable());
            }
            await_change(&shared.home_waits, &mut poller, placement).await;
            placement = place();
            if let Some(home) = local(placement) {
                return Ok(Found::Local(home));
            }
        }
    };
    let found = tokio::select! {
        biased;
        () = abandoned(&opened.io) => None,
        found = timeout(FAILOVER_TIMEOUT, Box::pin(waiting)) => found.ok(),
    };
    let found = found.ok_or_else(unavailable)?;
    poller.into_iter().for_each(Poller::wake_all);
    found
}

/// Returns once the terms of a relay's offer have changed. Notes it if the offer stays unanswered for long.
async fn wait_beside_offer(
    shared: &Shared,
    opened: &Opened,
    client: &Client,
    has_changed: impl Fn() -> bool,
) {
    let regions = shared.ports.link_out.regions();
    let stamp = regions.selects(&client.client_id).then(|| regions.next_stamp());
    let offered = Instant::now();
    loop {
        tokio::time::sleep(RECHECK_PAUSE).await;
        if Instant::now() - offered >= WAIT_MIN {
            opened.timeline.unanswered.get_or_init(|| stamp.unwrap_or_default());
        }
        if has_changed() {
            break;
        }
    }
}

fn unavailable() -> Refusal {
    Refusal::new(ReasonCode::SERVER_UNAVAILABLE, "no reachable node serves the home of its session")
}

/// Waits until it is worth asking again for the home that `placement` names.
async fn await_change(waits: &HomeWaits, poller: &mut Option<Poller>, placement: Placement) {
    let home = match placement {
        Placement::Local(home) | Placement::Remote(home) => Some(home),
        Placement::Wait(home) => home,
        Placement::Refuse => None,
    };
    poller.take_if(|it| it.home != home).into_iter().for_each(Poller::wake_all);
    if poller.is_none() {
        *poller = waits.wait(home).await;
    }
    if poller.is_some() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
