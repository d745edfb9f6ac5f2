//! Creates the links of a plan, switches them, and samples their status.

use anyhow::{Context as _, anyhow};
use serde_json::{Value, json};
use spanmq_link_protocol::config::{ParseContext, Reveal, parse_create};
use spanmq_linking::link_spec;
use spanmq_sites::{Identity, Invitation, Site, Terms};
use spanmq_state::command::LinkCommand;
use spanmq_state::{Command, State};

use crate::clients::{
    DEVICE_FILTER, LIVE_FIRST, ROUTE_FILTER, TO_B, URGENT, settings, topic, truck,
};
use crate::machines;
use crate::plan::{Buffer, Cluster, Link, LinkKind};
use crate::world::World;

/// The filters of the messages that cross from `b` to `a`. A retained sync compares the devices' topics in
/// both directions.
fn to_a(link: Link) -> Vec<&'static str> {
    ["t/b/#", ROUTE_FILTER]
        .into_iter()
        .chain(link.syncs_retained.then_some(DEVICE_FILTER))
        .chain(settings_for(Cluster::A, link))
        .collect()
}

fn to_b(link: Link) -> Vec<&'static str> {
    TO_B.into_iter().chain(settings_for(Cluster::B, link)).collect()
}

fn settings_for(visitor: Cluster, link: Link) -> Option<&'static str> {
    settings::clusters(link).filter(|it| it.1 == visitor).map(|_| settings::FILTER)
}

/// Adds the options that a plan has drawn to the settings of a link.
fn with_options(mut settings: Value, link: Link) -> Value {
    let mut classes = Vec::new();
    if link.has_classes {
        classes.push(json!({"name": "urgent", "topics": [topic(URGENT)], "priority": 9}));
        classes.push(json!({"name": "live", "topics": [topic(LIVE_FIRST)], "live_first": true}));
    }
    if link.has_latest {
        classes.push(json!({"name": "state", "topics": [DEVICE_FILTER], "latest": true}));
    }
    settings["classes"] = classes.into();
    if link.has_cap {
        settings["cap"] =
            json!({"rate": if link.kind == LinkKind::Emqx { "40KB/s" } else { "100KB/s" }});
    }
    let buffer = match link.buffer {
        Buffer::Large => None,
        Buffer::Paged => Some(json!({"memory_max_bytes": "8KB", "overflow": "reject_qos1"})),
        Buffer::Small(overflow) => Some(json!({"disk_max_bytes": "64KB", "overflow": overflow})),
    };
    if let Some(buffer) = buffer {
        settings["buffer"] = buffer;
        // `resource_opts` would repeat the former size of the buffer.
        settings["resource_opts"] = json!({});
    }
    if link.syncs_retained {
        settings["retained"] = "sync".into();
    }
    settings
}

/// Makes the link `from` one cluster `to` another a link between regions.
fn add_region(settings: &mut Value, (from, to): (Cluster, Cluster), link: Link) {
    let logins_from = link.logins_from.map(Cluster::name);
    settings["region"] = json!({"clients": [truck::PREFIX], "logins_from": logins_from});
    settings["username"] = format!("link-{}", from.name()).into();
    settings["inbound"] = json!({"username": format!("link-{}", to.name())});
    settings["topics"].as_array_mut().into_iter().for_each(|it| it.push(truck::FILTER.into()));
    if link.syncs_retained {
        settings["retained"] = "sync".into();
    }
}

impl World {
    pub(crate) fn create_links(&mut self) -> anyhow::Result<()> {
        let Some(link) = self.plan.link else { return Ok(()) };
        let have_started =
            |world: &mut Self| Ok(world.nodes.iter().all(|it| it.peek(|_| ()).is_some()));
        self.run_until("a cluster does not start", have_started)?;
        let half = |from: Cluster, topics: &[&str]| {
            let clientid = format!("clink-{}-", from.name());
            json!({"clientid": clientid, "topics": topics, "pool_size": link.pool_size})
        };
        let (a, b, c) = (Cluster::A, Cluster::B, Cluster::C);
        match link.kind {
            LinkKind::None | LinkKind::Regions => {}
            LinkKind::Emqx => self.create(a, b, with_options(half(a, &to_a(link)), link))?,
            LinkKind::Cluster => {
                self.create(a, b, with_options(half(a, &to_a(link)), link))?;
                self.create(b, a, with_options(half(b, &to_b(link)), link))?;
            }
            LinkKind::Mqtt => {
                let topics = to_a(link);
                let settings = json!({"protocol": "mqtt", "clientid": "clink-a", "topics": topics, "send": TO_B});
                self.create(a, b, with_options(settings, link))?;
            }
            LinkKind::Site => self.invite((a, &to_b(link)), (b, &to_a(link)), link)?,
            LinkKind::OnDemand => self.invite((b, &to_a(link)), (a, &to_b(link)), link)?,
        }
        if !self.plan.nodes(c).is_empty() {
            self.create(b, c, half(b, &[]))?;
            self.create(c, b, half(c, &["t/#"]))?;
        }
        if self.plan.regions().contains(&c) {
            self.create(a, c, half(a, &[]))?;
            self.create(c, a, half(c, &[]))?;
        }
        Ok(())
    }

    fn server(&self, cluster: Cluster) -> String {
        let all = self.plan.machines(cluster).map(|it| machines::link_address(it).to_string());
        Vec::from_iter(all).join(",")
    }

    fn state(&self, cluster: Cluster) -> anyhow::Result<State> {
        let node = &self.nodes[self.plan.nodes(cluster).start];
        node.peek(|it| it.raft.state().clone()).context("a node has stopped")
    }

    /// Commits commands through any node of a cluster.
    pub(crate) fn commit(
        &mut self,
        cluster: Cluster,
        commands: Vec<Command>,
    ) -> anyhow::Result<()> {
        let mut nodes = self.plan.nodes(cluster).cycle();
        self.run_until("a link cannot be changed", |world| {
            let (node, commands) = (nodes.next().unwrap_or_default(), commands.clone());
            Ok(world.ask(node, async |it| it.raft.propose(commands).await.is_ok())? == Some(true))
        })
    }

    fn create(&mut self, from: Cluster, to: Cluster, mut settings: Value) -> anyhow::Result<()> {
        (settings["name"], settings["server"]) = (to.name().into(), self.server(to).into());
        if let Some(link) = self.plan.link.filter(|link| link.logins_from.is_some()) {
            add_region(&mut settings, (from, to), link);
        }
        let parsed = parse_create(&settings, ParseContext { local_cluster: from.name() });
        let link = parsed.map_err(|errors| anyhow!("{settings}: {errors:?}"))?;
        self.commit(from, vec![Command::Link(LinkCommand::Create(link_spec(&link)))])
    }

    /// Makes one cluster a site of another. Each comes with the filters of what it sends.
    fn invite(
        &mut self,
        (hub, to_site): (Cluster, &[&str]),
        (site, from_site): (Cluster, &[&str]),
        link: Link,
    ) -> anyhow::Result<()> {
        let texts = |filters: &[&str]| filters.iter().map(|it| (*it).to_owned()).collect();
        let terms = Terms {
            server: self.server(hub),
            plaintext: true,
            to_site: texts(to_site),
            from_site: texts(from_site),
            sync_retained: link.syncs_retained,
            on_demand: link.kind == LinkKind::OnDemand,
            ..Terms::default()
        };
        let identity = Identity::of(&self.state(hub)?).context("the hub has no identity")?;
        let invitation = Invitation::issue(&identity, site.name(), terms, 1, rand::random())?;
        self.commit(hub, vec![Command::Access(Site::new(&invitation, u64::MAX, None).put())])?;
        let accepted = invitation.accept(&self.state(site)?, None)?;
        self.commit(site, accepted.settings())?;
        self.create(site, hub, with_options(accepted.link.to_json(Reveal::Stored), link))
    }

    pub(crate) fn enable_remote_half(&mut self, enabled: bool) -> anyhow::Result<()> {
        if let Some(emqx) = &self.emqx {
            emqx.enable_half(enabled, self.sim.elapsed());
            return Ok(());
        }
        let command = LinkCommand::SetEnabled { name: Cluster::A.name().into(), enabled };
        self.commit(Cluster::B, vec![Command::Link(command)])
    }

    /// Logs the status and the metrics of each link on each node.
    pub(crate) fn log_links(&self) {
        for (machine, node) in self.nodes.iter().enumerate() {
            for it in node.peek(|it| it.links(true)).into_iter().flatten() {
                let metrics = it.metrics.unwrap_or_default();
                tracing::info!("link {} of n{machine}: {} {metrics}", it.link, it.status);
            }
        }
    }

    /// Notes whether a node of `a` shows its link as running, while its remote is down.
    pub(crate) fn sample_links(&self) {
        if !self.clients.history.borrow().is_remote_down() {
            return;
        }
        for machine in self.plan.nodes(Cluster::A) {
            let clients = self.clients.clone();
            drop(self.nodes[machine].ask(async move |node| {
                for link in
                    node.links(false).into_iter().filter(|it| *it.link == *Cluster::B.name())
                {
                    let status: Value = serde_json::from_str(&link.status).unwrap_or_default();
                    if status["status"] == "connected" && status["reason"].is_null() {
                        clients.history.borrow_mut().running(format!("of n{machine}"));
                    }
                }
            }));
        }
    }
}
