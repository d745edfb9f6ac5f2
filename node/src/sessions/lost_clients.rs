//! Publishes `disconnected` events for connections that ended because their node died.

use spanmq_mqtt::LostClient;
use spanmq_raft::RaftNode;
use spanmq_state::command::{SessionCommand, SessionReply};
use spanmq_state::{Command, NodeId, Reply};

/// Proposes `Detached` commands, which mark sessions as disconnected in the directory, and
/// has `announce` publish a `disconnected` event for each that took effect.
/// Returns false without a quorum.
/// `former` is the node that served the connections, if their home has a new primary.
pub(crate) async fn detach(
    raft: &RaftNode,
    announce: impl FnOnce(&[LostClient]),
    commands: Vec<Command>,
    former: Option<NodeId>,
) -> bool {
    let clients: Vec<_> = commands.iter().map(|command| client_of(raft, command, former)).collect();
    let Ok(replies) = raft.propose(commands).await else { return false };
    let is_done = |reply| matches!(reply, Reply::Session(SessionReply::Done));
    let lost = clients
        .into_iter()
        .zip(replies)
        .filter_map(|(client, reply)| client.filter(|_| is_done(reply)));
    announce(&lost.collect::<Vec<_>>());
    true
}

fn client_of(raft: &RaftNode, command: &Command, former: Option<NodeId>) -> Option<LostClient> {
    let Command::Session(SessionCommand::Detached { client_id, .. }) = command else { return None };
    let state = raft.state();
    let session =
        state.sessions().get(client_id).filter(|session| session.detached_at_ms.is_none())?;
    // A removed member's name is unknown, so fall back to this node's name.
    let (cluster, home) = (state.cluster(), session.owner.node);
    let node = former
        .into_iter()
        .chain([home, cluster.primary_of(home), raft.id()])
        .find_map(|it| cluster.member(it))?;
    Some(LostClient {
        node: node.name.clone(),
        client_id: client_id.clone(),
        principal: session.principal.clone(),
    })
}
