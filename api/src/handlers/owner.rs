//! Gets a request about a client to the node that has its session. While a home moves, no node has
//! its sessions, so a request waits for those that the directory lists.

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_api_model::{Departed, HomeState};
use spanmq_state::{NodeId, State};

use crate::error::{ApiError, ApiResult};
use crate::question::clients::departed;
use crate::shared::Shared;

/// How long a request waits for a session that no node has.
const WAIT_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

/// Repeats `ask` until it returns the answer of the session's owner. It also returns the names of the
/// nodes that did not respond.
pub(super) async fn ask_owner<T>(
    shared: &Shared,
    client_id: &str,
    ask: impl AsyncFn() -> (Option<T>, Vec<String>),
) -> ApiResult<T> {
    let mut search = Search::new(vec![client_id.to_owned()]);
    while !search.missing.is_empty() {
        match ask().await {
            (Some(answer), _) => return Ok(answer),
            (None, unreachable) => search.prepare_repeat(shared, &unreachable).await?,
        }
    }
    Err(not_found(shared, client_id))
}

/// The attempts of one request to reach the sessions of some clients.
pub(super) struct Search {
    /// The clients to ask about in the next attempt.
    pub(super) missing: Vec<String>,
    began: Instant,
    is_last_attempt: bool,
}

impl Search {
    pub(super) fn new(missing: Vec<String>) -> Self {
        Self { missing, began: Instant::now(), is_last_attempt: false }
    }

    /// Keeps the missing clients whose session may still turn up, and waits for the next attempt. Fails
    /// if the cluster cannot tell whether one of them has a session.
    pub(super) async fn prepare_repeat(
        &mut self,
        shared: &Shared,
        unreachable: &[String],
    ) -> ApiResult<()> {
        for client_id in &self.missing {
            if let Some(owner) = owner(shared, client_id).filter(|it| unreachable.contains(it)) {
                let message = format!("The client belongs to node {owner}, which does not answer");
                return Err(ApiError::unavailable(message));
            }
        }
        // The directory can list a session whose CONNECT failed, or whose end was not committed.
        self.missing.retain(|id| !self.is_last_attempt && home(shared, id).is_some());
        if self.missing.is_empty() {
            return Ok(());
        }
        if self.began.elapsed() < WAIT_MAX {
            tokio::time::sleep(PAUSE).await;
            return Ok(());
        }
        self.is_last_attempt = true;
        let (quorum, mut homes) = tokio::join!(shared.node.barrier(), shared.node.homes());
        homes.homes.retain(|it| it.state != HomeState::Unavailable);
        let is_served = |name: Arc<str>| homes.homes.iter().any(|it| *it.name == *name);
        let are_served = self.missing.iter().filter_map(|id| home(shared, id)).all(is_served);
        if quorum.is_ok() && are_served { Ok(()) } else { Err(moving()) }
    }
}

/// The name of the node on which the directory places the client.
fn owner(shared: &Shared, client_id: &str) -> Option<String> {
    shared.node.get(|state| Some(node_name(state, state.sessions().get(client_id)?.owner.node)))
}

/// The name of the home in which the directory lists a persistent session of the client.
fn home(shared: &Shared, client_id: &str) -> Option<Arc<str>> {
    shared.node.get(|state| {
        let session = state.sessions().get(client_id).filter(|it| it.persistent)?;
        Some(state.cluster().home(session.owner.node)?.name.clone())
    })
}

pub(super) fn moving() -> ApiError {
    ApiError::unavailable("The session is moving, or the cluster has no majority; try again")
}

fn not_found(shared: &Shared, client_id: &str) -> ApiError {
    let departure = shared.node.linking().departure(client_id);
    ApiError::not_found(match departure.as_ref().map(departed) {
        Some(Departed { region, at }) => {
            format!("Client not found: {client_id}; it has left for region {region} at {at}")
        }
        None => format!("Client not found: {client_id}"),
    })
}

/// The name of the member that is now the primary of the home `node`, or the
/// numeric ID if that member has left.
pub(super) fn node_name(state: &State, node: NodeId) -> String {
    let member = state.cluster().member(state.cluster().primary_of(node));
    member.map_or_else(|| node.to_string(), |member| member.name.to_string())
}
