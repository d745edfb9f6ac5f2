//! Registers a recovered session whose claim the directory has lost, as after a repair of the Raft
//! log. Otherwise the session would count as ended, and its queue would be dropped.

use std::sync::Arc;

use spanmq_session::SessionMeta;
use spanmq_state::command::{SessionCommand, WillAction};

use super::directory::{claimed, propose_one};
use super::home::Home;
use super::{Worker, ask};
use crate::clock::expiry_clock_ms;

/// Claims the session of a client that is offline. The caller must hold the lock on the client ID.
pub(crate) async fn register_recovered(home: &Home, client_id: Arc<str>) -> Option<()> {
    let place = home.clients.place(&client_id)?;
    let mailbox = &home.shared.workers[usize::from(place.worker)];
    let meta = move |worker: &mut Worker| {
        let slot = worker.homes.slot(place.key).filter(|slot| slot.conn.is_none())?;
        Some(slot.session.meta().clone())
    };
    let SessionMeta { owner, expiry, offline_since_ms, .. } = ask(mailbox, meta).await??;
    let (at_ms, expiry_s) = (offline_since_ms.unwrap_or_else(expiry_clock_ms), expiry.interval());
    let claim = SessionCommand::Claim {
        client_id: client_id.clone(),
        node: home.ports.id,
        clean_start: false,
        principal: owner.unwrap_or_default(),
        expiry_s,
        persistent: true,
        will: None,
        at_ms,
    };
    let claimed = claimed(propose_one(home, claim).await).ok()?;
    let (epoch, stored) = (claimed.epoch, claimed.subscriptions);
    let renew = move |worker: &mut Worker| {
        worker.handle(place.key, |cx| super::handlers::directory::renew(cx, epoch, &stored))
    };
    ask(mailbox, renew).await?;
    let will = WillAction::Discard;
    let detached = SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will };
    propose_one(home, detached).await.ok().map(drop)
}
