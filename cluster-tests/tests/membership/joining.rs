//! Joins that are interrupted, because the seed node crashes or the joining node is removed.

use cluster_tests::harness::{Cluster, Node, NodeOptions, eventually, on_node};
use serde_json::json;

use crate::{SETTLE, healthy, leader_and_others, members, name, refused};

fn stop_at(node: &Node, step: &str) -> anyhow::Result<()> {
    let sleep = json!({ "actions": "sleep(60000)" });
    node.rest().put(&format!("/debug/fail-points/{step}"), &sleep)?.expect(204).map(drop)
}

fn joiner(
    dir: &std::path::Path,
    number: usize,
    seeds: &[&Node],
    timeout: &str,
) -> anyhow::Result<Node> {
    let seeds: Vec<_> = seeds.iter().map(|node| node.addresses().cluster.to_string()).collect();
    let flags = ["--dev", "--join", &seeds.join(","), "--join-timeout", timeout];
    let options = NodeOptions {
        name: name(number),
        cluster: "seed-dies".to_owned(),
        flags: flags.map(str::to_owned).to_vec(),
        ..NodeOptions::default()
    };
    Node::new(&dir.join(format!("n{number}")), options)
}

// Scenario J3 of docs/dev/chaos.md.
#[test]
fn join_completes_or_fails_cleanly_when_the_seed_crashes() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::start("seed-dies", 3)?;

    // The only seed dies before the join is committed: the node does not become a member.
    let (leader, [other, _]) = leader_and_others(&cluster)?;
    stop_at(&cluster.nodes[leader], "join::asked")?;
    let mut fourth = joiner(dir.path(), 4, &[&cluster.nodes[leader]], "3s")?;
    fourth.spawn()?;
    let asks = |node: &Node, who: &str| {
        eventually(SETTLE, || {
            let log = node.log();
            let found = log.lines().any(|l| l.contains("asks to be a member") && l.contains(who));
            anyhow::ensure!(found, "{who} did not ask");
            Ok(())
        })
    };
    asks(&cluster.nodes[leader], &name(4))?;
    cluster.nodes[leader].kill();
    refused(&mut fourth, "no member let this node in")?;
    assert_eq!(members(&cluster.nodes[other])?.len(), 3);
    cluster.nodes[leader].start()?;
    healthy(&cluster.nodes[other])?;

    // Kill the seed node after the join is committed but before the seed replies. The joining node
    // must exit, and the operator can remove it from the cluster.
    let (leader, [other, _]) = leader_and_others(&cluster)?;
    stop_at(&cluster.nodes[leader], "join::added")?;
    let mut fifth = joiner(dir.path(), 5, &[&cluster.nodes[leader]], "3s")?;
    fifth.spawn()?;
    eventually(SETTLE, || {
        anyhow::ensure!(members(&cluster.nodes[other])?.contains(&name(5)), "not added yet");
        Ok(())
    })?;
    cluster.nodes[leader].kill();
    refused(&mut fifth, "no member let this node in")?;
    eventually(SETTLE, || {
        on_node(&cluster.nodes[other], &["cluster", "remove", &name(5), "--yes"], 0)
    })?;
    cluster.nodes[leader].start()?;
    healthy(&cluster.nodes[other])?;
    assert_eq!(members(&cluster.nodes[other])?.len(), 3);

    // With a second seed, the join completes although the first seed dies.
    let (leader, [other, _]) = leader_and_others(&cluster)?;
    stop_at(&cluster.nodes[leader], "join::added")?;
    let seeds = [&cluster.nodes[leader], &cluster.nodes[other]];
    let mut sixth = joiner(dir.path(), 6, &seeds, "60s")?;
    sixth.spawn()?;
    asks(&cluster.nodes[leader], &name(6))?;
    cluster.nodes[leader].kill();
    sixth.wait_ready()?;
    assert!(members(&cluster.nodes[other])?.contains(&name(6)));
    Ok(())
}

// Scenario J3 of docs/dev/chaos.md. The removed node must not wait for the Raft log forever.
#[test]
fn node_removed_before_it_receives_the_raft_log_exits() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = Cluster::start("seed-dies", 1)?;
    let leader = &cluster.nodes[0];
    let mut second = joiner(dir.path(), 2, &[leader], "60s")?;
    // Advertise an unreachable address, so that the leader cannot send its log to this node.
    second.options.flags.extend(["--advertise-cluster", "127.0.0.1:1"].map(str::to_owned));
    second.spawn()?;
    eventually(SETTLE, || {
        anyhow::ensure!(second.log().contains("this node was let in"), "not admitted yet");
        Ok(())
    })?;
    eventually(SETTLE, || {
        anyhow::ensure!(leader.rest().nodes_with_alarm("member_unreachable")? == [name(2)]);
        Ok(())
    })?;
    on_node(leader, &["cluster", "remove", &name(2), "--yes"], 0)?;
    refused(&mut second, "was removed from this cluster")
}
