//! MQTT links are spread over the nodes, and move after a join, a drain, a stop or a crash.

use anyhow::Context;
use cluster_tests::harness::{Fault, NodeOptions};

use crate::outages::Flow;
use crate::*;

/// A site with several links to one hub. Link `lN` sends `up/N/#` and receives `down/N/#`.
struct Fleet {
    hub: Cluster,
    line: FaultProxy,
    site: Cluster,
    links: usize,
    up: Flow,
    down: Flow,
}

impl Fleet {
    fn start(nodes: usize, links: usize) -> Result<Self> {
        let (hub, site) = (single(HUB)?, Cluster::start("site", nodes)?);
        let line = proxy(port(&hub))?;
        keeper(port(&hub))?.subscribe("up/#", 1)?;
        keeper(port(&site))?.subscribe("down/#", 1)?;
        for number in 0..links {
            let (name, up, down) =
                (format!("l{number}"), format!("up/{number}/#"), format!("down/{number}/#"));
            let more = json!({ "name": name, "clientid": name, "topics": [down], "send": [up] });
            link(&site, line.address().port(), more)?;
        }
        Ok(Self { hub, line, site, links, up: Flow::default(), down: Flow::default() })
    }

    /// The index of the node that holds each link's connection.
    fn owners(&self) -> Result<Vec<usize>> {
        let owner = |number| {
            let is_up = |link: &Value| link["session"]["subscriptions"] == 1;
            let link = link_becomes(&self.site, &format!("l{number}"), is_up)?;
            let mut names = self.site.nodes.iter().map(|node| &node.options.name);
            names.position(|name| link["session"]["node"] == **name).context("unknown node")
        };
        (0..self.links).map(owner).collect()
    }

    /// Waits until the nodes hold these numbers of links, and returns the owners.
    fn spread(&self, counts: &[usize]) -> Result<Vec<usize>> {
        eventually(SETTLE * 2, || {
            let owners = self.owners()?;
            let count = |node| owners.iter().filter(|owner| **owner == node).count();
            ensure!((0..counts.len()).map(count).eq(counts.iter().copied()), "{owners:?}");
            Ok(owners)
        })
    }

    /// The time at which each link last connected to the hub.
    fn connected_at(&self) -> Result<Vec<Value>> {
        let time = |number| {
            let client = self.hub.nodes[0].rest().get(&format!("/clients/l{number}"))?;
            client.expect(200)?.get("connected_at").cloned().context("no connected_at")
        };
        (0..self.links).map(time).collect()
    }

    /// Publishes for every link, at the hub and at the site's first node.
    fn send(&mut self) -> Result<()> {
        (0..self.links).try_for_each(|number| {
            self.up.send(port(&self.site), &format!("up/{number}/x"))?;
            self.down.send(port(&self.hub), &format!("down/{number}/x"))
        })
    }

    fn arrives(&mut self) -> Result<()> {
        self.up.arrives(port(&self.hub)).and(self.down.arrives(port(&self.site)))
    }
}

/// Checks that only the links of `node` have another owner.
fn others_stay(before: &[usize], after: &[usize], node: usize) {
    let stays = |(before, after): (&usize, &usize)| before == after || *before == node;
    assert!(before.iter().zip(after).all(stays), "{before:?} became {after:?}");
}

#[test]
fn mqtt_links_spread_over_three_nodes_and_stay_connected_in_a_leader_change() -> Result<()> {
    let mut fleet = Fleet::start(3, 6)?;
    let (owners, connected_at) = (fleet.spread(&[2, 2, 2])?, fleet.connected_at()?);
    let (site, leader) = (&fleet.site, fleet.site.leader()?);
    site.nodes[0].rest().post("/cluster/transfer_leader", &json!({}))?.expect(204)?;
    eventually(SETTLE, || Some(site.leader()?).filter(|it| *it != leader).context("same leader"))?;
    fleet.send()?;
    fleet.arrives()?;
    assert_eq!((fleet.owners()?, fleet.connected_at()?), (owners, connected_at));
    Ok(())
}

#[test]
fn joined_nodes_take_over_mqtt_links_without_loss() -> Result<()> {
    let mut fleet = Fleet::start(1, 3)?;
    fleet.spread(&[3])?;
    for _ in 0..2 {
        fleet.site.add(&NodeOptions::default())?;
    }
    eventually(SETTLE * 2, || {
        fleet.send()?;
        let mut owners = fleet.owners()?;
        owners.sort_unstable();
        ensure!(owners == [0, 1, 2], "{owners:?}");
        Ok(())
    })?;
    fleet.send()?;
    fleet.arrives()
}

#[test]
fn mqtt_links_of_a_killed_node_move_without_loss() -> Result<()> {
    let mut fleet = Fleet::start(3, 3)?;
    let before = fleet.spread(&[1, 1, 1])?;
    // Hold the line, so that messages are in flight in both directions when the node dies.
    fleet.line.set(Fault::partition());
    fleet.send()?;
    fleet.site.nodes[2].kill();
    fleet.line.heal();
    fleet.send()?;
    others_stay(&before, &fleet.owners()?, 2);
    fleet.arrives()
}

#[test]
fn mqtt_links_of_a_drained_node_move_without_loss_and_return_after_its_restart() -> Result<()> {
    let mut fleet = Fleet::start(3, 6)?;
    let before = fleet.spread(&[2, 2, 2])?;
    let drain = format!("/nodes/{}/drain", fleet.site.nodes[2].options.name);
    fleet.site.nodes[2].rest().post(&drain, &json!({}))?.expect(200)?;
    eventually(SETTLE, || {
        fleet.send()?;
        ensure!(!fleet.owners()?.contains(&2), "the drained node still has a link");
        Ok(())
    })?;
    others_stay(&before, &fleet.spread(&[3, 3, 0])?, 2);
    fleet.site.nodes[2].stop()?;
    fleet.site.nodes[2].start()?;
    assert_eq!(fleet.spread(&[2, 2, 2])?, before);
    fleet.send()?;
    fleet.arrives()
}

#[test]
fn mqtt_links_of_a_stopped_leader_move_without_loss() -> Result<()> {
    let mut fleet = Fleet::start(3, 3)?;
    // Move the leader to the end of the list, because the helpers use the first node.
    let leader = fleet.site.leader()?;
    fleet.site.nodes.swap(leader, 2);
    let before = fleet.spread(&[1, 1, 1])?;
    fleet.send()?;
    fleet.site.nodes[2].stop()?;
    fleet.send()?;
    others_stay(&before, &fleet.owners()?, 2);
    fleet.arrives()
}
