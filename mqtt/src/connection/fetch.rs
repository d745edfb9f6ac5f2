//! Fetches the session that a CONNECT resumes, from this worker or another.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::MessageId;
use spanmq_state::Epoch;

use crate::ports::Client;
use crate::worker::barrier::Barrier;
use crate::worker::clients::Claim;
use crate::worker::directory::Claimed;
use crate::worker::mail::SlotKey;
use crate::worker::shared::Shared;
use crate::worker::slot::Detached;
use crate::worker::{Worker, WorkerCell, ask};

/// Where the session for a CONNECT was found.
pub(crate) enum Fetched {
    /// There is no existing session, or it is discarded.
    Nothing,
    /// The session is on this worker, and is taken over only when the connection is attached.
    Here,
    /// The session was moved here from another worker of this node.
    Moved(Arrival),
}

/// A session moved from another worker, and the slot that buffers its messages during the move. If
/// the connection ends before it is attached, both stay on this worker as an offline session.
pub(crate) struct Arrival {
    worker: WorkerCell,
    client: Arc<Client>,
    epoch: Epoch,
    buffer: Option<SlotKey>,
    pub(crate) export: Option<Box<Detached>>,
    seen: HashSet<MessageId>,
}

impl Arrival {
    /// Takes the key of the slot that buffered the session's messages during the move between
    /// workers. The caller must then drain that slot.
    pub(crate) fn take(&mut self) -> Option<SlotKey> {
        self.buffer.take()
    }

    /// Takes the IDs of the messages that the session received on its old worker during the move.
    pub(crate) fn take_seen(&mut self) -> HashSet<MessageId> {
        std::mem::take(&mut self.seen)
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        if let Some(key) = self.buffer.take() {
            let (client, export) = (self.client.clone(), self.export.take());
            let seen = self.take_seen();
            let (kept, shared) = {
                let mut worker = self.worker.borrow_mut();
                let kept = worker.keep_arrived(key, client, self.epoch, export, seen);
                (kept, worker.shared.clone())
            };
            if let Some(key) = kept {
                Barrier::settle(&self.worker, &shared, key);
            }
        }
    }
}

/// Whether no earlier session exists for this client ID, so there is nothing to fetch or discard.
fn is_new(shared: &Shared, client_id: &str, claimed: &Claimed) -> bool {
    !claimed.session_present && shared.clients.place(client_id).is_none()
}

/// Fetches the session from another worker. A session on this worker stays in place until
/// the new connection is attached.
async fn fetch(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    client: &Arc<Client>,
    claimed: &Claimed,
) -> Fetched {
    let (client_id, keep) = (&client.client_id, claimed.session_present);
    let Some(place) = shared.clients.place(client_id) else { return Fetched::Nothing };
    let here = worker.borrow().id;
    if place.worker == here {
        return Fetched::Here;
    }
    if keep {
        let arrival = move_here(worker, shared, client, claimed.epoch, place.worker).await;
        return arrival.map_or(Fetched::Nothing, Fetched::Moved);
    }
    let client_id = client_id.clone();
    let end = move |worker: &mut Worker| {
        worker.give_up(&client_id, false);
        // Remove the session's routes now, so that what the client publishes on its new connection
        // is not routed to that worker.
        worker.send_routes();
    };
    ask(&shared.workers[usize::from(place.worker)], end).await;
    Fetched::Nothing
}

/// Moves a session from another worker of this node; the steps are those of `worker::takeover`.
async fn move_here(
    worker: &WorkerCell,
    shared: &Shared,
    client: &Arc<Client>,
    epoch: Epoch,
    old: u16,
) -> Option<Arrival> {
    let mailbox = &shared.workers[usize::from(old)];
    let client_id = client.client_id.clone();
    let subscriptions = ask(mailbox, move |worker| worker.freeze(&client_id)).await.flatten()?;
    // Wait until this worker has handled its pending mail. Otherwise a message that the session
    // already got on its old worker could also be buffered here, and be delivered twice.
    let here = worker.borrow().id;
    Barrier::raise(&shared.workers, here).await.ok()?;
    let buffer = worker.borrow_mut().expect_session(client, subscriptions);
    // Add this worker's new routes to the node's view. Do not wait for the cluster, because the
    // routes of the node as a whole stay the same.
    worker.borrow_mut().send_routes();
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
    Barrier::raise(&shared.workers, old).await.ok()?;
    let client_id = client.client_id.clone();
    let left = ask(mailbox, move |worker| worker.leave(&client_id)).await.flatten()?;
    worker.borrow_mut().inherit_qos2(&client.client_id, left.qos2);
    arrival.export = Some(left.export);
    arrival.seen = left.seen;
    Some(arrival)
}

/// Runs [`fetch`] if an earlier session exists, and holds `claim` until it has finished.
pub(crate) async fn obtain(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    client: &Arc<Client>,
    claimed: Claimed,
    claim: Claim,
) -> Result<(Fetched, Claimed, Claim), ReasonCode> {
    Ok(if is_new(shared, &client.client_id, &claimed) {
        (Fetched::Nothing, claimed, claim)
    } else {
        // Use a separate task, so that a move completes even if this connection is closed.
        let fetching = tokio::task::spawn_local({
            let (worker, shared) = (worker.clone(), shared.clone());
            let client = client.clone();
            async move {
                let fetched = fetch(&worker, &shared, &client, &claimed).await;
                (fetched, claimed, claim)
            }
        });
        fetching.await.map_err(|_| ReasonCode::SERVER_UNAVAILABLE)?
    })
}
