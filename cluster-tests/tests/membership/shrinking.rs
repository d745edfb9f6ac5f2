//! Shrinking a cluster: members leave or die, and the last one continues alone.

use anyhow::Context;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, command, eventually, on_node};

use crate::{SETTLE, healthy, leader_and_others, members, name, node, refused, wipe};

// Scenario J5 of docs/dev/chaos.md.
#[test]
fn members_can_drain_with_a_redirect_and_leave_until_only_one_remains() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("shrinks", 3)?;
    let (leader, [other, last]) = leader_and_others(&cluster)?;
    let mut client = Client::simple(cluster.nodes[leader].mqtt_port(), "c")?;
    let redirect = ["--redirect-to", "10.0.0.9:1883"];
    let words = [&["cluster", "drain", "--timeout", "30s"], &redirect[..]].concat();
    on_node(&cluster.nodes[leader], &words, 0)?;
    let packets = format!("{:?}", client.expect_close(SETTLE)?);
    assert!(packets.contains("code: 156") && packets.contains("10.0.0.9:1883"), "{packets}");
    let (_, refusal) = Client::try_connect(cluster.nodes[leader].mqtt_port(), &Connect::new("d"))?;
    let refusal = format!("{refusal:?}");
    assert!(refusal.contains("code: 156") && refusal.contains("10.0.0.9:1883"), "{refusal}");
    on_node(&cluster.nodes[leader], &["cluster", "drain", "--cancel"], 0)?;
    Client::simple(cluster.nodes[leader].mqtt_port(), "c")?;

    for (gone, left) in [(leader, 2), (other, 1)] {
        on_node(&cluster.nodes[gone], &["cluster", "leave", "--yes", "--timeout", "30s"], 0)?;
        let (code, log) = cluster.nodes[gone].wait_exit(SETTLE)?;
        assert_eq!(code, Some(0), "{log}");
        healthy(&cluster.nodes[last])?;
        assert_eq!(members(&cluster.nodes[last])?.len(), left);
    }
    let (_, refusal) = on_node(&cluster.nodes[last], &["cluster", "leave", "--yes"], 1)?;
    assert!(refusal.contains("only member that votes"), "{refusal}");
    Client::simple(cluster.nodes[last].mqtt_port(), "e").map(drop)
}

// Scenarios J5 and J7 of docs/dev/chaos.md.
#[test]
fn last_survivor_continues_alone_only_after_cluster_recover() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("last", 3)?;
    let connect = Connect::new("keeper").persistent();
    let (mut keeper, _) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    keeper.subscribe("q", 1)?;
    keeper.disconnect()?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "p")?;
    assert_eq!(publisher.publish("q", b"kept", 1)?, 0);
    assert!(publisher.publish_retained("r", b"retained", 1)? < 0x80);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();

    // Without a majority, members can be neither removed nor added.
    let survivor = &cluster.nodes[0];
    let (_, refusal) =
        on_node(survivor, &["cluster", "remove", &name(2), "--yes", "--timeout", "30s"], 1)?;
    assert!(refusal.contains("majority"), "{refusal}");
    let dir = tempfile::tempdir()?;
    let seed = survivor.addresses().cluster.to_string();
    let mut fourth =
        node(dir.path(), 4, "last", &["--dev", "--join", &seed, "--join-timeout", "2s"])?;
    fourth.spawn()?;
    refused(&mut fourth, "no leader with a quorum")?;
    assert_eq!(members(survivor)?.len(), 3);

    let folder = survivor.data_dir().display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &folder];
    let (_, runs) = command(&recover, &[], b"", 1)?;
    assert!(runs.contains("another process uses"), "{runs}");
    cluster.nodes[0].stop()?;
    let (shown, _) = command(&recover, &[], b"", 0)?;
    assert!(shown.contains("n2@127.0.0.1, n3@127.0.0.1"), "{shown}");
    command(&[&recover[..], &["--yes"]].concat(), &[], b"", 0)?;
    cluster.nodes[0].start()?;
    healthy(&cluster.nodes[0])?;
    assert_eq!(members(&cluster.nodes[0])?, [name(1)]);
    let (mut keeper, present) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    assert!(present);
    assert_eq!(keeper.payload()?, b"kept");
    keeper.subscribe("r", 1)?;
    assert_eq!(keeper.payload()?, b"retained");

    // Restart a member that `cluster recover` dropped. It cannot rejoin until its data folder is
    // wiped.
    cluster.nodes[1].spawn()?;
    eventually(SETTLE, || {
        let log = cluster.nodes[1].log();
        log.contains("no majority of its cluster answers").then_some(()).context(log)
    })?;
    assert_eq!(members(&cluster.nodes[0])?, [name(1)]);
    cluster.nodes[1].kill();
    wipe(&cluster.nodes[1])?;
    cluster.nodes[1].start()?;
    healthy(&cluster.nodes[1])?;
    assert_eq!(members(&cluster.nodes[0])?, [name(1), name(2)]);
    Ok(())
}
