//! Dates the wills of connections whose end the directory has missed (decision 48).

use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::{HomeHandle, expiry_clock_ms};
use spanmq_raft::RaftNode;
use spanmq_session::codec::decode_message;
use spanmq_state::command::{SessionCommand, Will};
use spanmq_state::{Command, Epoch, Millis, NodeId, portions};

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The date of a will whose node had its last lease at `last_lease_ms`. If even that is unknown, all
/// that is certain is that the connection lasted until it began.
pub(crate) fn end_of(will: &Will, last_lease_ms: Option<Millis>) -> Option<Millis> {
    will.ended_ms.or(last_lease_ms).or_else(|| connected_ms(will))
}

/// When the will was set, by the expiry clock of its node.
fn connected_ms(will: &Will) -> Option<Millis> {
    let message = decode_message(&will.message.0, spanmq_clock::Instant::now(), Duration::ZERO);
    Some(message.ok()?.timestamp_ms)
}

/// When the will was set, by the cluster clock, which shows `now_ms`.
pub(crate) fn set_at(will: &Will, now_ms: Millis) -> Option<Millis> {
    Some(now_ms.saturating_sub(expiry_clock_ms().saturating_sub(connected_ms(will)?)))
}

/// The command that dates the will of a connection that the directory lists for this node, although
/// it is not open. Its CONNECT may never have been answered, so the will gets that date. It still
/// follows the connection's own writes.
pub(crate) fn of_stale(raft: &RaftNode, client_id: &Arc<str>, epoch: Epoch) -> Option<Command> {
    let will = raft.state().sessions().get(client_id)?.will.clone()?;
    command((client_id, epoch, &will), Some(set_at(&will, raft.date_ms())?))
}

/// The command that dates a will at `last_lease_ms`, unless it has a date.
pub(crate) fn command(
    (client_id, epoch, will): (&Arc<str>, Epoch, &Will),
    last_lease_ms: Option<Millis>,
) -> Option<Command> {
    let ended_ms = end_of(will, last_lease_ms).filter(|_| will.ended_ms.is_none())?;
    let client_id = client_id.clone();
    Some(Command::Session(SessionCommand::DateWill { client_id, epoch, ended_ms }))
}

/// Dates the wills of the connections that the earlier primaries of `home` have left. `former` is the
/// last of them. Returns the oldest date, if there are any such wills.
pub(crate) async fn date_left_behind(
    raft: &RaftNode,
    (home, handle): (NodeId, &HomeHandle),
    former: NodeId,
) -> Option<Millis> {
    // The leader reports the last leases with each renewal.
    while !raft.lease_held() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    let (last_lease_ms, state) = (raft.last_lease_ms(former), raft.clone());
    let wills = spanmq_host::spawn_blocking(move || state.scan_sessions(|it| it.wills_in(home)));
    let (mut commands, mut oldest_ms) = (Vec::new(), None);
    for (client_id, epoch, will) in wills.await.ok()? {
        if !handle.is_connected(&client_id, epoch).await {
            commands.extend(command((&client_id, epoch, &will), last_lease_ms));
            oldest_ms = oldest_ms.into_iter().chain(end_of(&will, last_lease_ms)).min();
        }
    }
    for commands in portions(commands) {
        while raft.propose(commands.clone()).await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    oldest_ms
}
