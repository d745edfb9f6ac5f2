//! The work of a link's runner goes on if only the leader does not reach the other region.

use anyhow::Result;
use cluster_tests::client::Client;
use cluster_tests::harness::links::{create_link, link_becomes, routes_learnt};
use cluster_tests::harness::{Cluster, users};
use serde_json::json;
use spanmq_link_protocol::ids::{NodeHash, forwarder, routesync};

use super::pair::{APP, half, setup};
use super::{SESSION_TAKEN_OVER, active, both_keys, connack_becomes, connect, login};

fn link(from: &Cluster, to: &Cluster) -> Result<()> {
    let server = to.nodes[0].addresses().mqtt["tcp:default"].to_string();
    let body = half(&from.name, &to.name, &server, &both_keys());
    create_link(from, &body).map(drop)
}

#[test]
fn follower_sends_logins_and_claims_and_syncs_for_a_leader_that_is_cut_off() -> Result<()> {
    let (us, eu) = (setup()?.start("us", 3)?, setup()?.start("eu", 1)?);
    users::import(&us.nodes[0].rest(), &["link-eu", APP, "truck-1", "copied"])?;
    users::import(&eu.nodes[0].rest(), &["link-us", APP, "truck-1"])?;
    let leader = &us.nodes[us.leader()?];
    let hash = NodeHash::of(&leader.options.name);
    for who in [routesync("clink-us-", &hash), forwarder("clink-us-", &hash, 1)] {
        eu.nodes[0]
            .rest()
            .post("/banned", &json!({ "as": "clientid", "who": who }))?
            .expect(200)?;
    }
    connect(&eu, &login(APP))?.publish_retained("fleet/status", b"online", 1)?;

    link(&us, &eu)?;
    link(&eu, &us)?;
    routes_learnt(leader, "eu", 1)?;
    Client::connect(leader.mqtt_port(), &login(APP))?.0.publish("fleet/waiting", b"", 1)?;
    connack_becomes(&eu, &login("copied"), 0)?;
    link_becomes(&us, "eu", |it| it["region_status"]["state"] == "active")?;
    link_becomes(&us, "eu", |it| it["retained_sync"]["state"] == "complete")?;
    let mut watcher = connect(&us, &login(APP))?;
    watcher.subscribe("fleet/status", 1)?;
    assert_eq!(watcher.payload()?, b"online");
    let mut old = connect(&eu, &login("truck-1"))?;
    active(&eu, "us")?;
    let _new = Client::connect(leader.mqtt_port(), &login("truck-1"))?;
    assert_eq!(old.read_until_closed()?, Some(SESSION_TAKEN_OVER));
    Ok(())
}
