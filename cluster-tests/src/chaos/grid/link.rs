//! Creates the link between the two test clusters, of the kind that the chaos run is configured
//! for.

use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};

use super::{Grid, Hop};
use crate::chaos::plan::{
    CAP_BYTES_PER_S, Class, DEVICE_FILTER, Feature, LinkKind, MOVER, Plan, Workload,
};
use crate::harness::users::{self, PASSWORD};
use crate::harness::{Rest, RestResponse, within};

/// Timeout for creating a link, with its retries while a new cluster settles.
pub(super) const CREATE_LIMIT: Duration = Duration::from_secs(60);
const LINKS: &str = "/cluster/links";
const ACCEPT: &str = "/cluster/invitation";

/// The link between the two test clusters, which faults may pause, edit, disable or recreate.
pub(in crate::chaos) struct Link {
    /// REST path of the link, in the cluster that opens the link's connections.
    pub(in crate::chaos) path: String,
    /// The link's initial settings.
    pub(in crate::chaos) settings: Value,
    /// Path and body of the REST request that creates the link.
    creation: (&'static str, Value),
    /// Whether the settings must be put after the creation, because an invitation cannot carry them.
    is_edited: bool,
}

impl Link {
    /// Creates the plan's link in each cluster that needs one, and returns the first of them.
    pub(in crate::chaos) fn start(grid: &Grid, plan: &Plan) -> anyhow::Result<Self> {
        if plan.has(Feature::Region) {
            for (cluster, names) in [("a", &["link-b", MOVER][..]), ("b", &["link-a"])] {
                within(CREATE_LIMIT, || users::import(&first_node(grid, cluster)?, names))?;
            }
        }
        let mut links = Vec::new();
        // Accepting an invitation creates both halves.
        let count = if plan.has(Feature::Invited) { 1 } else { 2 };
        for (from, to) in plan.link.halves().iter().take(count) {
            links.push(Self::start_half(grid, plan, from, to)?);
        }
        Ok(links.swap_remove(0))
    }

    fn start_half(grid: &Grid, plan: &Plan, from: &str, to: &str) -> anyhow::Result<Self> {
        let (mut creation, options) = (creation(grid, plan, from, to)?, options(plan, from));
        let (rest, path) = (first_node(grid, from)?, format!("{LINKS}/link/{to}"));
        let add_options =
            |link: &mut Value| options.iter().for_each(|it| link[it.0] = it.1.clone());
        if creation.0 == LINKS {
            add_options(&mut creation.1);
            within(CREATE_LIMIT, || rest.post(LINKS, &creation.1)?.expect(201))?;
            return Ok(Self { path, settings: creation.1.clone(), creation, is_edited: false });
        }
        within(CREATE_LIMIT, || rest.post(creation.0, &creation.1)?.expect(200))?;
        let (mut settings, is_edited) = (rest.get(&path)?.expect(200)?, !options.is_empty());
        if is_edited {
            add_options(&mut settings);
            within(CREATE_LIMIT, || rest.put(&path, &settings)?.expect(200))?;
        }
        Ok(Self { path, settings, creation, is_edited })
    }

    /// Recreates the link after a deletion. An invited side accepts the same token again.
    pub(in crate::chaos) fn create(&self, rest: &Rest) -> anyhow::Result<RestResponse> {
        let answer = rest.post(self.creation.0, &self.creation.1)?;
        if self.is_edited && answer.status < 300 {
            rest.put(&self.path, &self.settings)
        } else {
            Ok(answer)
        }
    }
}

/// The fields that the plan's features add to the link of cluster `from`.
fn options(plan: &Plan, from: &str) -> Vec<(&'static str, Value)> {
    let (mut fields, mut classes) = (Vec::new(), Vec::new());
    if plan.has(Feature::RetainedSync) {
        fields.push(("retained", json!("sync")));
    }
    if from != "a" {
        return fields;
    }
    if plan.has(Feature::Cap) {
        fields.push(("cap", json!({"rate": format!("{}KB/s", CAP_BYTES_PER_S >> 10)})));
    }
    if plan.has(Feature::Latest) {
        classes.push(json!({"name": "state", "topics": [DEVICE_FILTER], "latest": true}));
    }
    if plan.has(Feature::Classes) {
        let class = |class: Class, mut options: Value| {
            options["name"] = class.name().into();
            options["topics"] = json!([format!("y/class/{}/#", class.name())]);
            options["priority"] = class.priority().into();
            options
        };
        classes.extend([
            class(Class::Urgent, json!({})),
            class(Class::Aging, json!({"max_age": "1s"})),
            class(Class::Latest, json!({"latest": true})),
            class(Class::LiveFirst, json!({"live_first": true})),
            class(Class::Small, json!({"buffer_share": "1%"})),
        ]);
        // `resource_opts` would repeat the former size of the buffer.
        fields.extend([("buffer", json!({"disk_max_bytes": "2MB"})), ("resource_opts", json!({}))]);
        fields.push(("pool_size", json!(8)));
    } else if plan.has(Feature::SmallDisk) {
        // The checkers allow no loss on this link, so a buffer that the disk limits must refuse.
        fields
            .extend([("buffer", json!({"overflow": "reject_qos1"})), ("resource_opts", json!({}))]);
    }
    fields.extend((!classes.is_empty()).then(|| ("classes", classes.into())));
    fields
}

fn first_node(grid: &Grid, cluster: &str) -> anyhow::Result<Rest> {
    Ok(grid.direct(*grid.in_cluster(cluster).first().context("a node")?, CREATE_LIMIT))
}

/// The addresses at which links reach `cluster`.
fn server(grid: &Grid, cluster: &str) -> String {
    let places = grid.in_cluster(cluster).into_iter();
    let proxies = places.filter_map(|to| grid.address(Hop::Link { to }));
    proxies.map(|address| address.to_string()).collect::<Vec<_>>().join(",")
}

/// The half of a cluster link at `from`. With `region`, each half needs a login.
fn cluster_link(plan: &Plan, from: &str, to: &str) -> Value {
    let (clientid, topics) = (format!("clink-{from}-"), plan.filters_of(from).1);
    let mut link = json!({"name": to, "clientid": clientid, "topics": topics, "pool_size": 2});
    if plan.has(Feature::Region) {
        (link["username"], link["password"]) = (format!("link-{from}").into(), PASSWORD.into());
        link["inbound"] = json!({"username": format!("link-{to}")});
    }
    link
}

/// The request that creates the link at `from`. If that needs an invitation, this issues it at `to`.
fn creation(
    grid: &Grid,
    plan: &Plan,
    from: &str,
    to: &str,
) -> anyhow::Result<(&'static str, Value)> {
    let (send, topics) = plan.filters_of(from);
    let complete = |mut body: Value| {
        body["server"] = server(grid, to).into();
        if plan.has(Feature::Traces) && plan.link != LinkKind::Mqtt {
            body["allow_trace"] = true.into();
        }
        if plan.has(Feature::Region) {
            let clients = [Workload::Devices.prefix(), MOVER];
            body["region"] = json!({"clients": clients, "logins_from": "a"});
        }
        if plan.link == LinkKind::OnDemand {
            body["on_demand"] = true.into();
        }
        body
    };
    let invite = |path, body| {
        let (rest, body) = (first_node(grid, to)?, complete(body));
        anyhow::Ok(within(CREATE_LIMIT, || rest.post(path, &body)?.expect(201))?["token"].take())
    };
    Ok(match plan.link {
        LinkKind::Cluster if plan.has(Feature::Invited) => {
            let invitation = json!({
                "name": from, "trust": "plaintext", "topics": send, "topics_back": topics,
                "sync_retained": plan.has(Feature::RetainedSync),
            });
            let token = invite("/cluster/invitations", invitation)?;
            (ACCEPT, json!({"token": token, "server": server(grid, from)}))
        }
        LinkKind::Cluster => (LINKS, complete(cluster_link(plan, from, to))),
        LinkKind::Mqtt => {
            let link = json!({
                "name": to, "protocol": "mqtt", "topics": topics, "send": send,
                "clientid": format!("clink-{from}"),
            });
            (LINKS, complete(link))
        }
        LinkKind::Site | LinkKind::OnDemand => {
            // The fault that edits the site adds the filter of the ceiling.
            let invitation = json!({
                "name": from, "trust": "plaintext", "to_site": topics, "from_site": send,
                "ceiling": {"to_site": ["z/#"], "from_site": ["z/#"]},
            });
            (ACCEPT, json!({"token": invite("/sites", invitation)?}))
        }
    })
}
