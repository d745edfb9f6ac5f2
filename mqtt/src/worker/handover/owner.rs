//! The former owner's side: what the claimant asks of it, and what follows the session later.

use std::sync::Arc;

use spanmq_session::SessionExport;
use spanmq_state::{Epoch, NodeId};
use tokio::sync::oneshot;

use super::steps::{Parting, keep_for, queued, subscriptions_of};
use crate::session_store::{LATE_MESSAGES_MARK, Update, Updates, is_late_messages_id};
use crate::worker::ask;
use crate::worker::barrier::Barrier;
use crate::worker::late_messages::{is_acknowledged, sources_of};
use crate::worker::shared::Shared;
use crate::worker::takeover::Transfer;

/// Ends what this node has of a session, if it is older than `epoch`. `goes_on`: another node has it,
/// and what only this one has follows it; all of it if `whole`. For whoever holds the claim of the
/// client id.
pub(crate) async fn forget(
    shared: &Shared,
    client_id: &Arc<str>,
    epoch: Epoch,
    goes_on: bool,
    whole: bool,
) {
    let Some(place) = shared.clients.place(client_id) else { return };
    let (mailbox, name) = (&shared.workers[usize::from(place.worker)], client_id.clone());
    let parting = ask(mailbox, move |worker| worker.parting(&name, epoch)).await.flatten();
    let Some(Parting { subscriptions, mut pending_sources, whole: unsure }) = parting else {
        return;
    };
    let mut waits = Vec::new();
    if goes_on && (whole || unsure) {
        pending_sources = shared.ports.handover.others();
        let Some(transfer) = copy(shared, client_id, epoch, pending_sources.clone()).await else {
            return;
        };
        waits = queued(&transfer.export, 0);
        waits.retain(|(message, options)| is_acknowledged(message, options));
    }
    if goes_on && !(pending_sources.is_empty() && waits.is_empty()) {
        keep_for(shared, client_id, subscriptions, pending_sources, waits);
        // What another worker sends to the session's from now on may find it gone: it follows, too.
        shared.late_messages.leaving(client_id, true);
        let _ = Barrier::raise(&shared.workers, place.worker).await;
    }
    let name = client_id.clone();
    let forgotten = ask(mailbox, move |worker| worker.forget_copy(&name, epoch, goes_on)).await;
    if let Some(mut unread) = forgotten.flatten() {
        complete(shared, &mut unread.export).await;
        unread.keep(shared, queued(&unread.export, 0));
        let name = client_id.clone();
        // Ends only with the worker.
        let _ = ask(mailbox, move |worker| worker.forget_in_store(&name)).await;
    }
    shared.late_messages.leaving(client_id, false);
}

/// A copy of a session that is here and older than `epoch`, with the messages that only the store
/// has. For whoever holds the claim of the client id.
pub(crate) async fn copy(
    shared: &Shared,
    client_id: &Arc<str>,
    epoch: Epoch,
    pending_sources: Vec<NodeId>,
) -> Option<Transfer> {
    let place = shared.clients.place(client_id)?;
    // What has come to this node is with the session's worker after this.
    Barrier::raise(&shared.workers, place.worker).await.ok()?;
    let mailbox = &shared.workers[usize::from(place.worker)];
    let name = client_id.clone();
    let copied = ask(mailbox, move |worker| worker.copy_for(&name, epoch, pending_sources)).await;
    let mut transfer = copied.flatten()?;
    complete(shared, &mut transfer.export).await.then_some(transfer)
}

/// Adds the messages that only the store has. False: the store has ended.
pub(crate) async fn complete(shared: &Shared, export: &mut SessionExport) -> bool {
    let missing = export.missing();
    if let Some(store) = shared.store.as_ref().filter(|_| !missing.is_empty()) {
        let (tell, loaded) = oneshot::channel();
        // Nobody waits any more: the asking node has gone.
        store.load(missing, move |messages| drop(tell.send(messages)));
        let Ok(loaded) = loaded.await else { return false };
        export.messages.extend(loaded.into_iter().filter_map(|(_, message)| message));
    }
    true
}

/// Takes up what an earlier run had kept, before anything comes from other nodes.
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
        let (subscriptions, waits) = (subscriptions_of(&export), queued(&export, 0));
        tracing::info!(%client_id, ?pending_sources, waiting = waits.len(), "a session had left; messages may follow it");
        // Nobody waits for an answer yet.
        let _ = shared.late_messages.keep(&client_id, subscriptions, pending_sources, waits);
    }
}
