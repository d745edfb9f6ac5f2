//! Session replication when nodes crash, pause, run out of disk space, or restart with missing
//! data.

use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{Cluster, Node, NodeOptions, WAIT_TIMEOUT, eventually, on_node};
use nix::sys::signal::Signal;

use crate::{
    PUBREC, collect, destroy, is_elsewhere, offline_session, publish, under_load, wait_for_home,
};

#[test]
fn offline_session_gets_messages_from_before_and_after_the_loss_of_its_node() -> anyhow::Result<()>
{
    let mut cluster = Cluster::start("outlives", 3)?;
    offline_session(&cluster.nodes[0], "s")?;
    publish(&cluster.nodes[0], "s", 0..20)?;
    destroy(&mut cluster.nodes[0])?;
    publish(&cluster.nodes[1], "s", 20..40)?;
    publish(&cluster.nodes[2], "s", 40..60)?;
    let home = wait_for_home(&cluster.nodes[1], "n1", |home| home["state"] == "degraded")?;
    let client = cluster.nodes[2].rest().get("/clients/s")?.expect(200)?;
    assert_eq!(client["node"], home["server"]);
    collect(&cluster.nodes[2], "s", 0..60)?;
    eventually(WAIT_TIMEOUT, || {
        cluster.nodes[1].rest().get("/alarms")?.expect_text(200, "session_copies_missing")
    })
}

#[test]
fn crashing_each_node_in_turn_delivers_qos_2_exactly_once() -> anyhow::Result<()> {
    under_load(&mut Cluster::start("in-turn", 3)?, |cluster, load| {
        for (place, away_ms) in [(0, 0), (1, 1_500), (2, 400)] {
            cluster.nodes[place].kill();
            load.pause(Duration::from_millis(away_ms))?;
            cluster.nodes[place].start()?;
            cluster.wait_for_copies()?;
        }
        Ok(())
    })
}

#[test]
fn paused_primary_is_fenced_after_a_failover() -> anyhow::Result<()> {
    under_load(&mut Cluster::start("wakes", 3)?, |cluster, load| {
        cluster.nodes[1].signal(Signal::SIGSTOP)?;
        wait_for_home(&cluster.nodes[0], "n2", is_elsewhere)?;
        cluster.nodes[1].signal(Signal::SIGCONT)?;
        cluster.wait_for_copies()?;
        load.wait_running()
    })
}

#[test]
fn loss_of_a_mirror_does_not_affect_clients() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("mirror", 3)?;
    let (mut client, _) =
        Client::connect(cluster.nodes[0].mqtt_port(), &Connect::new("s").persistent())?;
    client.subscribe("s", 2)?;
    destroy(&mut cluster.nodes[2])?;
    publish(&cluster.nodes[1], "s", 7..8)?;
    assert_eq!(client.payload()?, [7]);
    client.expect_silence()
}

#[test]
fn publish_is_acknowledged_only_once_two_disks_have_it() -> anyhow::Result<()> {
    let cluster = Cluster::start("one-disk", 3)?;
    offline_session(&cluster.nodes[0], "s")?;
    let mut publisher = Client::simple(cluster.nodes[1].mqtt_port(), "p")?;
    cluster.nodes[1..].iter().try_for_each(|node| node.fail_point("homes::mirror", "pause"))?;
    let id = publisher.send_publish("s", &[0], 1, false, &[])?;
    ensure!(publisher.receive(Duration::from_secs(3)).is_err(), "acknowledged too early");
    cluster.nodes[2].fail_point("homes::mirror", "off")?;
    assert_eq!(publisher.finish_publish(id, 1)?, 0);
    // Wait until the home's status reports that the second mirror, which is still blocked, was
    // dropped from the in-sync mirrors for being too slow.
    wait_for_home(&cluster.nodes[0], "n1", |home| home["advice"].to_string().contains("too slow"))?;
    collect(&cluster.nodes[0], "s", 0..1)
}

#[test]
fn full_disk_on_a_mirror_or_primary_loses_no_message() -> anyhow::Result<()> {
    let cluster = Cluster::start("full", 3)?;
    offline_session(&cluster.nodes[0], "copied")?;
    offline_session(&cluster.nodes[2], "served")?;
    cluster.nodes[2].fail_point("disk::write", "return(full)")?;
    publish(&cluster.nodes[1], "copied", 0..10)?;
    wait_for_home(&cluster.nodes[0], "n1", |home| home["advice"].to_string().contains("space"))?;
    publish(&cluster.nodes[1], "served", 0..10)?;
    cluster.nodes[2].fail_point("disk::write", "off")?;
    wait_for_home(&cluster.nodes[0], "n3", |home| home["state"] == "ok" && !is_elsewhere(home))?;
    ["copied", "served"].iter().try_for_each(|name| collect(&cluster.nodes[2], name, 0..10))
}

// P2: the mirror knows only what the primary has written.
#[test]
fn primary_with_a_full_disk_releases_no_qos_2_message_that_a_mirror_would_repeat()
-> anyhow::Result<()> {
    let cluster = Cluster::start("repeats", 3)?;
    let connect = Connect::new("s").persistent();
    let (mut client, _) = Client::connect(cluster.nodes[2].mqtt_port(), &connect)?;
    client.subscribe("s", 2)?;
    publish(&cluster.nodes[0], "s", 0..1)?;
    let id = client.read_publish()?.id;
    cluster.nodes[2].fail_point("disk::write", "return(full)")?;
    client.ack(PUBREC, id)?;
    let last = client.expect_close(WAIT_TIMEOUT)?;
    ensure!(last.iter().all(|it| !matches!(it, Packet::Ack { .. })), "released: {last:?}");
    let port = cluster.nodes[0].mqtt_port();
    let (mut client, _) = eventually(WAIT_TIMEOUT, || Client::connect(port, &connect))?;
    let again = client.read_publish()?;
    assert_eq!((again.id, again.dup), (id, true));
    Ok(())
}

#[test]
fn primary_with_a_hanging_disk_fails_over() -> anyhow::Result<()> {
    let cluster = Cluster::start("hangs", 3)?;
    offline_session(&cluster.nodes[2], "s")?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "p")?;
    cluster.nodes[2].fail_point("store::round", "pause")?;
    let id = publisher.send_publish("s", &[0], 2, false, &[])?;
    wait_for_home(&cluster.nodes[0], "n3", is_elsewhere)?;
    assert_eq!(publisher.finish_publish(id, 2)?, 0);
    collect(&cluster.nodes[1], "s", 0..1)
}

#[test]
fn partially_synced_mirror_is_not_promoted() -> anyhow::Result<()> {
    let slow =
        NodeOptions { config: Some("session.copy_rate = 64KB".into()), ..NodeOptions::default() };
    let mut cluster = Cluster::start_with("half", 3, &slow)?;
    ["large", "s"].iter().try_for_each(|name| offline_session(&cluster.nodes[0], name))?;
    cluster.nodes[2].kill();
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "p")?;
    for _ in 0..20 {
        publisher.publish("large", &vec![1; 400_000], 1)?;
    }
    publish(&cluster.nodes[0], "s", 0..5)?;
    cluster.nodes[1].kill();
    std::fs::remove_dir_all(cluster.nodes[1].data_dir().join("homes"))?;
    cluster.nodes[1].start()?;
    wait_for_home(&cluster.nodes[0], "n1", |home| {
        home["copies"][1]["progress"].as_f64() > Some(0.0)
    })?;
    cluster.nodes[0].kill();
    cluster.nodes.iter_mut().try_for_each(|node| node.write_config(""))?;
    cluster.nodes[2].start()?;
    ensure!(
        Client::connect(cluster.nodes[1].mqtt_port(), &Connect::new("s").persistent()).is_err()
    );
    cluster.nodes[0].start()?;
    cluster.wait_for_copies()?;
    collect(&cluster.nodes[1], "s", 0..5)
}

/// Kills all nodes, applies `damage` to the first one, and starts all of them concurrently.
fn restart_all(
    cluster: &mut Cluster,
    damage: impl FnOnce(&Node) -> std::io::Result<()>,
) -> anyhow::Result<()> {
    cluster.nodes.iter_mut().for_each(Node::kill);
    damage(&cluster.nodes[0])?;
    start_all(&mut cluster.nodes)
}

fn start_all(nodes: &mut [Node]) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let starts: Vec<_> = nodes.iter_mut().map(|node| scope.spawn(|| node.start())).collect();
        starts.into_iter().try_for_each(|start| cluster_tests::streams::joined(start.join()))
    })
}

#[test]
fn primary_with_an_old_backup_or_no_journal_does_not_overwrite_its_mirrors() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("backup", 3)?;
    offline_session(&cluster.nodes[0], "s")?;
    publish(&cluster.nodes[0], "s", 0..5)?;
    let backup = cluster.nodes[0].data_dir().with_extension("backup");
    restart_all(&mut cluster, |node| {
        Command::new("cp").arg("-a").arg(node.data_dir()).arg(&backup).status().map(drop)
    })?;
    cluster.wait_for_copies()?;
    publish(&cluster.nodes[0], "s", 5..10)?;
    let alarms = cluster.nodes[1].rest().get("/alarms")?.text;
    ensure!(!alarms.contains("data_folder_restored"), "false alarm after a restart: {alarms}");
    restart_all(&mut cluster, |node| {
        std::fs::remove_dir_all(node.data_dir())?;
        std::fs::rename(&backup, node.data_dir())
    })?;
    eventually(WAIT_TIMEOUT, || {
        let (status, _) = on_node(&cluster.nodes[1], &["cluster", "status"], 0)?;
        ensure!(status.contains("Alarm data_folder_restored on n1"), "{status}");
        Ok(())
    })?;
    cluster.wait_for_copies()?;
    publish(&cluster.nodes[0], "s", 10..15)?;
    restart_all(&mut cluster, |node| std::fs::remove_dir_all(node.data_dir().join("sessions")))?;
    cluster.wait_for_copies()?;
    collect(&cluster.nodes[0], "s", 0..15)
}

#[test]
fn restarted_majority_of_nodes_serves_sessions_whichever_node_stopped_last() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("majority", 3)?;
    offline_session(&cluster.nodes[0], "s")?;
    cluster.nodes[0].stop()?;
    publish(&cluster.nodes[1], "s", 0..5)?;
    cluster.nodes[1..].iter_mut().try_for_each(Node::stop)?;
    start_all(&mut cluster.nodes[..2])?;
    wait_for_home(&cluster.nodes[0], "n1", |home| {
        home["state"] == "degraded" && !is_elsewhere(home)
    })?;
    collect(&cluster.nodes[0], "s", 0..5)
}

#[test]
fn mirrors_are_compacted_and_a_lagging_mirror_resyncs_fully() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("cleaned", 3)?;
    offline_session(&cluster.nodes[0], "s")?;
    publish(&cluster.nodes[0], "s", 0..5)?;
    let (mut busy, _) =
        Client::connect(cluster.nodes[0].mqtt_port(), &Connect::new("busy").persistent())?;
    busy.subscribe("busy", 1)?;
    cluster.nodes[2].kill();
    for _ in 0..120 {
        busy.publish("busy", &vec![1; 900_000], 1)?;
        busy.payload()?;
    }
    let mut bytes = 0;
    for copy in cluster.nodes[1].data_dir().join("homes").read_dir()? {
        bytes += copy?
            .path()
            .read_dir()?
            .flatten()
            .flat_map(|file| file.metadata())
            .map(|it| it.len())
            .sum::<u64>();
    }
    ensure!(bytes < 72 << 20, "the copies of 108 MB that were delivered take {bytes} bytes");
    cluster.nodes[2].start()?;
    cluster.wait_for_copies()?;
    // Delete the journal and the other mirror's copy, so that only the rebuilt copy remains.
    let second = cluster.nodes[1].data_dir().join("homes");
    restart_all(&mut cluster, |node| {
        std::fs::remove_dir_all(second)?;
        std::fs::remove_dir_all(node.data_dir().join("sessions"))
    })?;
    cluster.wait_for_copies()?;
    collect(&cluster.nodes[1], "s", 0..5)
}
