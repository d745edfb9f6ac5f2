//! The former owner's side of a hand-over: serves the claiming node's requests, and keeps the
//! messages that still arrive here for the moved session, to forward them to its new node.

use std::sync::Arc;

use spanmq_session::SessionExport;
use spanmq_state::{Epoch, NodeId};
use tokio::sync::oneshot;

use super::steps::{ForwardingState, keep_for, queued, subscriptions_of};
use crate::session_store::{LATE_MESSAGES_MARK, Update, Updates, is_late_messages_id};
use crate::worker::ask;
use crate::worker::barrier::Barrier;
use crate::worker::late_messages::{is_acknowledged, sources_of};
use crate::worker::shared::Shared;
use crate::worker::takeover::Transfer;

/// Removes the local copy of a session if it is older than `epoch`. If `has_moved` is true, another
/// node has the session, and the messages that only this node has are forwarded to it. If `whole`
/// is also true, all queued QoS 1/2 messages are forwarded. The caller must hold the lock on the
/// client ID.
pub(crate) async fn forget(
    shared: &Shared,
    client_id: &Arc<str>,
    epoch: Epoch,
    has_moved: bool,
    whole: bool,
) {
    let Some(place) = shared.clients.place(client_id) else { return };
    let (mailbox, name) = (&shared.workers[usize::from(place.worker)], client_id.clone());
    let forwarding_state =
        ask(mailbox, move |worker| worker.forwarding_state(&name, epoch)).await.flatten();
    let Some(ForwardingState { subscriptions, mut pending_sources, whole: needs_all }) =
        forwarding_state
    else {
        return;
    };
    let mut backlog = Vec::new();
    if has_moved && (whole || needs_all) {
        pending_sources = shared.ports.handover.others();
        let Some(transfer) = copy(shared, client_id, epoch, pending_sources.clone()).await else {
            return;
        };
        backlog = queued(&transfer.export, 0);
        backlog.retain(|(message, options)| is_acknowledged(message, options));
    }
    if has_moved && !(pending_sources.is_empty() && backlog.is_empty()) {
        keep_for(shared, client_id, subscriptions, pending_sources, backlog);
        // Also forward deliveries from other workers that arrive after the session is removed.
        shared.late_messages.leaving(client_id, true);
        let _ = Barrier::raise(&shared.workers, place.worker).await;
    }
    let name = client_id.clone();
    let forgotten = ask(mailbox, move |worker| worker.forget_copy(&name, epoch, has_moved)).await;
    if let Some(mut unread) = forgotten.flatten() {
        complete(shared, &mut unread.export).await;
        unread.keep(shared, queued(&unread.export, 0));
        let name = client_id.clone();
        // Ignore the result: the request fails only if the worker has stopped.
        let _ = ask(mailbox, move |worker| worker.store.forget_now(&name)).await;
    }
    shared.late_messages.leaving(client_id, false);
}

/// Copies a local session that is older than `epoch`, including messages spilled to the store. The
/// caller must hold the lock on the client ID.
pub(crate) async fn copy(
    shared: &Shared,
    client_id: &Arc<str>,
    epoch: Epoch,
    pending_sources: Vec<NodeId>,
) -> Option<Transfer> {
    let place = shared.clients.place(client_id)?;
    // After this barrier, all messages received by this node have reached the session's worker.
    Barrier::raise(&shared.workers, place.worker).await.ok()?;
    let mailbox = &shared.workers[usize::from(place.worker)];
    let name = client_id.clone();
    let copied = ask(mailbox, move |worker| worker.copy_for(&name, epoch, pending_sources)).await;
    let mut transfer = copied.flatten()?;
    complete(shared, &mut transfer.export).await.then_some(transfer)
}

/// Completes `export` with the session's messages that are only in the on-disk store. Returns false
/// if the store has stopped.
pub(crate) async fn complete(shared: &Shared, export: &mut SessionExport) -> bool {
    let missing = export.missing();
    if let Some(store) = shared.store.as_ref().filter(|_| !missing.is_empty()) {
        let (tell, loaded) = oneshot::channel();
        // Ignore a failure of `tell.send`: it only means that the requester no longer waits.
        store.load(missing, move |messages| drop(tell.send(messages)));
        let Ok(loaded) = loaded.await else { return false };
        export.messages.extend(loaded.into_iter().filter_map(|(_, message)| message));
    }
    true
}

/// Restores the messages that an earlier run had journaled for forwarding to sessions that moved to
/// another node. Must run before peers deliver messages.
pub(crate) async fn recover(shared: &Shared, found: &mut Updates) {
    let kept: Updates =
        found.extract_if(.., |(client_id, _)| is_late_messages_id(client_id)).collect();
    for (_, update) in kept {
        let Update::Whole(recovered) = update else { continue };
        let mut session = recovered.session;
        let Some(client_id) =
            session.client_id().strip_prefix(LATE_MESSAGES_MARK).map(Arc::<str>::from)
        else {
            continue;
        };
        let pending_sources = sources_of(session.meta());
        let mut export = session.export();
        complete(shared, &mut export).await;
        let (subscriptions, backlog) = (subscriptions_of(&export), queued(&export, 0));
        tracing::info!(%client_id, ?pending_sources, waiting = backlog.len(), "resuming the forwarding of late messages to a moved session");
        // Ignore the returned list of senders to answer: at startup none is waiting, so it is
        // empty.
        let _ = shared.late_messages.keep(&client_id, subscriptions, pending_sources, backlog);
    }
}
