//! Generated link settings list every node of the remote, and a link to only one node gives a
//! warning.

use anyhow::ensure;
use cluster_tests::client::Client;
use cluster_tests::harness::links::{
    SETTLE, Setup, create_link, link_becomes, link_body, routes_learnt, running,
};
use cluster_tests::harness::{Cluster, command, eventually, on_node};
use serde_json::Value;

use crate::links::contexts;

/// A setup whose ACL allows links that use the default client IDs.
fn setup() -> Setup {
    let acl = "{allow, {clientid, {re, \"^(east|west)\"}}, all, [\"$LINK/#\"]}.\n\
               {allow, all, all, [\"#\"]}.\n";
    Setup::default().file("acl.conf", acl)
}

/// Waits until the first node lists the MQTT addresses of all nodes, and returns them.
fn announced(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let all: Vec<_> =
        cluster.nodes.iter().map(|node| format!("127.0.0.1:{}", node.mqtt_port())).collect();
    eventually(SETTLE, || {
        let info = cluster.nodes[0].rest().get("/cluster")?.expect(200)?;
        let listed = info["mqtt_addresses"]["tcp"].as_array().cloned().unwrap_or_default();
        ensure!(all.iter().all(|one| listed.iter().any(|it| it == one)), "{info:#}");
        Ok(())
    })?;
    Ok(all)
}

fn has_single_address(link: &Value) -> bool {
    link["warnings"].as_array().into_iter().flatten().any(|it| it["code"] == "single_address")
}

#[test]
fn link_created_by_cli_in_both_directions_survives_loss_of_the_first_remote_node()
-> anyhow::Result<()> {
    let (east, mut west) = (setup().start("east", 1)?, setup().start("west", 3)?);
    let (_, addresses) = (announced(&east)?, announced(&west)?);
    let home = tempfile::tempdir()?;
    contexts(home.path(), &east.nodes[0], &west.nodes[0])?;
    let add = ["link", "add", "--both", "east", "west", "--topic", "t/#"];
    command(&add, &[("HOME", &*home.path().to_string_lossy())], b"", 0)?;
    running(&west, "east")?;
    let link = link_becomes(&east, "west", |link| link["status"] == "running")?;
    let servers: Vec<_> = link["server"].as_str().unwrap().split(',').collect();
    assert!(addresses.iter().all(|one| servers.contains(&one.as_str())), "{link:#}");
    assert!(!has_single_address(&link), "{link:#}");

    let first = addresses.iter().position(|one| one == servers[0]).unwrap();
    let mut subscriber = Client::simple(west.nodes[(first + 1) % 3].mqtt_port(), "reader")?;
    subscriber.subscribe("t/1", 1)?;
    routes_learnt(&east.nodes[0], "west", 1)?;
    west.nodes[first].kill();
    Client::simple(east.nodes[0].mqtt_port(), "writer")?.publish("t/1", b"after", 1)?;
    assert_eq!(subscriber.payload()?, b"after");
    running(&east, "west")
}

#[test]
fn single_address_warning_clears_once_all_remote_nodes_are_listed() -> anyhow::Result<()> {
    let (east, west) = (setup().start("east", 1)?, setup().start("west", 3)?);
    let (_, addresses) = (announced(&east)?, announced(&west)?);
    let home = tempfile::tempdir()?;
    contexts(home.path(), &east.nodes[0], &west.nodes[0])?;
    let home = home.path().to_string_lossy();
    let env = [("HOME", &*home)];
    let add =
        ["link", "add", "--both", "east", "west", "--topic", "t/#", "--server", &addresses[0]];
    let (_, warned) = command(&add, &env, b"", 0)?;
    link_becomes(&east, "west", has_single_address)?;
    // The warning may count the remote's actors, and those connect one after the other.
    eventually(SETTLE, || {
        let (_, shown) = on_node(&east.nodes[0], &["link", "show", "west"], 0)?;
        ensure!(shown.contains("one address of a remote") && shown.contains("3 nodes"), "{shown}");
        Ok(())
    })?;
    let back = link_becomes(&west, "east", |link| link["status"] == "running")?;
    assert!(!has_single_address(&back), "east has one node: {back:#}");

    // A link that connects at once adds the server's own warnings, which name no context.
    let is_remedy = |it: &&str| it.starts_with("spanmq link edit") && it.contains("--context");
    let remedy = warned.split('`').find(is_remedy).unwrap();
    assert!(addresses.iter().all(|one| remedy.contains(one)), "{warned}");
    let words: Vec<_> = remedy.split(' ').skip(1).map(|word| word.trim_matches('\'')).collect();
    command(&words, &env, b"", 0)?;
    link_becomes(&east, "west", |link| link["status"] == "running" && !has_single_address(link))?;
    Ok(())
}

#[test]
fn suggested_reverse_link_lists_all_node_addresses() -> anyhow::Result<()> {
    let (east, west) = (Setup::default().start("east", 2)?, Setup::default().start("west", 1)?);
    let addresses = announced(&east)?;
    create_link(&east, &link_body("east", &west, &["t/#"]))?;
    eventually(SETTLE, || {
        let (shown, _) = on_node(&east.nodes[0], &["link", "show", "west"], 0)?;
        ensure!(shown.contains("Link west: waiting"), "{shown}");
        ensure!(addresses.iter().all(|one| shown.contains(one)), "{shown}");
        Ok(())
    })?;
    on_node(&east.nodes[0], &["link", "show", "west", "--wait", "disconnected"], 0).map(drop)
}
