//! Bans and flapping detection.

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually, on_node};
use serde_json::{Value, json};

use super::{connack, metric_reaches};

const BANNED: u8 = 0x8A;

fn truck() -> Connect {
    Connect::new("truck/7").login("ann", "")
}

#[test]
fn each_ban_type_closes_and_refuses_connections_on_all_nodes() -> Result<()> {
    let cluster = Cluster::start("bans", 3)?;
    let [first, second, third] = &cluster.nodes[..] else { unreachable!() };
    let bans = [
        ("clientid", "truck/7"),
        ("username", "ann"),
        ("peerhost", "127.0.0.1"),
        ("clientid_re", r"^truck/\d+$"),
        ("username_re", "^a"),
        ("peerhost_net", "127.0.0.0/8"),
    ];
    // Create the session on the third node, so that the second node relays this client.
    Client::connect(third.mqtt_port(), &truck().persistent())?.0.disconnect()?;
    for (kind, who) in bans {
        let (mut client, has_session) = Client::connect(second.mqtt_port(), &truck().persistent())?;
        assert!(has_session, "a ban keeps the session");
        on_node(first, &["bans", "add", kind, who], 0)?;
        let last = client.expect_close(WAIT_TIMEOUT)?;
        assert!(matches!(last[..], [Packet::Disconnect { code: 0x98, .. }]), "{kind}: {last:?}");
        for node in &cluster.nodes {
            assert_eq!(
                [connack(node, &truck())?, connack(node, &truck().v311())?],
                [BANNED, 5],
                "{kind}"
            );
        }
        assert_eq!(
            connack(second, &Connect::new("car"))? == 0,
            !kind.starts_with("peerhost"),
            "{kind}"
        );
        on_node(third, &["bans", "rm", kind, who], 0)?;
    }
    assert_eq!(first.metric(r#"spanmq_connects_total{result="banned"}"#)?, 12.0);
    Ok(())
}

#[test]
fn ban_api_matches_emqx_and_bans_survive_a_crash_until_they_expire() -> Result<()> {
    let mut cluster = Cluster::start("bans", 1)?;
    let node = &mut cluster.nodes[0];
    let post = |ban: Value| node.rest().post("/banned", &ban);
    let ban = json!({ "as": "clientid", "who": "truck/7", "by": "ops", "reason": "loud", "at": 5, "until": "2100-01-01T08:00:00+08:00" });
    let made = post(ban.clone())?.expect(200)?;
    assert_eq!([&made["at"], &made["until"]], ["1970-01-01T00:00:05Z", "2100-01-01T00:00:00Z"]);
    assert_eq!(post(ban)?.expect(400)?["code"], "ALREADY_EXISTS");
    post(json!({ "as": "peerhost", "who": "10.0.0.1:1883" }))?
        .expect_text(400, "without a port")?;
    post(json!({ "as": "clientid_re", "who": "(" }))?.expect_text(400, "regular expression")?;
    post(json!({ "as": "clientid", "who": "x", "until": 5 }))?
        .expect_text(400, "is in the past")?;
    post(json!({ "as": "clientid", "who": "x", "until": 4_102_444_800_000_u64 }))?
        .expect_text(400, "seconds since")?;
    post(json!({ "as": "username", "who": "bob", "until": "infinity" }))?.expect(200)?;
    let page = node.rest().get("/banned?page=2&limit=1")?.expect(200)?;
    assert_eq!((&page["data"][0]["who"], &page["meta"]["count"]), (&json!("bob"), &json!(2)));
    on_node(node, &["bans", "add", "clientid", "brief", "--for", "1s"], 0)?;

    node.kill();
    node.start()?;
    assert_eq!(connack(node, &truck())?, BANNED);
    eventually(WAIT_TIMEOUT, || Client::simple(node.mqtt_port(), "brief"))?;
    assert!(!on_node(node, &["bans", "ls"], 0)?.0.contains("brief"));
    node.rest().delete("/banned/clientid/truck%2F7")?.expect(204)?;
    node.rest().delete("/banned/clientid/truck%2F7")?.expect(404)?;
    assert_eq!(connack(node, &truck())?, 0);
    on_node(node, &["bans", "clear", "--yes"], 0)?;
    assert_eq!(node.rest().get("/banned")?.expect(200)?["data"], json!([]));
    Ok(())
}

#[test]
fn bootstrap_file_bans_apply_before_the_password_check_until_removed() -> Result<()> {
    let bans: String = (0..10_000).map(|number| format!("clientid, c{number}\n")).collect();
    let setup = Setup::default()
        .file("bans.csv", &format!("as, who\n{bans}"))
        .file("users.csv", "user_id,password\nann,secret\n");
    let setup = setup.config("banned.bootstrap_file = \"DIR/bans.csv\"\nauthentication = [{ bootstrap_file = \"DIR/users.csv\" }]");
    let mut cluster = setup.start("bans", 1)?;
    let node = &mut cluster.nodes[0];
    assert_eq!(connack(node, &Connect::new("c9999").login("ann", "wrong"))?, BANNED);
    assert_eq!(connack(node, &Connect::new("c10000").login("ann", "wrong"))?, 0x86);
    on_node(node, &["bans", "rm", "clientid", "c1"], 0)?;
    node.stop()?;
    node.start()?;
    assert_eq!(connack(node, &Connect::new("c1").login("ann", "secret"))?, 0);
    metric_reaches(node, "spanmq_bans", 9_999.0)
}

#[test]
fn reload_adds_and_extends_the_bans_of_the_bootstrap_file_but_ends_none() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let write = |[a, b]: [u32; 2], last: &str| {
        let ends = format!("clientid,a,{a}-01-01T00:00:00Z\nclientid,b,{b}-01-01T00:00:00Z");
        std::fs::write(&file, format!("as,who,until\n{ends}\nclientid,{last},\n"))
    };
    write([2100, 2200], "old")?;
    let config = format!("banned.bootstrap_file = {:?}", file.path());
    let cluster = Setup::default().config(&config).start("bans", 1)?;
    let node = &cluster.nodes[0];
    write([2200, 2100], "new")?;
    assert!(node.reload()?);
    for client_id in ["old", "new"] {
        assert_eq!(connack(node, &Connect::new(client_id))?, BANNED);
    }
    let bans = node.rest().get("/banned")?.expect(200)?.to_string();
    assert_eq!(bans.matches("2200-01-01").count(), 2, "{bans}");

    for client_id in ["a", "old"] {
        on_node(node, &["bans", "rm", "clientid", client_id], 0)?;
    }
    write([2200, 2100], "old")?;
    assert!(node.reload()?);
    assert_eq!(connack(node, &Connect::new("old"))?, BANNED, "its line has returned");
    assert_eq!(connack(node, &Connect::new("a"))?, 0, "its line is unchanged");
    Ok(())
}

#[test]
fn flapping_client_is_banned_on_all_nodes_but_failed_logins_do_not_count() -> Result<()> {
    let setup = Setup::default().file("users.csv", "user_id,password\nann,secret\n").config(
        "flapping_detect { enable = true, max_count = 4, window_time = 1h }
         authentication = [{ bootstrap_file = \"DIR/users.csv\" }]",
    );
    let cluster = setup.start("flapping", 2)?;
    let (node, other, login) =
        (&cluster.nodes[0], &cluster.nodes[1], Connect::new("c").login("ann", "secret"));
    for _ in 0..4 {
        assert_eq!(connack(node, &Connect::new("c").login("ann", "wrong"))?, 0x86);
    }
    for _ in 0..3 {
        assert_eq!(connack(node, &login)?, 0);
    }
    let top = on_node(other, &["clients", "top", "--by", "reconnects", "-o", "json"], 0)?.0;
    assert_eq!(serde_json::from_str::<Value>(&top)?["data"][0]["reconnects"], 2, "{top}");
    connack(node, &login)?;
    assert_eq!(connack(node, &login)?, BANNED);
    metric_reaches(node, "spanmq_flapping_detected_total", 1.0)?;
    metric_reaches(other, "spanmq_bans", 1.0)?;
    assert_eq!(connack(other, &login)?, BANNED);
    let listed = on_node(other, &["bans", "ls"], 0)?.0;
    ensure!(listed.contains("flapping detector"), "{listed}");
    on_node(other, &["bans", "rm", "clientid", "c"], 0)?;
    assert_eq!(connack(node, &login)?, 0);
    Ok(())
}
