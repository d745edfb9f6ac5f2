//! The identity of a link at the remote, and protection against impersonation (W-4, A-7).

use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::eventually;
use cluster_tests::harness::links::{
    SETTLE, Setup, create_link, link_body, linked, routes_learnt, running,
};
use serde_json::json;

const USERS: &str =
    "authentication = [{ bootstrap_file = \"DIR/users.csv\", bootstrap_type = plain }]";

#[test]
fn shared_group_in_two_linked_clusters_gets_each_message_once_per_cluster() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut members = Vec::new();
    for (cluster, name) in [(&a, "a1"), (&a, "a2"), (&b, "b1"), (&b, "b2")] {
        let mut client = Client::simple(cluster.nodes[0].mqtt_port(), name)?;
        client.subscribe("$share/team/g/x", 1)?;
        members.push(client);
    }
    // Subscribe each member to a topic for an end-of-test message. It takes the same path as the
    // test messages, so it arrives after all of them.
    for client in &mut members {
        client.subscribe("g/end", 1)?;
    }
    routes_learnt(&a.nodes[0], "b", 2)?;
    routes_learnt(&b.nodes[0], "a", 2)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for number in 0..10u8 {
        publisher.publish("g/x", &[number], 1)?;
    }
    publisher.publish("g/end", b"end", 1)?;
    let mut counts = Vec::new();
    for member in &mut members {
        let mut count = 0;
        while member.payload()? != b"end" {
            count += 1;
        }
        counts.push(count);
    }
    assert_eq!(counts[0] + counts[1], 10, "{counts:?}");
    assert_eq!(counts[2] + counts[3], 10, "{counts:?}");
    members.iter_mut().try_for_each(Client::expect_silence)
}

// W-4: simulates another cluster that uses the link's client ID at the same remote.
#[test]
fn conflict_over_a_link_client_id_is_reported() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let port = b.nodes[0].mqtt_port();
    // Take over the link's client ID repeatedly, because a conflict is reported only after two
    // takeovers within a minute.
    eventually(SETTLE, || {
        drop(Client::simple(port, "clink-a-:routesync:f72ddb4a")?);
        std::thread::sleep(std::time::Duration::from_millis(300));
        let events = a.nodes[0].rest().get("/cluster/links/link/b/events")?.expect(200)?;
        anyhow::ensure!(events.to_string().contains("clientid_conflict"), "{events}");
        Ok(())
    })?;
    running(&a, "b")
}

// A-7, K4: without an `inbound` rule, the first identity that uses a remote's name owns that name
// on all nodes while its link is active.
#[test]
fn another_user_cannot_impersonate_a_connected_remote() -> anyhow::Result<()> {
    let users = "user_id,password,is_superuser\nclink,right-1,false\nmallory,right-2,false\n";
    let b = Setup::default().config(USERS).file("users.csv", users).start("b", 2)?;
    let a = Setup::default().start("a", 1)?;
    create_link(&b, &link_body("b", &a, &["g/#"]))?;
    let mut body = link_body("a", &b, &["g/#"]);
    body["username"] = json!("clink");
    body["password"] = json!("right-1");
    create_link(&a, &body)?;
    running(&a, "b")?;
    let connect = Connect::new("clink-mallory").login("mallory", "right-2");
    // The link connects only to the first node, but both nodes must refuse the impostor.
    for node in &b.nodes {
        let (mut mallory, _) = Client::connect(node.mqtt_port(), &connect)?;
        assert_eq!(mallory.publish("$LINK/cluster/msg/a", b"a lie", 1)?, 0x87);
        assert_eq!(mallory.publish("$LINK/cluster/route/a", b"a lie", 1)?, 0x87);
        assert_eq!(mallory.publish("$LINK/cluster/msg/nobody", b"a lie", 1)?, 0x87);
    }
    running(&a, "b")
}
