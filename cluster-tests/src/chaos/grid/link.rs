//! Creates the link between the two test clusters, of the kind that the chaos run is configured
//! for.

use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};

use super::{Grid, Hop};
use crate::chaos::plan::{LINKED_FILTER, LinkKind};
use crate::harness::{Rest, RestResponse, within};

/// Timeout for creating a link. A new cluster refuses MQTT links and sites until it knows the
/// feature level of all members.
const CREATE_LIMIT: Duration = Duration::from_secs(60);
const LINKS: &str = "/cluster/links";

/// The link between the two test clusters, which faults may pause, edit, disable or recreate.
pub(in crate::chaos) struct Link {
    /// REST path of the link, in the cluster that opens the link's connections.
    pub(in crate::chaos) path: String,
    /// The link's initial settings.
    pub(in crate::chaos) settings: Value,
    /// Path and body of the REST request that creates the link.
    creation: (&'static str, Value),
}

impl Link {
    /// Creates a link of this kind in each cluster that needs one, and returns the first of them.
    pub(in crate::chaos) fn start(grid: &Grid, kind: LinkKind) -> anyhow::Result<Self> {
        let mut links = Vec::new();
        for (from, to) in kind.halves() {
            links.push(Self::start_half(grid, kind, from, to)?);
        }
        Ok(links.swap_remove(0))
    }

    fn start_half(grid: &Grid, kind: LinkKind, from: &str, to: &str) -> anyhow::Result<Self> {
        let creation = creation(grid, kind, from, to)?;
        let (rest, path) = (first_node(grid, from)?, format!("{LINKS}/link/{to}"));
        let created = if kind == LinkKind::Site { 200 } else { 201 };
        within(CREATE_LIMIT, || rest.post(creation.0, &creation.1)?.expect(created))?;
        let settings = match kind {
            LinkKind::Site => rest.get(&path)?.expect(200)?,
            LinkKind::Cluster | LinkKind::Mqtt => creation.1.clone(),
        };
        Ok(Self { path, settings, creation })
    }

    /// Recreates the link after a deletion. A site accepts the same invitation token again.
    pub(in crate::chaos) fn create(&self, rest: &Rest) -> anyhow::Result<RestResponse> {
        rest.post(self.creation.0, &self.creation.1)
    }
}

fn first_node(grid: &Grid, cluster: &str) -> anyhow::Result<Rest> {
    Ok(grid.direct(*grid.in_cluster(cluster).first().context("a node")?, CREATE_LIMIT))
}

/// The request that creates the link at `from`. For a site, this issues the invitation at `to`.
fn creation(
    grid: &Grid,
    kind: LinkKind,
    from: &str,
    to: &str,
) -> anyhow::Result<(&'static str, Value)> {
    let proxies = grid.in_cluster(to).into_iter().filter_map(|to| grid.address(Hop::Link { to }));
    let server = proxies.map(|address| address.to_string()).collect::<Vec<_>>().join(",");
    let topics = [LINKED_FILTER];
    Ok(match kind {
        LinkKind::Cluster => {
            let link = json!({
                "name": to, "server": server, "clientid": format!("clink-{from}-"),
                "topics": topics, "pool_size": 2,
            });
            (LINKS, link)
        }
        LinkKind::Mqtt => {
            let link = json!({
                "name": to, "server": server, "protocol": "mqtt", "topics": topics, "send": topics,
            });
            (LINKS, link)
        }
        LinkKind::Site => {
            let invitation = json!({
                "name": from, "server": server, "trust": "plaintext",
                "to_site": topics, "from_site": topics,
            });
            let hub = first_node(grid, to)?;
            let issued = within(CREATE_LIMIT, || hub.post("/sites", &invitation)?.expect(201))?;
            ("/cluster/invitation", json!({"token": issued["token"]}))
        }
    })
}
