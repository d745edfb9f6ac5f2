//! Ends this node's outdated copies of sessions that another node has taken over. Delete this
//! module if `handover` is ever removed.

use std::sync::Arc;

use spanmq_state::Command;
use spanmq_state::command::{Holder, SessionCommand};

use super::DirectoryFollower;
use crate::sessions::handover::late::LATE_RETRY;
use crate::sessions::handover::requests::{others, send_late};
use crate::sessions::wills;

impl DirectoryFollower {
    /// Cleans up a session that another node took over while this node was down: sends the messages
    /// still queued here to the new owner, then removes the local session.
    pub(crate) fn drain(&self, client_id: Arc<str>, orphan: Holder) {
        let follower = self.clone();
        self.spawn(async move {
            while !follower.drained(&client_id, orphan).await {
                tokio::time::sleep(LATE_RETRY).await;
            }
        });
    }

    async fn drained(&self, client_id: &Arc<str>, orphan: Holder) -> bool {
        let owner = {
            let state = self.raft.state();
            let session = state.sessions().get(client_id);
            session.filter(|session| session.orphans.contains(&orphan)).map(|session| session.owner)
        };
        let Some(owner) = owner else { return true };
        if owner.node == self.home {
            // The session is back on this node with its old messages, so only record that nothing
            // is left to forward.
            return self.nothing_owed(client_id, orphan).await;
        }
        // First close the session's old connection, if it is still open.
        let end = self.broker.claimed_elsewhere(client_id.clone(), owner.epoch);
        wills::end_former(&self.raft, self.home, &self.broker, client_id, orphan, end).await;
        // Expect more messages for the session from every peer, because any of them may still have
        // some in its spool for this node.
        let pending_sources = others(&self.raft);
        let (name, epoch) = (client_id.clone(), owner.epoch);
        for batch in self.broker.late_batches(name, epoch, pending_sources).await {
            if !send_late(&self.raft, &self.broker, owner.node, batch).await {
                return false;
            }
        }
        self.broker.forget_session(client_id.clone(), owner.epoch, true).await;
        self.nothing_owed(client_id, orphan).await
    }

    async fn nothing_owed(&self, client_id: &Arc<str>, orphan: Holder) -> bool {
        #[cfg(feature = "testing")]
        fail::fail_point!("sessions::drained", |_| false);
        let (client_id, epoch) = (client_id.clone(), orphan.epoch);
        let command = SessionCommand::OrphanDrained { client_id, epoch };
        self.raft.propose(vec![Command::Session(command)]).await.is_ok()
    }
}
