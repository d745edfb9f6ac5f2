//! Authentication and authorization on a single node with users and ACL rules (A3–A6).

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::Context;
use cluster_tests::client::{Client, Connect, Packet, Version};
use cluster_tests::harness::{Lease, Node, NodeOptions, SharedNode, eventually};

const CLOSE: Duration = Duration::from_secs(10);
const VERSIONS: [Version; 2] = [Version::V311, Version::V5];

const CONFIG: &str = r#"
authentication = [{
  mechanism = password_based, backend = built_in_database, user_id_type = username
  password_hash_algorithm { name = sha256, salt_position = prefix }
  bootstrap_file = "users.csv", bootstrap_type = plain
}]
authorization { sources = [{ type = file, path = "acl.conf" }], no_match = deny }
"#;

const USERS: &str = "user_id,password,is_superuser\n\
    ann,ann-secret,false\n\
    bob,bob-secret,false\n\
    watch,watch-secret,false\n\
    root,root-secret,true\n";

/// The ACL rules for these tests. The catch-all rules at the end do not name `$SYS` or `$LINK`, so
/// they must not allow those topics.
const RULES: &str = r##"
{deny, {username, "bob"}, all, ["secret/#", "ann/#"]}.
{deny, {username, "bob"}, publish, ["read/only"]}.
{allow, {username, "watch"}, subscribe, ["$SYS/#", "$LINK/#"]}.
{allow, {username, "ann"}, all, ["ann/${clientid}/#"]}.
{deny, {username, "ann"}, all, ["ann/#"]}.
{allow, all, all, ["#", "+/#"]}.
{allow, all}.
"##;

static NODE: LazyLock<SharedNode> = LazyLock::new(|| {
    let options = NodeOptions { config: Some(CONFIG.to_owned()), ..NodeOptions::default() };
    let files = [("users.csv", USERS), ("acl.conf", RULES)];
    SharedNode::start(env!("CARGO_TARGET_TMPDIR"), "access", options, &files)
});

fn node() -> Lease {
    NODE.lease()
}

fn login(version: Version, user: &str, id: &str) -> Connect {
    let connect = Connect { version, ..Connect::new(&format!("{id}-{version:?}")) };
    connect.login(user, &format!("{user}-secret"))
}

fn client(node: &Lease, version: Version, user: &str, id: &str) -> anyhow::Result<Client> {
    Ok(Client::connect(node.mqtt_port(), &login(version, user, id))?.0)
}

/// Returns the CONNACK code (0 means admitted). A refused connection must be closed.
fn code(node: &Lease, connect: &Connect) -> anyhow::Result<u8> {
    match Client::try_connect(node.mqtt_port(), connect)? {
        (mut client, Packet::ConnAck { code, session_present: false, .. }) if code != 0 => {
            assert_eq!(client.expect_close(CLOSE)?, []);
            Ok(code)
        }
        (_, Packet::ConnAck { code, .. }) => Ok(code),
        (_, other) => anyhow::bail!("{other:?}"),
    }
}

// A3, and [MQTT-3.1.4-2] [MQTT-3.2.2-6] [MQTT-3.2.2-7] [MQTT311-3.2.2-4] [MQTT311-3.2.2-5]
#[test]
fn login_without_the_correct_password_is_refused() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        assert_eq!(code(&node, &login(version, "ann", "right"))?, 0);
        let anonymous = Connect { version, ..Connect::new("anonymous") };
        let mut no_password = anonymous.clone();
        no_password.username = Some("ann".into());
        let wrong = [
            anonymous.clone(),
            no_password,
            anonymous.clone().login("ann", "bob-secret"),
            anonymous.clone().login("ann", ""),
            anonymous.clone().login("", ""),
            anonymous.clone().login("ANN", "ann-secret"),
            anonymous.clone().login("nobody", "ann-secret"),
            anonymous.login("watch", "watch-secret "),
        ];
        for connect in wrong {
            let code = code(&node, &connect)?;
            let right = match version {
                Version::V311 => [4, 5],
                Version::V5 => [0x86, 0x87],
            };
            assert!(right.contains(&code), "{version:?} {:?}: {code:#x}", connect.username);
        }
    }
    Ok(())
}

const REFUSED_FILTERS: [&str; 9] = [
    "$SYS/#",
    "$SYS/+",
    "$SYS/brokers",
    "$LINK/#",
    "$LINK/+/route/x",
    "$LINK/cluster/msg/x",
    "$share/g/$SYS/#",
    "$share/g/$LINK/#",
    "$share/g/$LINK/cluster/route/x",
];

// A4: catch-all ACL rules do not allow subscriptions to `$SYS` or `$LINK` topics.
#[test]
fn ordinary_clients_cannot_subscribe_to_sys_or_link_topics() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let mut client = client(&node, version, "ann", "below")?;
        for filter in REFUSED_FILTERS {
            let codes = client.subscribe_with(&[(filter, 0)], &[])?;
            let refused = if version == Version::V5 { 0x87 } else { 0x80 };
            assert_eq!(codes, [refused], "{version:?} {filter}");
        }
        client.expect_silence()?;
    }
    Ok(())
}

// A4, and [MQTT311-3.3.5-2]
#[test]
fn ordinary_clients_cannot_publish_to_sys_or_link_topics() -> anyhow::Result<()> {
    let node = node();
    let topics = ["$SYS/x", "$LINK/x", "$LINK/cluster/route/x", "$LINK/cluster/msg/x"];
    for version in VERSIONS {
        let mut watch = client(&node, version, "watch", "spy")?;
        // Subscribe to the exact topics, because other tests on this node publish below `$LINK/`.
        for topic in topics {
            watch.subscribe(topic, 0)?;
        }
        let mut ann = client(&node, version, "ann", "forger")?;
        for topic in topics {
            for qos in 0..=2 {
                for retain in [false, true] {
                    let id = ann.send_publish(topic, b"forged", qos, retain, &[])?;
                    let code = ann.finish_publish(id, qos)?;
                    // MQTT 3.1.1 cannot report a refusal, so the message is acknowledged and
                    // dropped.
                    let expected = if version == Version::V5 && qos > 0 { 0x87 } else { 0 };
                    assert_eq!(code, expected, "{version:?} {topic} QoS {qos}");
                }
            }
        }
        ann.expect_silence()?;
        watch.expect_silence()?;
        let mut late = client(&node, version, "watch", "late-spy")?;
        for topic in topics {
            late.subscribe(topic, 0)?;
        }
        late.expect_silence()?;
    }
    Ok(())
}

// A4: not even a superuser may set a will on a `$SYS` or `$LINK` topic.
#[test]
fn wills_on_sys_or_link_topics_are_refused_at_connect() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        for user in ["ann", "root"] {
            for topic in ["$SYS/x", "$LINK/cluster/msg/x", "$LINK/x"] {
                let connect = login(version, user, "undertaker").will(topic, b"x", 1, true);
                let expected = if version == Version::V5 { 0x87 } else { 5 };
                assert_eq!(code(&node, &connect)?, expected, "{version:?} {user} {topic}");
            }
        }
    }
    Ok(())
}

// A4, and [MQTT-4.7.2-1] [MQTT311-4.7.2-1]
#[test]
fn leading_wildcards_match_no_sys_or_link_topics_even_for_a_superuser() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let mut root = client(&node, version, "root", "wide")?;
        for filter in ["#", "+/#", "+/+", "+/cluster/#"] {
            root.subscribe(filter, 0)?;
        }
        let mut other = client(&node, version, "root", "other-root")?;
        other.publish_retained("$LINK/mine", b"x", 1)?;
        other.publish("wide/end", b"end", 1)?;
        loop {
            let message = root.received()?;
            assert!(!message.topic.starts_with('$'), "{message:?}");
            if message.topic == "wide/end" {
                break;
            }
        }
        let mut late = client(&node, version, "root", "late-root")?;
        late.subscribe("#", 0)?;
        late.publish("wide/late", b"end", 1)?;
        loop {
            let message = late.received()?;
            assert!(!message.topic.starts_with('$'), "{message:?}");
            if message.topic == "wide/late" {
                break;
            }
        }
        other.publish_retained("$LINK/mine", b"", 1)?;
    }
    Ok(())
}

// A5: one SUBSCRIBE may mix allowed and denied filters.
#[test]
fn filters_are_authorized_individually_and_denied_ones_are_not_stored() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let refused = if version == Version::V5 { 0x87 } else { 0x80 };
        let connect = login(version, "bob", "alone").persistent();
        let (mut bob, _) = Client::connect(node.mqtt_port(), &connect)?;
        let filters = [
            ("open/a", 1),
            ("secret/a", 1),
            ("$share/g/secret/a", 1),
            ("open/b", 1),
            ("$share/g/open/c", 1),
        ];
        let codes = bob.subscribe_with(&filters, &[])?;
        assert_eq!(codes, [1, refused, refused, 1, 1], "{version:?}");
        let first_refused = [("secret/b", 1), ("open/d", 1)];
        assert_eq!(bob.subscribe_with(&first_refused, &[])?, [refused, 1]);
        let mut ann = client(&node, version, "ann", "alone-pub")?;
        for _ in 0..2 {
            for topic in ["secret/a", "secret/b"] {
                let ack_code = ann.publish(topic, b"x", 1)?;
                assert_eq!(ack_code, if version == Version::V5 { 0x10 } else { 0 }, "{topic}");
            }
            bob.expect_silence()?;
            for topic in ["open/a", "open/b", "open/c", "open/d"] {
                ann.publish(topic, b"x", 1)?;
                assert!(
                    matches!(bob.message()?, Packet::Publish { topic: got, .. } if got == topic)
                );
            }
            // Resume the session, so that the next iteration checks that it did not store the
            // refused filters.
            bob.disconnect()?;
            let (back, present) = Client::connect(node.mqtt_port(), &connect)?;
            assert!(present);
            bob = back;
        }
        let clean = Connect { resume: false, ..login(version, "bob", "alone") };
        Client::connect(node.mqtt_port(), &clean)?.0.disconnect()?;
    }
    Ok(())
}

// A5: wildcard and shared filters must not bypass a deny rule.
#[test]
fn wildcard_and_shared_filters_on_denied_topics_are_refused() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let mut bob = client(&node, version, "bob", "wider")?;
        let refused = if version == Version::V5 { 0x87 } else { 0x80 };
        for filter in ["secret/#", "secret/+", "secret/+/a", "$share/g/secret/+"] {
            assert_eq!(bob.subscribe_with(&[(filter, 0)], &[])?, [refused], "{filter}");
        }
        assert_eq!(bob.subscribe_with(&[("read/only", 0)], &[])?, [0]);
        let ack_code = bob.publish("read/only", b"x", 1)?;
        assert_eq!(ack_code, if version == Version::V5 { 0x87 } else { 0 });
        bob.expect_silence()?;
    }
    Ok(())
}

// A6: the will topic is authorized at CONNECT.
#[test]
fn will_requires_publish_permission_for_its_topic() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let connect = login(version, "bob", "heir").will("secret/will", b"x", 1, false);
        let expected = if version == Version::V5 { 0x87 } else { 5 };
        assert_eq!(code(&node, &connect)?, expected);
        let connect = login(version, "bob", "heir").will("open/will", b"x", 1, false);
        let mut ann = client(&node, version, "ann", "mourner")?;
        ann.subscribe("open/will", 1)?;
        drop(Client::connect(node.mqtt_port(), &connect)?);
        assert_eq!(ann.payload()?, b"x");
    }
    Ok(())
}

// A6: a session belongs to the user who created it.
#[test]
fn another_user_cannot_take_over_a_session() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let owner = login(version, "ann", "house").persistent();
        let (mut ann, _) = Client::connect(node.mqtt_port(), &owner)?;
        ann.subscribe("house/t", 1)?;
        let expected = if version == Version::V5 { 0x87 } else { 5 };
        for clean in [false, true] {
            let thief = Connect { resume: !clean, ..login(version, "bob", "house") };
            assert_eq!(code(&node, &thief)?, expected, "{version:?} clean {clean}");
        }
        ann.expect_silence()?;
        ann.disconnect()?;
        let thief = Connect { resume: true, ..login(version, "bob", "house") };
        assert_eq!(code(&node, &thief)?, expected, "{version:?}, the owner is offline");
        let (mut ann, present) = Client::connect(node.mqtt_port(), &owner)?;
        assert!(present, "the session is untouched");
        ann.publish("house/t", b"x", 1)?;
        assert_eq!(ann.payload()?, b"x");
    }
    Ok(())
}

// A6: the ACL has a rule with the `${clientid}` placeholder.
#[test]
fn wildcards_or_slashes_in_a_client_id_do_not_widen_acl_rules() -> anyhow::Result<()> {
    let node = node();
    for version in VERSIONS {
        let refused = if version == Version::V5 { 0x87 } else { 0x80 };
        let connect = |id: &str| Connect { version, ..Connect::new(id) }.login("ann", "ann-secret");
        let (mut own, _) = Client::connect(node.mqtt_port(), &connect("own"))?;
        assert_eq!(own.subscribe_with(&[("ann/own/#", 0), ("ann/other/a", 0)], &[])?, [0, refused]);
        for id in ["+", "#", "other/#", "+/a", "other/..", "o/+/#"] {
            let Ok((mut client, _)) = Client::connect(node.mqtt_port(), &connect(id)) else {
                continue;
            };
            for filter in ["ann/other/a", "ann/+/a", "ann/#", "ann/other/#"] {
                let codes = client.subscribe_with(&[(filter, 0)], &[])?;
                assert_eq!(codes, [refused], "{id} {filter}");
            }
        }
    }
    Ok(())
}

/// The Argon2id hash of the password `secret`. Each verification uses 19 MiB.
const STORED: &str = "$argon2id$v=19$m=19456,t=2,p=1$ASNFZ4mrze8BI0VniavN7w$\
    AyBHjXKT6i0uwFvRxkeKaJ4K1Ir66t7M3JZFNDTdY/c";

#[test]
fn concurrent_argon2_logins_use_bounded_memory() -> anyhow::Result<()> {
    const CLIENTS: usize = 30;
    let dir = tempfile::tempdir()?;
    let config = "authentication = [{ bootstrap_file = \"users.csv\", bootstrap_type = hash
        password_hash_algorithm.name = argon2id }]\nlimits.memory_bytes = 64MB\n";
    let options = NodeOptions {
        name: "n1@127.0.0.1".into(),
        cluster: "logins".into(),
        config: Some(config.to_owned()),
        flags: vec!["--init".into()],
        ..NodeOptions::default()
    };
    let mut node = Node::new(dir.path(), options)?;
    let users: String = (0..CLIENTS).map(|n| format!("u{n},\"{STORED}\"\n")).collect();
    std::fs::write(dir.path().join("users.csv"), format!("user_id,password_hash\n{users}"))?;
    node.start()?;

    let port = node.mqtt_port();
    let clients = (0..CLIENTS).map(|n| {
        let connect = Connect::new(&format!("c{n}")).login(&format!("u{n}"), "secret");
        // A client whose login waited too long is refused, so retry.
        std::thread::spawn(move || {
            eventually(Duration::from_secs(120), || Client::connect(port, &connect).map(drop))
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.join().expect("no panic")?;
    }
    let pid = node.pid().context("the node runs")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let highest = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("VmHWM")?;
    let kib: usize = highest.trim().trim_end_matches("kB").trim().parse()?;
    // Hashing all 30 at once would need 570 MiB.
    assert!(kib < 400 << 10, "{} MiB", kib >> 10);
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let names = threads.filter_map(|it| std::fs::read_to_string(it.path().join("comm")).ok());
    assert!(names.filter(|name| name == "passwords\n").count() <= 1, "only one fits into 64 MB");
    // The node samples its memory once a second, and the thread keeps its memory for longer.
    std::thread::sleep(Duration::from_millis(1_500));
    assert!(!node.log().contains("memory usage crossed its threshold"), "{}", node.log());
    Ok(())
}

#[test]
fn acl_denial_is_logged_with_client_topic_and_rule() -> anyhow::Result<()> {
    let node = node();
    let mut bob = client(&node, Version::V311, "bob", "told")?;
    let with_will = login(Version::V311, "bob", "mourned").will("secret/will", b"x", 0, false);
    // The log is rate-limited and shared with other tests, so retry until the line appears.
    for (id, topic) in
        [("told", "secret/sent"), ("told", "secret/asked"), ("mourned", "secret/will")]
    {
        eventually(CLOSE, || {
            assert_eq!(bob.publish("secret/sent", b"x", 1)?, 0);
            assert_eq!(bob.subscribe_with(&[("secret/asked", 0)], &[])?, [0x80]);
            assert_eq!(code(&node, &with_will)?, 5);
            let log = node.log();
            let parts = [id, topic, "acl.conf:2"];
            let found = log.lines().any(|line| parts.iter().all(|part| line.contains(part)));
            anyhow::ensure!(found, "{parts:?} in {log}");
            Ok(())
        })?;
    }
    Ok(())
}
