//! A new login gets the client ID of a deleted user's offline session, and nothing else of it (A6).

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect, Property};
use cluster_tests::harness::{Node, WAIT_TIMEOUT, eventually};
use serde_json::json;

use super::import::Etc;
use super::{connack, connect, jwt, start};

const USERS: &str = "/authentication/password_based:built_in_database/users";
const NOT_AUTHORIZED: u8 = 0x87;

fn add(node: &Node, name: &str) -> Result<()> {
    let user = json!({ "user_id": name, "password": "secret" });
    node.rest().post(USERS, &user)?.expect(201).map(drop)
}

fn delete(node: &Node, name: &str) -> Result<()> {
    node.rest().delete(&format!("{USERS}/{name}"))?.expect(204).map(drop)
}

fn truck(name: &str) -> Connect {
    Connect::new("truck").login(name, "secret").persistent()
}

/// A login whose will waits for ten minutes.
pub(super) fn with_delayed_will(login: Connect, topic: &str) -> Connect {
    let mut login = login.will(topic, b"gone", 1, true);
    login.will.iter_mut().for_each(|will| will.properties.push(Property::Four(0x18, 600)));
    login
}

/// Connects as soon as the directory knows that the former connection has ended. Returns whether a
/// session was present.
fn connect_when_free(node: &Node, login: &Connect) -> Result<(Client, bool)> {
    eventually(WAIT_TIMEOUT, || Client::connect(node.mqtt_port(), login))
}

pub(super) fn wait_until_offline(node: &Node, client_id: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let shown = node.rest().get(&format!("/clients/{client_id}"))?.expect(200)?;
        ensure!(shown["connected"] == false, "{shown}");
        Ok(())
    })
}

#[test]
fn deleted_users_client_id_is_freed_on_another_node_without_its_session() -> Result<()> {
    let cluster = start(2, "")?;
    let (here, there) = (&cluster.nodes[0], &cluster.nodes[1]);
    ["old", "new"].into_iter().try_for_each(|name| add(here, name))?;
    let mut old = connect(here, &with_delayed_will(truck("old"), "state"))?;
    old.subscribe("orders", 1)?;
    let mut office = connect(there, &Connect::new("office"))?;
    office.subscribe("state", 1)?;
    assert_eq!(connack(there, &truck("new"))?, NOT_AUTHORIZED, "the old user exists");
    delete(here, "old")?;
    old.read_until_closed()?;
    wait_until_offline(here, "truck")?;
    office.publish("orders", b"for the old login", 1)?;

    let (mut new, is_present) = connect_when_free(there, &truck("new"))?;
    assert!(!is_present);
    new.publish("state", b"back", 1)?;
    assert_eq!(office.payload()?, b"back", "a deleted user has no will");
    new.subscribe("news", 1)?;
    office.publish("orders", b"not subscribed", 1)?;
    office.publish("news", b"first", 1)?;
    assert_eq!(new.payload()?, b"first");
    Ok(())
}

#[test]
fn deleted_users_session_stays_if_the_user_returns_or_a_login_fails() -> Result<()> {
    let cluster = start(1, "")?;
    let node = &cluster.nodes[0];
    ["old", "new"].into_iter().try_for_each(|name| add(node, name))?;
    connect(node, &truck("old"))?.disconnect()?;
    wait_until_offline(node, "truck")?;
    assert_eq!(connack(node, &truck("new"))?, NOT_AUTHORIZED);
    delete(node, "old")?;
    assert_eq!(connack(node, &truck("new").login("new", "wrong"))?, 0x86);
    add(node, "old")?;
    assert_eq!(connack(node, &truck("new"))?, NOT_AUTHORIZED);
    let (old, is_present) = Client::connect(node.mqtt_port(), &truck("old"))?;
    assert!(is_present);
    old.disconnect()?;

    delete(node, "old")?;
    let clean = Connect::new("truck").login("new", "secret");
    assert!(!connect_when_free(node, &clean)?.1);
    Ok(())
}

#[test]
fn deleted_users_namesakes_in_a_file_or_a_token_keep_their_sessions() -> Result<()> {
    let etc = Etc::with(&[("users.csv", "user_id,password\nfiled,secret\n")])?;
    let config = format!(
        "authentication = [{{ bootstrap_file = {:?} }}, {{ mechanism = jwt, secret = {:?} }}]",
        etc.path("users.csv"),
        jwt::SECRET
    );
    let cluster = start(1, &config)?;
    let node = &cluster.nodes[0];
    add(node, "new")?;
    for (name, password) in [("filed", "secret".to_owned()), ("signed", jwt::hs256(&json!({})))] {
        let login = Connect::new(name).login(name, &password).persistent();
        connect(node, &login)?.disconnect()?;
        wait_until_offline(node, name)?;
        add(node, name)?;
        node.rest().delete(&format!("{USERS}/{name}"))?.expect(if name == "filed" {
            409
        } else {
            204
        })?;
        assert_eq!(connack(node, &Connect::new(name).login("new", "secret"))?, NOT_AUTHORIZED);
        assert!(Client::connect(node.mqtt_port(), &login)?.1, "{name}");
    }
    Ok(())
}

#[test]
fn deleted_users_will_is_dropped_after_a_restart() -> Result<()> {
    let mut cluster = start(1, "")?;
    let node = &mut cluster.nodes[0];
    ["old", "new"].into_iter().try_for_each(|name| add(node, name))?;
    drop(connect(node, &with_delayed_will(truck("old"), "state"))?);
    wait_until_offline(node, "truck")?;
    delete(node, "old")?;
    node.kill();
    node.start()?;

    let mut office = connect_when_free(node, &Connect::new("office"))?.0;
    office.subscribe("state", 1)?;
    let (mut new, is_present) = connect_when_free(node, &truck("new"))?;
    assert!(!is_present);
    new.publish("state", b"back", 1)?;
    assert_eq!(office.payload()?, b"back");
    Ok(())
}

#[test]
fn deleted_users_client_id_is_freed_after_a_failover() -> Result<()> {
    let mut cluster = start(3, "")?;
    cluster.wait_for_copies()?;
    let first = &cluster.nodes[0];
    ["old", "new"].into_iter().try_for_each(|name| add(first, name))?;
    let mut old = connect(first, &truck("old"))?;
    old.subscribe("orders", 1)?;
    old.disconnect()?;
    wait_until_offline(first, "truck")?;
    connect(first, &Connect::new("office"))?.publish("orders", b"for the old login", 1)?;
    delete(first, "old")?;
    cluster.nodes[0].kill();

    let (mut new, _) = connect_when_free(&cluster.nodes[1], &truck("new"))?;
    new.subscribe("orders", 1)?;
    new.publish("orders", b"first", 1)?;
    assert_eq!(new.payload()?, b"first");
    Ok(())
}
