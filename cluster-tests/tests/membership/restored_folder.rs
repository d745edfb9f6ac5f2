//! A member that is restored from an old copy of its data folder does not vote until it has caught
//! up.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::harness::{Cluster, Node, eventually, on_node};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::{SETTLE, agree, healthy, leader_and_others, wipe, write};

const ADVICE: &str = "does not vote until it has caught up with a leader";

fn backup_of(node: &Node) -> PathBuf {
    node.data_dir().with_extension("backup")
}

fn back_up(node: &Node) -> Result<()> {
    let copied = Command::new("cp").arg("-a").arg(node.data_dir()).arg(backup_of(node)).status()?;
    ensure!(copied.success(), "the folder was not copied");
    Ok(())
}

fn back_up_stopped(node: &mut Node) -> Result<()> {
    node.stop()?;
    back_up(node)?;
    node.start()?;
    healthy(node)
}

/// Copies the folder as a disk snapshot would, so the node keeps its incarnation.
fn back_up_running(node: &Node) -> Result<()> {
    node.signal(Signal::SIGSTOP)?;
    back_up(node)?;
    node.signal(Signal::SIGCONT)
}

fn restore(node: &mut Node) -> Result<()> {
    node.kill();
    wipe(node)?;
    Ok(std::fs::rename(backup_of(node), node.data_dir())?)
}

fn view(node: &Node) -> Result<Value> {
    node.rest().get("/cluster")?.expect(200)
}

fn describe(node: &Node, text: &str) -> Result<()> {
    let body = json!({ "description": text });
    eventually(SETTLE, || node.rest().put("/cluster", &body)?.expect(200).map(drop))
}

fn wait_for_log(node: &Node, text: &str) -> Result<()> {
    eventually(SETTLE, || {
        ensure!(node.log().contains(text), "no {text:?} in:\n{}", node.log());
        Ok(())
    })
}

/// Writes entries until `witness` has stored reports on some of them from the other voters.
fn write_until_reported(cluster: &Cluster, witness: &Node) -> Result<()> {
    let file = witness.data_dir().join("raft/progress");
    // The voters report independently, so wait for several rounds.
    for _ in 0..4 {
        let before = std::fs::read(&file).ok();
        write(&cluster.nodes[0], 1)?;
        eventually(SETTLE, || {
            ensure!(std::fs::read(&file).ok() != before, "no report has arrived");
            Ok(())
        })?;
    }
    Ok(())
}

/// Waits until both nodes say why they have no leader, and checks that this lasts several election timeouts.
fn elections_fail(candidate: &Node, restored: &Node) -> Result<()> {
    let have_no_leader = || {
        [candidate, restored].into_iter().try_for_each(|node| {
            let ready = node.rest().get("/readyz")?;
            ensure!(ready.status == 503 && ready.text.contains(ADVICE), "{}", ready.text);
            Ok(())
        })
    };
    wait_for_log(candidate, ADVICE)?;
    wait_for_log(restored, ADVICE)?;
    eventually(SETTLE, have_no_leader)?;
    (0..20).try_for_each(|_| {
        std::thread::sleep(Duration::from_millis(100));
        have_no_leader()
    })
}

/// Commits a change on two members, restores one of them, and starts it with only the third.
fn change_survives_the_restore(
    cluster: &mut Cluster,
    [current, restored, lagging]: [usize; 3],
) -> Result<()> {
    let nodes = &mut cluster.nodes;
    nodes[lagging].stop()?;
    describe(&nodes[current], "on two members")?;
    nodes[current].kill();
    restore(&mut nodes[restored])?;
    nodes[restored].spawn()?;
    nodes[lagging].spawn()?;
    elections_fail(&nodes[lagging], &nodes[restored])?;

    // Without its witness, only the restored member's own folder can tell it to keep waiting.
    nodes[lagging].kill();
    nodes[restored].kill();
    nodes[restored].spawn()?;
    wait_for_log(&nodes[restored], ADVICE)?;
    std::fs::remove_file(nodes[lagging].data_dir().join("raft/progress"))?;
    nodes[lagging].spawn()?;
    elections_fail(&nodes[lagging], &nodes[restored])?;

    nodes[current].spawn()?;
    nodes.iter_mut().try_for_each(Node::wait_ready)?;
    for node in &*nodes {
        assert_eq!(view(node)?["description"], "on two members");
    }

    // The restored member votes again, so it forms a majority with either of the others.
    wait_for_log(&nodes[restored], "votes again")?;
    nodes.iter_mut().for_each(Node::kill);
    nodes[restored].spawn()?;
    nodes[lagging].start()?;
    write(&nodes[lagging], 1)
}

#[test]
fn member_restored_from_a_stopped_copy_does_not_elect_a_lagging_member() -> Result<()> {
    let mut cluster = Cluster::start("restored", 3)?;
    let (leader, [restored, lagging]) = leader_and_others(&cluster)?;
    back_up_stopped(&mut cluster.nodes[restored])?;
    write_until_reported(&cluster, &cluster.nodes[lagging])?;
    change_survives_the_restore(&mut cluster, [leader, restored, lagging])
}

#[test]
fn leader_restored_from_a_running_copy_does_not_elect_a_lagging_member() -> Result<()> {
    let mut cluster = Cluster::start("restored", 3)?;
    let (restored, [current, lagging]) = leader_and_others(&cluster)?;
    back_up_running(&cluster.nodes[restored])?;
    write_until_reported(&cluster, &cluster.nodes[lagging])?;
    change_survives_the_restore(&mut cluster, [current, restored, lagging])
}

#[test]
fn cluster_status_explains_that_a_restored_member_blocks_the_election() -> Result<()> {
    let mut cluster = Cluster::start("restored", 3)?;
    let (leader, [restored, other]) = leader_and_others(&cluster)?;
    back_up_stopped(&mut cluster.nodes[restored])?;
    write_until_reported(&cluster, &cluster.nodes[other])?;
    let (leader, survivor) =
        if cluster.leader()? == other { (other, leader) } else { (leader, other) };
    cluster.nodes[leader].kill();
    restore(&mut cluster.nodes[restored])?;
    cluster.nodes[restored].spawn()?;
    let name = &cluster.nodes[restored].options.name;
    eventually(SETTLE, || {
        let (status, _) = on_node(&cluster.nodes[survivor], &["cluster", "status"], 0)?;
        ensure!(status.contains(&format!("{ADVICE}: {name}")), "{status}");
        Ok(())
    })
}

#[test]
fn restored_member_of_two_elects_the_other_and_catches_up() -> Result<()> {
    let mut cluster = Cluster::start("restored", 2)?;
    back_up_stopped(&mut cluster.nodes[1])?;
    write_until_reported(&cluster, &cluster.nodes[0])?;
    describe(&cluster.nodes[0], "after the backup")?;
    cluster.nodes[0].kill();
    restore(&mut cluster.nodes[1])?;
    cluster.nodes.iter_mut().try_for_each(Node::spawn)?;
    cluster.nodes.iter_mut().try_for_each(Node::wait_ready)?;
    wait_for_log(&cluster.nodes[1], "votes again")?;
    assert_eq!(view(&cluster.nodes[1])?["description"], "after the backup");
    agree(&cluster.nodes.iter().collect::<Vec<_>>())
}
