//! Disconnects clients and ends their sessions. A persistent session has ended only when the directory
//! no longer lists it, because its home would otherwise restore it at its next start.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_mqtt::expiry_clock_ms;
use spanmq_state::command::{SessionCommand, WillAction};
use spanmq_state::{Command, Epoch, State, portions};

use super::owner::{Search, ask_owner};
use crate::error::ApiResult;
use crate::question::{Question, Reply, ask_all};
use crate::shared::Shared;

/// How long the owners have to commit the ends of their sessions, before this node does.
const END_WAIT: Duration = Duration::from_millis(500);
/// Interval between checks whether the directory has dropped a session.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Disconnects a client; `purge` also ends its session.
pub(super) async fn kick_one(shared: &Shared, client_id: &str, purge: bool) -> ApiResult<()> {
    let kick = Question::Kick { client_id: client_id.to_owned(), purge };
    let mut listed = if purge { Listed::of(shared, [client_id]) } else { Listed::default() };
    let ask = async || {
        let replies = ask_all(&*shared.node, &kick).await;
        let is_done = replies.iter().any(|(_, reply)| matches!(reply, Some(Reply::Done(true))));
        let unreachable = replies.into_iter().filter(|(_, reply)| reply.is_none());
        (is_done.then_some(()), unreachable.map(|(name, _)| name).collect())
    };
    match ask_owner(shared, client_id, ask).await {
        Ok(()) => listed.confirm_end(shared).await,
        Err(error) if error.status == 404 && listed.refresh(shared) => listed.end(shared).await,
        Err(error) => Err(error),
    }
}

/// Ends the sessions of these clients, and skips unknown ones.
pub(super) async fn kick_all(shared: &Shared, ids: &[String]) -> ApiResult<()> {
    let listed = Listed::of(shared, ids.iter().map(String::as_str));
    let mut search = Search::new(ids.to_vec());
    while !search.missing.is_empty() {
        let (kick, mut unreachable) = (Question::KickAll(search.missing.clone()), Vec::new());
        for (node, reply) in ask_all(&*shared.node, &kick).await {
            match reply.and_then(Reply::into_rows::<HashSet<String>>) {
                Some(ended) => search.missing.retain(|id| !ended.contains(id)),
                None => unreachable.push(node),
            }
        }
        search.prepare_repeat(shared, &unreachable).await?;
    }
    listed.confirm_end(shared).await
}

/// Ends a session that no node could be asked to end. Its home drops it when it is served again.
pub(super) async fn end_unserved(shared: &Shared, client_id: &str) -> ApiResult<()> {
    Listed::of(shared, [client_id]).end(shared).await
}

/// Persistent sessions in the directory. Each has its epoch, so that a client's next one is not ended.
#[derive(Default)]
struct Listed(Vec<(Arc<str>, Epoch)>);

impl Listed {
    fn of<'a>(shared: &Shared, ids: impl IntoIterator<Item = &'a str>) -> Self {
        let listed = |id: &str| Some((id.into(), shared.node.get(|it| persistent_epoch(it, id))?));
        Self(ids.into_iter().filter_map(listed).collect())
    }

    /// Removes the sessions that the directory has dropped. Returns whether any are left.
    fn refresh(&mut self, shared: &Shared) -> bool {
        self.0.retain(|(id, epoch)| shared.node.get(|it| persistent_epoch(it, id)) == Some(*epoch));
        !self.0.is_empty()
    }

    /// Waits for the owners to commit the ends, which also settle the wills. Then commits the missing ones.
    async fn confirm_end(mut self, shared: &Shared) -> ApiResult<()> {
        let began = Instant::now();
        while self.refresh(shared) && began.elapsed() < END_WAIT {
            tokio::time::sleep(END_CHECK_INTERVAL).await;
        }
        self.end(shared).await
    }

    async fn end(self, shared: &Shared) -> ApiResult<()> {
        let (will, at_ms) = (WillAction::Publish, expiry_clock_ms());
        let end = |(client_id, epoch)| SessionCommand::End { client_id, epoch, will, at_ms };
        for portion in portions(self.0.into_iter().map(end).map(Command::Session).collect()) {
            shared.node.propose(portion).await?;
        }
        Ok(())
    }
}

fn persistent_epoch(state: &State, client_id: &str) -> Option<Epoch> {
    state.sessions().get(client_id).filter(|it| it.persistent).map(|it| it.owner.epoch)
}
