//! Reads this cluster's stored links, and changes their settings.

use serde_json::Value;
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, PathBase, Reveal, all_errors_text, merge, parse_over, parse_stored,
};
use spanmq_state::{Revision, State};

use crate::Identity;

pub(crate) fn links<'a>(
    state: &'a State,
    own: &'a Identity,
) -> impl Iterator<Item = (LinkConfig, Revision)> + 'a {
    state.links().list().filter_map(|stored| {
        let json = serde_json::from_str(stored.config.reveal()).ok()?;
        let link = parse_stored(&json, ParseContext { local_cluster: &own.name }).ok()?;
        Some((LinkConfig { enable: stored.enable, ..link }, stored.revision))
    })
}

/// This cluster, and its link `name` with its revision.
pub(crate) fn stored_link(state: &State, name: &str) -> Option<(Identity, LinkConfig, Revision)> {
    let own = Identity::of(state)?;
    let (link, revision) = links(state, &own).find(|(link, _)| link.name == name)?;
    Some((own, link, revision))
}

/// `link` with a merge patch applied.
pub(crate) fn patched(
    link: &LinkConfig,
    patch: &Value,
    own: &Identity,
) -> Result<LinkConfig, String> {
    let mut body = link.to_json(Reveal::Stored);
    merge(&mut body, patch);
    parse_over(&body, Some(link), ParseContext { local_cluster: &own.name })
        .map_err(|errors| all_errors_text(&errors, PathBase::Create))
}
