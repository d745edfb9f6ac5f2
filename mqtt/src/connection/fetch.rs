//! Fetching the session that a CONNECT goes on with, from wherever it is.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::reason::SERVER_UNAVAILABLE;
use spanmq_session::{ConnectTerms, MessageId, SessionExport};
use spanmq_state::Epoch;
use tokio::sync::oneshot;

use crate::ports::Client;
use crate::worker::barrier::Barrier;
use crate::worker::clients::Claim;
use crate::worker::directory::Claimed;
use crate::worker::handover::claimant::take_from_node;
use crate::worker::mail::{Mail, SlotKey};
use crate::worker::shared::Shared;
use crate::worker::{WorkerCell, ask};

/// Where the session comes from.
pub(crate) enum Fetched {
    /// Nobody has it, or it is not to go on.
    Nothing,
    /// It is on this worker and is taken at the last moment.
    Here,
    /// From another worker of this node.
    Moved(Arrival),
}

/// A session that has come from another worker, and the place of its buffer. When the connection
/// ends before it is used, both wait here without one.
pub(crate) struct Arrival {
    worker: WorkerCell,
    client: Arc<Client>,
    epoch: Epoch,
    buffer: Option<SlotKey>,
    pub(crate) export: Option<Box<SessionExport>>,
    seen: HashSet<MessageId>,
}

impl Arrival {
    /// The place of the buffer; whoever takes it empties it.
    pub(crate) fn take(&mut self) -> Option<SlotKey> {
        self.buffer.take()
    }

    /// What the session got while it was moving.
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

/// Whether nobody has anything of the session, so that there is nothing to fetch or to end.
fn is_new(shared: &Shared, client_id: &str, claimed: &Claimed) -> bool {
    !claimed.session_present && shared.clients.place(client_id).is_none()
}

/// Fetches the session from wherever it is, but for this worker, which gives it up when the new
/// connection takes its place.
///
/// # Errors
/// The code for CONNACK.
async fn fetch(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    client: &Arc<Client>,
    terms: &ConnectTerms,
    claimed: &Claimed,
) -> Result<Fetched, u8> {
    let (client_id, keep) = (&client.client_id, claimed.session_present);
    let elsewhere = claimed.previous.filter(|of| of.node != shared.ports.identity.node);
    if let Some(previous) = elsewhere.filter(|_| keep) {
        take_from_node(worker, shared, client, terms, claimed, previous).await?;
        return Ok(Fetched::Here);
    }
    let Some(place) = shared.clients.place(client_id) else { return Ok(Fetched::Nothing) };
    let here = worker.borrow().id;
    if place.worker == here {
        return Ok(Fetched::Here);
    }
    if keep {
        let arrival = move_here(worker, shared, client, claimed.epoch, place.worker).await;
        return Ok(arrival.map_or(Fetched::Nothing, Fetched::Moved));
    }
    let (reply, session) = oneshot::channel();
    let mailbox = &shared.workers[usize::from(place.worker)];
    mailbox.send(Mail::GiveUp { client_id: client_id.clone(), keep, reply });
    // Only its end is waited for.
    let _ = session.await;
    Ok(Fetched::Nothing)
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
    // What was sent to both before the old worker began to note has come to this one after this.
    let here = worker.borrow().id;
    Barrier::raise(&shared.workers, here).await.ok()?;
    let (buffer, _) = worker.borrow_mut().expect_session(client, subscriptions);
    // Only the node's own view changes, so the cluster is not waited for.
    worker.borrow_mut().send_routes();
    let mut arrival = Arrival {
        worker: worker.clone(),
        client: client.clone(),
        epoch,
        buffer: Some(buffer),
        export: None,
        seen: HashSet::new(),
    };
    // Ends only with the worker.
    Barrier::raise(&shared.workers, old).await.ok()?;
    let client_id = client.client_id.clone();
    let left = ask(mailbox, move |worker| worker.leave(&client_id)).await.flatten()?;
    arrival.export = Some(left.export);
    arrival.seen = left.seen;
    Some(arrival)
}

/// [`fetch`], if there is anything to fetch; `claim` is held until that has ended.
pub(crate) async fn obtain(
    worker: &WorkerCell,
    shared: &Arc<Shared>,
    client: &Arc<Client>,
    terms: &ConnectTerms,
    claimed: Claimed,
    claim: Claim,
) -> Result<(Fetched, Claimed, Claim), u8> {
    Ok(if is_new(shared, &client.client_id, &claimed) {
        (Fetched::Nothing, claimed, claim)
    } else {
        // A task of its own: a hand-over is never left half done, even if this connection ends.
        let fetching = tokio::task::spawn_local({
            let (worker, shared) = (worker.clone(), shared.clone());
            let (client, terms) = (client.clone(), terms.clone());
            async move {
                let fetched = fetch(&worker, &shared, &client, &terms, &claimed).await;
                (fetched, claimed, claim)
            }
        });
        let (fetched, claimed, claim) = fetching.await.map_err(|_| SERVER_UNAVAILABLE)?;
        (fetched?, claimed, claim)
    })
}
