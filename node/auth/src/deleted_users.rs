//! Frees the client ID of a deleted user's offline session for a new login (A6).
//! `spanmq_state::deleted_users` decides, except about the users in this node's files.

use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::ports::{Authenticated, BoxFuture};
use spanmq_raft::RaftNode;
use spanmq_session::codec::decode_message;
use spanmq_state::command::SessionCommand;
use spanmq_state::deleted_users::{abandoned_session, built_in_user, note_namesakes};
use spanmq_state::markers::forget_oldest;
use spanmq_state::{Command, Epoch, PendingWill, State, portions};

use super::access::{Access, AccessPort};

/// Interval between two cleanups of the markers. It is longer than a CONNECT may take.
const CLEANUP_PERIOD: Duration = Duration::from_secs(30);

impl AccessPort {
    /// Awaits a login. If it succeeds, ends the session that a deleted user has left under
    /// `client_id`, so that the claim which follows starts a new one.
    pub(crate) fn freeing_client_id(
        &self,
        client_id: Arc<str>,
        login: BoxFuture<Authenticated>,
    ) -> BoxFuture<Authenticated> {
        let owner = self.raft.state().sessions().get(&client_id).map(|it| it.principal.clone());
        let Some(owner) = owner.filter(|it| built_in_user(it).is_some()) else { return login };
        let port = self.clone();
        Box::pin(async move {
            let answer = login.await;
            let is_other = matches!(
                &answer,
                Authenticated::Allowed { principal, .. } | Authenticated::Granted { principal, .. }
                    if built_in_user(principal) != built_in_user(&owner)
            );
            if is_other {
                // The session counts as connected while its node defers the record of the end.
                port.raft.flush_members().await;
            }
            // Without a quorum the claim fails too, and tells the client.
            if is_other && port.raft.read_barrier().await.is_ok() {
                port.end_if_abandoned(client_id).await;
            }
            answer
        })
    }

    async fn end_if_abandoned(&self, client_id: Arc<str>) {
        let abandoned = abandoned_session(&self.raft.state(), &client_id);
        let Some((user, epoch)) = abandoned.filter(|(user, _)| !self.access.has_file_user(user))
        else {
            return;
        };
        // The new connection publishes a will that a failed node has left behind, and must not lend it
        // its own rights.
        let denied = self.denied_wills(&client_id).into_iter();
        let mut commands = Vec::from_iter(
            denied.map(|epoch| SessionCommand::WillDone { client_id: client_id.clone(), epoch }),
        );
        // `Expire` changes nothing if the session has been resumed meanwhile.
        let at_ms = spanmq_mqtt::expiry_clock_ms();
        commands.push(SessionCommand::Expire { client_id: client_id.clone(), epoch, at_ms });
        if self.raft.propose(commands.into_iter().map(Command::Session).collect()).await.is_ok() {
            tracing::info!(?client_id, ?user, "a new login ends the session of a deleted user");
        }
    }

    /// The epochs of a client ID's pending wills that their own users may not publish.
    fn denied_wills(&self, client_id: &str) -> Vec<Epoch> {
        let wills: Vec<(Epoch, PendingWill)> = {
            let state = self.raft.state();
            state.sessions().wills_of(client_id).map(|(epoch, it)| (epoch, it.clone())).collect()
        };
        let is_allowed = |pending: &PendingWill| {
            decode_message(&pending.will.message.0, spanmq_clock::Instant::now(), Duration::ZERO)
                .is_ok_and(|message| self.allows_will(&message, &pending.principal))
        };
        wills.iter().filter(|(_, it)| !is_allowed(it)).map(|(epoch, _)| *epoch).collect()
    }
}

/// Notes which deleted users have a namesake in this node's files, and as the leader removes the
/// markers beyond their limits, until the node stops.
pub(crate) async fn clean_up(raft: RaftNode, access: Arc<Access>) {
    loop {
        let settled = raft.state().applied();
        tokio::time::sleep(CLEANUP_PERIOD).await;
        let (state, access) = (State::clone(&raft.state()), access.clone());
        let is_leader = raft.is_leader();
        let finding = spanmq_host::spawn_blocking(move || {
            let mut commands = note_namesakes(&state, |user| access.has_file_user(user));
            if is_leader {
                commands.extend(forget_oldest(&state, settled));
            }
            commands
        });
        for commands in portions(finding.await.unwrap_or_default()) {
            // The next round tries again.
            if raft.propose(commands).await.is_err() {
                break;
            }
        }
    }
}
