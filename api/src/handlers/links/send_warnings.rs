//! Warnings that compare the `send` of a cluster link with its remote's routes and its invitation.

use spanmq_link_protocol::config::{ConfigWarning, LinkConfig};
use spanmq_link_protocol::crossing::asks_for_more;
use spanmq_link_protocol::reason::bounded;
use spanmq_sites::{Invitee, Site};
use spanmq_state::State;

/// Maximum number of a remote's filters that are examined, because each status request does so.
const FILTERS_MAX: usize = 1_000;

pub(super) fn of(state: &State, link: &LinkConfig) -> Vec<ConfigWarning> {
    let found = link.is_cluster_link().then(|| [excluded(state, link), unlimited(state, link)]);
    found.into_iter().flatten().flatten().collect()
}

fn excluded(state: &State, link: &LinkConfig) -> Option<ConfigWarning> {
    let mut filters = state.remotes().peer(&link.name)?.filters().take(FILTERS_MAX);
    let filter = bounded(filters.find(|filter| asks_for_more(link, filter))?);
    let message = format!(
        "The remote asks for {filter}, which is more than may leave. It gets only the topics that the link's send allows, and of those that begin with $ only $SYS/ outside $SYS/brokers/."
    );
    Some(ConfigWarning { code: "remote_asks_for_more", message })
}

fn unlimited(state: &State, link: &LinkConfig) -> Option<ConfigWarning> {
    if link.send_limit.is_some() {
        return None;
    }
    let invited = Site::of(state, Invitee::Cluster, &link.name)?.terms.to_site;
    let message = format!(
        "The link has no send, so the invited cluster can ask for any topic. To keep it to its invitation, set send = {}.",
        serde_json::json!(invited)
    );
    Some(ConfigWarning { code: "send_unlimited", message })
}
