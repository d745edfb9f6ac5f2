//! Gets a request about a client to the node that has its session. While a home moves, no node has
//! its sessions, so a request waits for those that the directory lists.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use spanmq_api_model::{Departed, HomeState};
use spanmq_state::{NodeId, State};

use crate::error::{ApiError, ApiResult};
use crate::question::clients::departed;
use crate::shared::Shared;

/// How long a request waits for a session that no node has.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);
/// The end of the error message about an owner that does not respond.
pub(super) const DOES_NOT_ANSWER: &str = "which does not answer";

/// Repeats `ask` until it returns the answer of the session's owner. It also returns the names of the
/// nodes that did not respond.
pub(super) async fn ask_owner<T>(
    shared: &Shared,
    client_id: &str,
    ask: impl AsyncFn() -> (Option<T>, Vec<String>),
) -> ApiResult<T> {
    let (began, mut is_served) = (Instant::now(), false);
    loop {
        let (answer, unreachable) = ask().await;
        if let Some(answer) = answer {
            return Ok(answer);
        }
        require_reachable(shared, client_id, &unreachable)?;
        // The directory can list a session whose CONNECT failed, or whose end was not committed.
        let home = shared.node.get(|state| home_of(state, client_id)).filter(|_| !is_served);
        let Some(home) = home else { return Err(not_found(shared, client_id)) };
        if pause(began).await.is_err() {
            is_served = served_homes(shared).await.contains_key(&home);
            if !is_served {
                return Err(moving());
            }
        }
    }
}

/// The home in which the directory lists a persistent session of the client.
pub(super) fn home_of(state: &State, client_id: &str) -> Option<NodeId> {
    let session = state.sessions().get(client_id).filter(|it| it.persistent)?;
    Some(state.cluster().home(session.owner.node)?.id)
}

/// The epoch of each home whose primary confirms that it serves it.
pub(super) async fn served_homes(shared: &Shared) -> HashMap<NodeId, u64> {
    let homes = shared.node.homes().await.homes;
    let served = homes.iter().filter(|it| it.state != HomeState::Unavailable);
    let names: HashSet<&str> = served.map(|it| it.name.as_str()).collect();
    shared.node.get(|state| {
        let served = state.cluster().homes().filter(|it| names.contains(&*it.name));
        served.map(|it| (it.id, it.epoch)).collect()
    })
}

/// Waits for the next attempt, or fails if the wait that began at `since` has lasted too long.
pub(super) async fn pause(since: Instant) -> ApiResult<()> {
    if since.elapsed() >= WAIT_MAX {
        return Err(moving());
    }
    tokio::time::sleep(PAUSE).await;
    Ok(())
}

pub(super) fn moving() -> ApiError {
    ApiError::unavailable("The session is moving, or the cluster has no majority; try again")
}

/// Fails if the directory places the client on one of the `unreachable` nodes.
pub(super) fn require_reachable(
    shared: &Shared,
    client_id: &str,
    unreachable: &[String],
) -> ApiResult<()> {
    let owner = |state: &State| Some(node_name(state, state.sessions().get(client_id)?.owner.node));
    match shared.node.get(owner).filter(|owner| unreachable.contains(owner)) {
        Some(owner) => Err(ApiError::unavailable(format!(
            "The client belongs to node {owner}, {DOES_NOT_ANSWER}"
        ))),
        None => Ok(()),
    }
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
