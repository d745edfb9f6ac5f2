//! A removed user loses its connections and wills, and a former superuser its rights (A6).

use std::io::Read as _;
use std::sync::{Arc, Mutex, mpsc};

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect, Version, framed};
use cluster_tests::harness::users::{self, PASSWORD, USERS};
use cluster_tests::harness::{Cluster, Node, Rest, WAIT_TIMEOUT, eventually};
use serde_json::json;

use super::deleted_users::{wait_until_offline, with_delayed_will};
use super::import::Etc;
use super::server::{Server, respond};
use super::{connect, jwt, reload, start};

const ADMINISTRATIVE_ACTION: Option<u8> = Some(0x98);
const DENIED: u8 = 0x87;
const RULES: &str = r##"{allow, {username, "office"}, all, ["#"]}.
    {allow, all, all, ["open/#"]}. {deny, all}."##;

fn login(client_id: &str, name: &str) -> Connect {
    Connect::new(client_id).login(name, PASSWORD)
}

fn remove(node: &Node, name: &str) -> Result<()> {
    node.rest().delete(&format!("{USERS}/{name}"))?.expect(204).map(drop)
}

fn set_superuser(node: &Node, name: &str, is_superuser: bool) -> Result<()> {
    let body = json!({ "is_superuser": is_superuser });
    node.rest().put(&format!("{USERS}/{name}"), &body)?.expect(200).map(drop)
}

/// Starts a cluster with [`RULES`], and returns it with a client that receives everything.
fn watched(size: usize, config: &str) -> Result<(Cluster, Client)> {
    let cluster = start(size, config)?;
    let node = &cluster.nodes[0];
    node.rest().put("/authorization/rules", &json!({ "text": RULES }))?.expect(200)?;
    users::import(&node.rest(), &["office"])?;
    let mut office = connect(node, &login("office", "office"))?;
    office.subscribe("#", 1)?;
    Ok((cluster, office))
}

/// Checks that the office has received nothing.
fn saw_nothing(office: &mut Client) -> Result<()> {
    office.publish("last", b"last", 1)?;
    let payload = office.payload()?;
    ensure!(payload == b"last", "{}", String::from_utf8_lossy(&payload));
    Ok(())
}

fn wills_are_denied(node: &Node, count: usize) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let metrics = node.rest().get("/prometheus/stats")?.text;
        let line = metrics.lines().find(|it| it.starts_with("spanmq_wills_denied_total"));
        ensure!(line.is_some_and(|it| it.ends_with(&format!(" {count}"))), "{line:?}");
        Ok(())
    })
}

fn suspended_become(node: &Node, client_id: &str, expected: &[&str]) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let all = node.rest().get(&format!("/clients/{client_id}/subscriptions"))?.expect(200)?;
        let suspended = all.as_array().into_iter().flatten().filter(|it| it["suspended"] == true);
        ensure!(
            Vec::from_iter(suspended.filter_map(|it| it["topic"].as_str())) == expected,
            "{all}"
        );
        Ok(())
    })
}

/// Connects to `via`, which relays the client to its session on `home`.
fn relayed(home: &Node, via: &Node, login: Connect) -> Result<Client> {
    let login = login.persistent();
    connect(home, &Connect { will: None, ..login.clone() })?.disconnect()?;
    connect(via, &login)
}

#[test]
fn removal_ends_connections_on_all_nodes_without_wills_but_a_new_password_does_not() -> Result<()> {
    let config =
        format!("authentication = [{{}}, {{ mechanism = jwt, secret = {:?} }}]", jwt::SECRET);
    let (cluster, mut office) = watched(2, &config)?;
    let (here, there) = (&cluster.nodes[0], &cluster.nodes[1]);
    let mut namesake =
        connect(there, &Connect::new("signed").login("lost", &jwt::hs256(&json!({}))))?;
    users::import(&here.rest(), &["lost", "kept"])?;
    let lost = |client_id| login(client_id, "lost").will("open/will", b"gone", 1, false);
    let mut connections =
        [connect(here, &lost("a"))?, connect(there, &lost("b"))?, relayed(here, there, lost("c"))?];
    let mut kept = connect(there, &login("kept", "kept"))?;

    here.rest().put(&format!("{USERS}/kept"), &json!({ "password": "another" }))?.expect(200)?;
    remove(here, "lost")?;
    users::import(&here.rest(), &["lost"])?;
    let mut added_again = connect(there, &login("d", "lost"))?;
    for connection in &mut connections {
        assert_eq!(connection.read_until_closed()?, ADMINISTRATIVE_ACTION);
    }
    wills_are_denied(here, 2)?;
    wills_are_denied(there, 1)?;
    [&mut kept, &mut namesake, &mut added_again].into_iter().try_for_each(Client::expect_idle)?;
    saw_nothing(&mut office)
}

#[test]
fn former_superuser_loses_its_rights_online_offline_and_after_a_restart() -> Result<()> {
    let (mut cluster, office) = watched(1, "")?;
    let node = &mut cluster.nodes[0];
    users::import(&node.rest(), &["root"])?;
    set_superuser(node, "root", true)?;
    let subscriber = |node: &Node, login: Connect| {
        let mut client = connect(node, &login.persistent())?;
        ["secret", "open/news"].into_iter().try_for_each(|it| client.subscribe(it, 1))?;
        anyhow::Ok(client)
    };
    subscriber(node, login("recovered", "root"))?.disconnect()?;
    drop(office);
    node.stop()?;
    node.start()?;
    drop(subscriber(node, with_delayed_will(login("offline", "root"), "secret"))?);
    wait_until_offline(node, "offline")?;
    let mut online = subscriber(node, login("online", "root").will("secret", b"gone", 1, false))?;
    assert!(online.publish("other", b"", 1)? < 0x80);

    set_superuser(node, "root", false)?;
    for client_id in ["online", "offline", "recovered"] {
        suspended_become(node, client_id, &["secret"])?;
    }
    assert_eq!(online.publish("other", b"", 1)?, DENIED);
    let mut office = connect(node, &login("office", "office"))?;
    ["secret", "open/news"]
        .into_iter()
        .try_for_each(|it| office.publish(it, it.as_bytes(), 1).map(drop))?;
    assert_eq!(online.payload()?, b"open/news");
    office.subscribe("#", 1)?;
    drop(online);
    node.rest().delete("/clients/offline")?.expect(204)?;
    wills_are_denied(node, 2)?;
    saw_nothing(&mut office)
}

#[test]
fn reload_revokes_the_logins_of_its_own_node_unless_the_file_is_invalid() -> Result<()> {
    let file = |rows: &[&str]| {
        let rows = rows.iter().map(|row| format!("{PASSWORD},{row}\n"));
        format!("password,user_id,is_superuser\n{}", String::from_iter(rows))
    };
    let etc = Etc::with(&[("users.csv", &file(&["lost,false", "root,true", "kept,false"]))])?;
    let path = etc.path("users.csv");
    let (cluster, mut office) =
        watched(2, &format!("authentication = [{{ bootstrap_file = {path:?} }}]"))?;
    let (here, there) = (&cluster.nodes[0], &cluster.nodes[1]);
    let lost = |client_id| login(client_id, "lost").will("open/will", b"gone", 1, false);
    let mut connections = [connect(there, &lost("a"))?, relayed(here, there, lost("b"))?];
    let mut not_reloaded = connect(here, &lost("c"))?;
    let mut kept = connect(there, &login("kept", "kept"))?;
    let mut root = relayed(here, there, login("root", "root"))?;
    root.subscribe("secret", 1)?;

    // Neither a namesake in the cluster nor a broken file concerns them.
    users::import(&here.rest(), &["kept"])?;
    let namesake = format!("{USERS}/kept");
    here.rest().put(&namesake, &json!({ "password": "new" }))?.expect_text(409, "a user file")?;
    here.rest().delete(&namesake)?.expect_text(409, "a user file")?;
    here.rest().get(&namesake)?.expect(404)?;
    std::fs::write(&path, "nonsense\n1\n")?;
    assert!(!there.reload()?);
    connections.iter_mut().try_for_each(Client::expect_idle)?;

    std::fs::write(&path, file(&["root,false", "kept,false"]).replace(PASSWORD, "another"))?;
    reload(there)?;
    for connection in &mut connections {
        assert_eq!(connection.read_until_closed()?, ADMINISTRATIVE_ACTION);
    }
    suspended_become(here, "root", &["secret"])?;
    assert_eq!(root.publish("secret", b"", 1)?, DENIED);
    [here, there].into_iter().try_for_each(|node| wills_are_denied(node, 1))?;
    [&mut kept, &mut not_reloaded].into_iter().try_for_each(Client::expect_idle)?;
    saw_nothing(&mut office)
}

/// Starts a node whose authorization service denies `secret`. It reports the question about `held` to
/// the receiver, and answers it when the sender is dropped.
fn with_service() -> Result<(Server, Cluster, mpsc::Receiver<()>, mpsc::Sender<()>)> {
    let ((asked, is_asked), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    let released = Arc::new(Mutex::new(released));
    let server = Server::start(move |body, out| {
        if body["topic"] == "held" {
            _ = asked.send(());
            _ = released.lock().map(|it| it.recv());
        }
        let result = if body["topic"] == "secret" { "deny" } else { "allow" };
        respond(out, 200, json!({ "result": result }))
    })?;
    let Server { url, settings, .. } = &server;
    let source = format!(r#"type = http, url = "{url}", {settings}, body.topic = "${{topic}}""#);
    let cluster = start(1, &format!("authorization.sources = [{{ {source} }}]"))?;
    users::import(&cluster.nodes[0].rest(), &["ann"])?;
    Ok((server, cluster, is_asked, release))
}

#[test]
fn login_in_progress_does_not_outlast_a_removal() -> Result<()> {
    let (_server, cluster, is_asked, release) = with_service()?;
    let node = &cluster.nodes[0];
    let mut office = connect(node, &Connect::new("office"))?;
    office.subscribe("#", 1)?;
    let mut earlier = connect(node, &login("earlier", "ann"))?;
    // The password is checked, and the CONNECT waits for the authorization of its will.
    let mut late = Client::open(node.mqtt_port(), Version::V5)?;
    late.send_connect(&login("late", "ann").will("held", b"gone", 1, false))?;
    late.send(&framed(0x30, b"\x00\x01t\x00slipped"))?;
    is_asked.recv_timeout(WAIT_TIMEOUT)?;
    remove(node, "ann")?;
    users::import(&node.rest(), &["ann"])?;
    earlier.read_until_closed()?;
    drop(release);
    late.read_until_closed()?;
    wills_are_denied(node, 1)?;
    saw_nothing(&mut office)
}

#[test]
fn authorization_service_decides_on_the_subscriptions_of_a_former_superuser() -> Result<()> {
    let (_server, cluster, ..) = with_service()?;
    let node = &cluster.nodes[0];
    set_superuser(node, "ann", true)?;
    let mut ann = connect(node, &login("ann", "ann"))?;
    ["secret", "news"].into_iter().try_for_each(|it| ann.subscribe(it, 1))?;
    set_superuser(node, "ann", false)?;
    suspended_become(node, "ann", &["secret"])
}

#[test]
fn event_stream_ends_with_the_key_or_the_user_that_opened_it() -> Result<()> {
    let cluster = start(1, "dashboard.default_password = \"correct horse\"")?;
    let node = &cluster.nodes[0];
    let admin = eventually(WAIT_TIMEOUT, || node.rest().login("admin", "correct horse"))?;
    let body = json!({ "username": "bob", "password": "bobs secret", "role": "viewer" });
    admin.post("/users", &body)?.expect(200)?;
    let mut streams = vec![node.rest().login("bob", "bobs secret")?.stream("/events")?];
    for name in ["deleted", "disabled", "lowered"] {
        let made = admin.post("/api_key", &json!({ "name": name }))?.expect(200)?;
        let text = |field: &str| made[field].as_str().unwrap_or_default();
        let rest = Rest::new(node.addresses().api, text("api_key"), text("api_secret"));
        streams.push(rest.stream("/events")?);
    }
    for stream in &mut streams {
        let mut start = [0; 6];
        stream.read_exact(&mut start)?;
        assert_eq!(&start, b"event:");
    }
    admin.delete("/users/bob")?.expect(204)?;
    admin.delete("/api_key/deleted")?.expect(204)?;
    admin.put("/api_key/disabled", &json!({ "enable": false }))?.expect(200)?;
    admin.put("/api_key/lowered", &json!({ "role": "publisher" }))?.expect(200)?;
    // A stream that stays open fails with the timeout of its request.
    streams.iter_mut().try_for_each(|it| Ok(it.read_to_end(&mut Vec::new()).map(drop)?))
}

#[test]
fn removed_user_cannot_return_as_an_anonymous_client_under_its_name() -> Result<()> {
    let cluster = start(1, "allow_anonymous = true")?;
    let node = &cluster.nodes[0];
    users::import(&node.rest(), &["tablet"])?;
    remove(node, "tablet")?;
    assert_eq!(super::connack(node, &login("c", "tablet"))?, 0x86);
    connect(node, &login("c", "guest")).map(drop)
}
