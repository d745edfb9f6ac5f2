//! Decides which clients a node admits above its memory's high-water mark (L10): those whose
//! sessions have messages waiting, because delivering or discarding these frees memory.

use spanmq_reason_code::ReasonCode;

use super::refusal::Refusal;
use crate::ports::{Client, Placement};
use crate::worker::home::Home;
use crate::worker::shared::Shared;
use crate::worker::slot::Slot;

/// The check of the node that the client connects to, which cannot see the queue of a session on
/// another node. Close to its limit it relays nobody, as the session's own node still admits them.
pub(super) fn check_at_node(shared: &Shared, client: &Client) -> Result<(), Refusal> {
    let memory = &shared.config.connections.memory_is_high;
    let is_relayed =
        || matches!(shared.ports.peers.place(&client.client_id, true, true), Placement::Remote(_));
    let is_refused = memory.is_high()
        && (!shared.ports.propose.has_session(&client.client_id)
            || memory.is_critical() && is_relayed());
    if is_refused { Err(refuse(shared)) } else { Ok(()) }
}

/// The check of the session's home. The caller must hold the lock on the client ID.
pub(super) async fn check_at_home(home: &Home, client: &Client) -> Result<(), Refusal> {
    if !home.shared.config.connections.memory_is_high.is_high() {
        return Ok(());
    }
    let has_queue = home.ask_session(&client.client_id, |worker, key| {
        worker.homes.slot(key).is_some_and(Slot::has_queue)
    });
    if has_queue.await == Some(true) { Ok(()) } else { Err(refuse(&home.shared)) }
}

fn refuse(shared: &Shared) -> Refusal {
    shared.metrics.refused_memory.inc();
    let why = "memory is above limits.memory_high_percent: only clients with queued messages are \
               admitted";
    Refusal::new(ReasonCode::SERVER_BUSY, why)
}
