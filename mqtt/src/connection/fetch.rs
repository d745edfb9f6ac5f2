//! Fetches the session that a CONNECT resumes, from this worker or another.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_reason_code::ReasonCode;
use spanmq_session::MessageId;
use spanmq_state::Epoch;

use crate::ports::Client;
use crate::worker::barrier::Barrier;
use crate::worker::clients::Claim;
use crate::worker::context::HomeCx;
use crate::worker::directory::Claimed;
use crate::worker::home::Home;
use crate::worker::mail::SlotKey;
use crate::worker::partition::Moved;
use crate::worker::slot::Detached;
use crate::worker::{Worker, WorkerCell};

/// How long a CONNECT waits for the redeliveries of its session, and how often it checks.
const REDELIVERY_WAIT_MAX: Duration = Duration::from_secs(1);
const REDELIVERY_POLL: Duration = Duration::from_millis(5);

/// Where the session for a CONNECT was found.
pub(crate) enum Fetched {
    /// There is no existing session, or it is discarded.
    Nothing,
    /// The session is on this worker, and is taken over only when the connection is attached.
    Here,
    /// The session was moved here from another worker of this node.
    Moved(Arrival),
}

impl Fetched {
    /// Takes the session for its new connection. `former` is its slot on this worker, if it has one.
    pub(super) fn take(
        self,
        worker: &mut Worker,
        former: Option<SlotKey>,
        keep: bool,
    ) -> (Option<Box<Detached>>, Option<Moved>) {
        match self {
            Self::Nothing => (None, None),
            Self::Here => (former.and_then(|key| worker.give_up(key, keep)), None),
            Self::Moved(mut arrival) => (
                arrival.export.take(),
                arrival.buffer.take().map(|key| (key, std::mem::take(&mut arrival.seen))),
            ),
        }
    }
}

/// A session moved from another worker, and the slot that buffers its messages during the move. If
/// the connection ends before it is attached, both stay on this worker as an offline session.
pub(crate) struct Arrival {
    worker: WorkerCell,
    client: Arc<Client>,
    epoch: Epoch,
    buffer: Option<SlotKey>,
    export: Option<Box<Detached>>,
    seen: HashSet<MessageId>,
}

impl Drop for Arrival {
    fn drop(&mut self) {
        if let Some(key) = self.buffer.take() {
            let (client, export) = (self.client.clone(), self.export.take());
            let seen = std::mem::take(&mut self.seen);
            let kept = self.worker.borrow_mut().keep_arrived(key, client, self.epoch, export, seen);
            if let Some(key) = kept {
                Barrier::settle(&self.worker, key);
            }
        }
    }
}

/// Whether no earlier session exists for this client ID, so there is nothing to fetch or discard.
fn is_new(home: &Home, client_id: &str, claimed: &Claimed) -> bool {
    !claimed.session_present && home.clients.place(client_id).is_none()
}

/// Fetches the session from another worker. A session on this worker stays in place until
/// the new connection is attached.
async fn fetch(
    worker: &WorkerCell,
    home: &Arc<Home>,
    client: &Arc<Client>,
    claimed: &Claimed,
) -> Fetched {
    let (client_id, keep) = (&client.client_id, claimed.session_present);
    let Some(place) = home.clients.place(client_id) else { return Fetched::Nothing };
    let here = worker.borrow().cx.id;
    if place.worker == here {
        return Fetched::Here;
    }
    if keep {
        let arrival = move_here(worker, home, client, claimed.epoch, place.worker).await;
        return arrival.map_or(Fetched::Nothing, Fetched::Moved);
    }
    let end = |worker: &mut Worker, key: SlotKey| {
        worker.give_up(key, false);
        // Remove the session's routes now, so that what the client publishes on its new connection
        // is not routed to that worker.
        worker.homes.cx(key.home).map(HomeCx::send_routes)
    };
    home.ask_session(client_id, end).await;
    Fetched::Nothing
}

/// Moves a session from another worker of this node; the steps are those of `partition::takeover`.
async fn move_here(
    worker: &WorkerCell,
    home: &Home,
    client: &Arc<Client>,
    epoch: Epoch,
    old: u16,
) -> Option<Arrival> {
    let subscriptions = home.ask_session(&client.client_id, Worker::freeze).await??;
    await_redeliveries(worker, home, &client.client_id).await;
    // Wait until this worker has handled its pending mail. Otherwise a message that the session
    // already got on its old worker could also be buffered here, and be delivered twice.
    let here = worker.borrow().cx.id;
    Barrier::raise(&home.shared.workers, here).await.ok()?;
    let buffer = {
        let mut worker = worker.borrow_mut();
        worker.cx.begin();
        let partition = worker.homes.get_mut(home.key)?;
        let buffer = partition.expect_session(client, subscriptions);
        // Add this worker's new routes to the home's view. Do not wait for the cluster, because the
        // routes of the home as a whole stay the same.
        partition.cx.send_routes();
        buffer
    };
    let mut arrival = Arrival {
        worker: worker.clone(),
        client: client.clone(),
        epoch,
        buffer: Some(buffer),
        export: None,
        seen: HashSet::new(),
    };
    // Wait until the old worker has handled its pending mail. This fails only if a worker has
    // stopped.
    Barrier::raise(&home.shared.workers, old).await.ok()?;
    let left = home.ask_session(&client.client_id, Worker::leave).await??;
    worker.borrow_mut().homes.get_mut(home.key)?.inherit_qos2(&client.client_id, left.qos2);
    arrival.export = Some(left.export);
    arrival.seen = left.seen;
    Some(arrival)
}

/// Waits until the shared-group messages that the session is passing to other members have their
/// outcome. Resuming the session takes back the rest, which the group may then get twice.
pub(super) async fn await_redeliveries(worker: &WorkerCell, home: &Home, client_id: &Arc<str>) {
    let has_pending = |worker: &mut Worker, key: SlotKey| {
        worker.homes.get(key.home).is_some_and(|it| it.is_redelivering(key))
    };
    let began = Instant::now();
    loop {
        // Do not yield for a session on this worker, because its connection could close meanwhile.
        let here = worker.borrow().homes.get(home.key).and_then(|it| it.key_of(client_id));
        let is_pending = match here {
            Some(key) => has_pending(&mut worker.borrow_mut(), key),
            None => home.ask_session(client_id, has_pending).await == Some(true),
        };
        if !is_pending || Instant::now() - began >= REDELIVERY_WAIT_MAX {
            return;
        }
        tokio::time::sleep(REDELIVERY_POLL).await;
    }
}

/// Runs [`fetch`] if an earlier session exists, and holds `claim` until it has finished.
pub(crate) async fn obtain(
    worker: &WorkerCell,
    home: &Arc<Home>,
    client: &Arc<Client>,
    claimed: Claimed,
    claim: Claim,
) -> Result<(Fetched, Claimed, Claim), ReasonCode> {
    Ok(if is_new(home, &client.client_id, &claimed) {
        (Fetched::Nothing, claimed, claim)
    } else {
        // Use a separate task, so that a move completes even if this connection is closed.
        let fetching = tokio::task::spawn_local({
            let (worker, home) = (worker.clone(), home.clone());
            let client = client.clone();
            async move {
                let fetched = fetch(&worker, &home, &client, &claimed).await;
                (fetched, claimed, claim)
            }
        });
        fetching.await.map_err(|_| ReasonCode::SERVER_UNAVAILABLE)?
    })
}
