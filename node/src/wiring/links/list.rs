//! Parses the replicated link list.

use std::collections::BTreeMap;
use std::sync::Arc;

use spanmq_link_protocol::config::{ParseContext, parse_stored};
use spanmq_linking::LinkEntry;
use spanmq_state::Link;

/// Converts the replicated link list for `linking`, and caches the parsed links. Without the cache,
/// changing one of a thousand links would parse them all again.
#[derive(Default)]
pub(crate) struct LinkList {
    read: BTreeMap<Arc<str>, (Arc<Link>, Option<LinkEntry>)>,
}

impl LinkList {
    /// Returns the parsed links. A link that this version cannot read, because a newer one wrote
    /// it, is logged and skipped.
    pub(crate) fn of<'a>(
        &mut self,
        links: impl Iterator<Item = &'a Arc<Link>>,
        local_cluster: &str,
    ) -> Vec<LinkEntry> {
        let mut before = std::mem::take(&mut self.read);
        let read = links.map(|link| {
            let known = before.remove(&link.name).filter(|(old, _)| Arc::ptr_eq(old, link));
            let entry = known.map_or_else(|| entry(link, local_cluster), |(_, entry)| entry);
            (link.clone(), entry)
        });
        let read: Vec<_> = read.collect();
        self.read = read.iter().map(|row| (row.0.name.clone(), row.clone())).collect();
        read.into_iter().filter_map(|(_, entry)| entry).collect()
    }
}

fn entry(link: &Link, local_cluster: &str) -> Option<LinkEntry> {
    let unreadable = |why: &dyn std::fmt::Debug| {
        tracing::error!(link = %link.name, ?why, "the stored link cannot be read; it does not run here");
    };
    let value = serde_json::from_str(link.config.reveal()).map_err(|e| unreadable(&e)).ok()?;
    let parsed = parse_stored(&value, ParseContext { local_cluster });
    let mut config = parsed.map_err(|errors| unreadable(&errors)).ok()?;
    config.enable = link.enable;
    config.ps_actor_incarnation = link.counter;
    Some(LinkEntry { config: Arc::new(config), paused: link.paused, revision: link.revision })
}
