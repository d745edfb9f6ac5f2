//! Delivers the queues in a journal to sessions that have continued without it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use spanmq_mqtt::{BrokerHandle, OldQueues};
use spanmq_queue::HolderKind;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_raft::RaftNode;
use spanmq_state::command::SessionCommand;
use spanmq_state::{Command, Epoch, portions};
use spanmq_transport::BrokerSlot;

use crate::query_kind::QueryKind;

/// Timeout for storing one batch, excluding the time to send it.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// Delay before a failed delivery is tried again.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

/// Registers the handler for the batches that other nodes send.
pub(crate) fn serve(raft: &RaftNode, broker: &BrokerSlot) {
    let slot = broker.clone();
    raft.peers().on_query(QueryKind::OldQueue, move |_, batch| {
        let broker = slot.get().cloned();
        async move {
            let is_taken = match broker {
                Some(broker) => broker.take_old_queue(&batch).await,
                None => false,
            };
            Ok(Bytes::copy_from_slice(&[u8::from(is_taken)]))
        }
    });
}

/// Sends the queue that is stored under `name` to the session of `client_id`. Each batch is repeated
/// until the session's home has stored it, the session has ended, or another login has the client ID.
///
/// # Errors
/// The journal cannot be read.
pub(crate) async fn deliver(
    (raft, broker): (&RaftNode, &BrokerHandle),
    queues: &Arc<OldQueues>,
    name: &str,
    client_id: &Arc<str>,
) -> anyhow::Result<()> {
    let owner = raft.state().sessions().get(client_id).map(|it| it.principal.clone());
    let mut entries = queues.entries(name);
    while !entries.is_empty() {
        let (queues, id) = (queues.clone(), client_id.clone());
        let read = spanmq_host::spawn_blocking(move || (queues.batch(&id, &entries), entries));
        let (batch, left) = read.await?;
        let (count, batch) = batch.context("a queued message cannot be read")?;
        let batch = Bytes::from(batch);
        let is_delivered = loop {
            match send(raft, broker, (client_id, owner.as_deref()), batch.clone()).await {
                Ok(is_delivered) => break is_delivered,
                Err(error) => {
                    tracing::debug!(%client_id, "an old queue waits for its session: {error:#}");
                }
            }
            tokio::time::sleep(RETRY).await;
        };
        if !is_delivered {
            report_loss(broker, client_id, LossReason::SessionEnded, left.len());
            break;
        }
        broker.metrics().messages_followed.add(count as u64);
        entries = left;
        entries.drain(..count);
    }
    Ok(())
}

/// Reports an old queue whose session no longer exists.
pub(crate) fn report_loss(
    broker: &BrokerHandle,
    client_id: &Arc<str>,
    reason: LossReason,
    messages: usize,
) {
    let holder = HolderKind::Session.named(client_id.clone());
    broker.report_loss(holder, &LossCounts::of(reason, messages as u64));
}

/// Returns false if the session has ended.
async fn send(
    raft: &RaftNode,
    broker: &BrokerHandle,
    (client_id, owner): (&str, Option<&str>),
    batch: Bytes,
) -> anyhow::Result<bool> {
    let primary = {
        let state = raft.state();
        let session = state.sessions().get(client_id);
        let session = session.filter(|it| it.persistent && Some(&*it.principal) == owner);
        session.map(|it| state.cluster().primary_of(it.owner.node))
    };
    let is_taken = match primary {
        None => return Ok(false),
        Some(node) if node == raft.id() => broker.take_old_queue(&batch).await,
        Some(node) => {
            *raft.peers().transfer(node, QueryKind::OldQueue, batch, ANSWER_LIMIT).await? == [1]
        }
    };
    ensure!(is_taken, "its home did not store the messages");
    Ok(true)
}

/// Records in the directory that these queues were delivered, so that they are not delivered again.
///
/// # Errors
/// The cluster has no quorum.
pub(crate) async fn record(raft: &RaftNode, delivered: &[(Arc<str>, Epoch)]) -> anyhow::Result<()> {
    #[cfg(feature = "testing")]
    fail::fail_point!("sessions::drained", |_| anyhow::bail!("a fail point is on"));
    let drained =
        |(client_id, epoch)| Command::Session(SessionCommand::OrphanDrained { client_id, epoch });
    for commands in portions(delivered.iter().cloned().map(drained).collect()) {
        raft.propose(commands).await?;
    }
    Ok(())
}
