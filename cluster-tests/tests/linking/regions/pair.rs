//! The clusters `us` and `eu`, linked through fault proxies, and without anonymous clients.

use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};
use cluster_tests::harness::links::{Setup, create_link, link_becomes, running};
use cluster_tests::harness::users::{self, PASSWORD};
use cluster_tests::harness::{Cluster, Fault, FaultProxy, WAIT_TIMEOUT, command, eventually};
use serde_json::{Value, json};

use super::{active, both_keys, connect, login};

/// The user of the clients that are no devices. Each cluster imports it where a test needs it.
pub(super) const APP: &str = "app";
/// The password of the web UI's administrator.
const OF_ADMIN: &str = "correct horse";

/// Nodes that need logins, and that move no home, because a move would disconnect its clients.
pub(super) fn setup() -> Result<Setup> {
    let flags = vec!["--join-token".into(), command(&["cluster", "secret"], &[], b"", 0)?.0];
    let config = format!("session.balance = false\ndashboard.default_password = \"{OF_ADMIN}\"");
    Ok(Setup { flags, ..Setup::default() }.config(&config))
}

fn as_admin(at: &Cluster, words: &[&str]) -> Result<()> {
    let api = format!("http://{}", at.nodes[0].addresses().api);
    let env = [("SPANMQ_API", &*api), ("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", OF_ADMIN)];
    command(words, &env, b"", 0).map(drop)
}

/// The half of a link that the cluster `own` has, with the login `link-OWN`.
pub(super) fn half(own: &str, remote: &str, server: &str, region: &Value) -> Value {
    let mut link = json!({
        "name": remote, "server": server, "clientid": format!("clink-{own}-"), "pool_size": 1,
        "username": format!("link-{own}"), "password": PASSWORD,
        "inbound": { "username": format!("link-{remote}") },
        "topics": ["fleet/#"], "retained": "sync",
    });
    if !region.is_null() {
        link["region"] = region.clone();
    }
    link
}

/// The proxies through which the other cluster reaches the nodes of a cluster.
pub(super) struct Entrance(Vec<FaultProxy>);

impl Entrance {
    fn to(cluster: &Cluster) -> Result<Self> {
        let addresses = cluster.nodes.iter().map(|node| node.addresses().mqtt["tcp:default"]);
        addresses.map(FaultProxy::start).collect::<Result<_>>().map(Self)
    }

    /// Creates the half of `from` that dials these proxies, and the user of the other half.
    fn link(&self, from: &Cluster, remote: &str, region: &Value) -> Result<()> {
        let server = Vec::from_iter(self.0.iter().map(|it| it.address().to_string())).join(",");
        users::import(&from.nodes[0].rest(), &[format!("link-{remote}")])?;
        let body = half(&from.name, remote, &server, region);
        create_link(from, &body).map(drop)
    }

    /// The bytes that have passed in both directions.
    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|it| it.effects.bytes.load(Ordering::Relaxed)).sum()
    }
}

pub(super) struct Pair {
    pub(super) us: Cluster,
    pub(super) eu: Cluster,
    pub(super) to_us: Entrance,
    pub(super) to_eu: Entrance,
}

impl Pair {
    /// Starts two single nodes with the same `region` settings, and waits until those are active.
    pub(super) fn start(region: &Value) -> Result<Self> {
        Self::of_size(1, &setup()?, region)
    }

    pub(super) fn of_size(size: usize, setup: &Setup, region: &Value) -> Result<Self> {
        let pair = Self::link(setup.start("us", size)?, setup.start("eu", size)?, [region; 2])?;
        pair.settle()?;
        Ok(pair)
    }

    /// Links two clusters, each with its own `region` settings, or with none for `null`.
    pub(super) fn link(us: Cluster, eu: Cluster, regions: [&Value; 2]) -> Result<Self> {
        let pair = Self { to_us: Entrance::to(&us)?, to_eu: Entrance::to(&eu)?, us, eu };
        // Create this user early, so that the first half is not refused and does not back off.
        users::import(&pair.eu.nodes[0].rest(), &["link-us"])?;
        pair.to_eu.link(&pair.us, "eu", regions[0])?;
        pair.to_us.link(&pair.eu, "us", regions[1])?;
        pair.halves().into_iter().try_for_each(|(at, link)| running(at, link))?;
        Ok(pair)
    }

    /// Each cluster, with the name of its link.
    pub(super) fn halves(&self) -> [(&Cluster, &'static str); 2] {
        [(&self.us, "eu"), (&self.eu, "us")]
    }

    /// Waits until both regions are active, and nothing waits for the other one.
    pub(super) fn settle(&self) -> Result<()> {
        self.halves().into_iter().try_for_each(|(at, link)| active(at, link).map(drop))
    }

    /// Cuts the link, and waits until both clusters have noticed.
    pub(super) fn cut(&self) -> Result<()> {
        self.to_us.0.iter().chain(&self.to_eu.0).for_each(|it| it.set(Fault::reset()));
        self.halves().into_iter().try_for_each(|(at, link)| {
            link_becomes(at, link, |it| it["region_status"]["state"] == "interrupted").map(drop)
        })
    }

    /// Ends a cut, without waiting.
    pub(super) fn mend(&self) {
        self.to_us.0.iter().chain(&self.to_eu.0).for_each(FaultProxy::heal);
    }

    pub(super) fn heal(&self) -> Result<()> {
        self.mend();
        self.settle()
    }

    /// Replaces `us` with a new, empty cluster of the same name, and links that.
    pub(super) fn rebuild_us(&mut self, region: &Value) -> Result<()> {
        self.us.nodes[0].kill();
        self.us = setup()?.start("us", 1)?;
        self.to_eu.link(&self.us, "eu", region)?;
        self.to_us.0[0].set_target(self.us.nodes[0].addresses().mqtt["tcp:default"]);
        Ok(())
    }

    /// The same for `eu`.
    pub(super) fn rebuild_eu(&mut self, region: &Value) -> Result<()> {
        self.eu.nodes[0].kill();
        self.eu = setup()?.start("eu", 1)?;
        self.to_us.link(&self.eu, "us", region)?;
        self.to_eu.0[0].set_target(self.eu.nodes[0].addresses().mqtt["tcp:default"]);
        Ok(())
    }

    /// Deletes the half of `eu`, calls `meanwhile`, and creates it again with both keys.
    pub(super) fn relink_eu(
        &mut self,
        meanwhile: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        self.eu.nodes[0].rest().delete("/cluster/links/link/us")?.expect(204)?;
        meanwhile(self)?;
        self.to_us.link(&self.eu, "us", &both_keys())
    }

    /// Makes a backup of `eu`, kills it, calls `meanwhile`, and restores the backup into a new cluster.
    pub(super) fn restore_eu(
        &mut self,
        meanwhile: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("eu.backup").display().to_string();
        as_admin(&self.eu, &["backup", &file])?;
        self.eu.nodes[0].kill();
        meanwhile(self)?;
        self.eu = setup()?.start("eu", 1)?;
        self.to_eu.0[0].set_target(self.eu.nodes[0].addresses().mqtt["tcp:default"]);
        eventually(WAIT_TIMEOUT, || as_admin(&self.eu, &["restore", &file, "--yes"]))
    }

    /// Creates `names` as local users of both clusters.
    pub(super) fn import_in_both(&self, names: &[&str]) -> Result<()> {
        [&self.eu, &self.us].iter().try_for_each(|it| users::import(&it.nodes[0].rest(), names))
    }

    /// Checks that a message of the user [`APP`] crosses in each direction.
    pub(super) fn messages_cross(&self) -> Result<()> {
        for (from, to) in [(&self.us, &self.eu), (&self.eu, &self.us)] {
            let topic = format!("fleet/to/{}", to.name);
            let (mut writer, mut reader) = (connect(from, &login(APP))?, connect(to, &login(APP))?);
            reader.subscribe(&topic, 1)?;
            // Repeat the message, because the route may not have crossed yet.
            eventually(WAIT_TIMEOUT, || {
                writer.publish(&topic, b"hello", 1)?;
                ensure!(!reader.payloads_until_silence()?.is_empty(), "nothing on {topic}");
                Ok(())
            })?;
        }
        Ok(())
    }
}
