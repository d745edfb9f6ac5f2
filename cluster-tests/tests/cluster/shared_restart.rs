//! Messages for a shared group with a member on a node that dies (docs/guarantees.md).

use std::time::Duration;

use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, NodeOptions, eventually};

const MESSAGES: u8 = 30;
const SETTLE: Duration = Duration::from_secs(20);

fn join(cluster: &Cluster, node: usize, name: &str, filter: &str) -> anyhow::Result<Client> {
    let connect = Connect::new(name).persistent();
    let (mut member, _) = Client::connect(cluster.nodes[node].mqtt_port(), &connect)?;
    member.subscribe(filter, 1)?;
    Ok(member)
}

/// Waits until node `by` sees `node` as down. From then on, messages for it are spooled
/// immediately.
fn wait_until_down(cluster: &Cluster, by: usize, node: usize) -> anyhow::Result<()> {
    let name = &cluster.nodes[node].options.name;
    eventually(SETTLE, || {
        let nodes = cluster.nodes[by].rest().get("/nodes")?.expect(200)?;
        let row = nodes.as_array().and_then(|rows| rows.iter().find(|row| row["node"] == **name));
        anyhow::ensure!(row.is_none_or(|row| row["node_status"] != "running"), "{nodes}");
        Ok(())
    })
}

fn numbers(count: u8) -> Vec<Vec<u8>> {
    (0..count).map(|number| vec![number]).collect()
}

/// Collects at least `count` payloads from all members, sorted. A crash may cause QoS 1 duplicates.
fn collect_sorted(members: &mut [Client], count: u8) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut got: Vec<Vec<u8>> = Vec::new();
    eventually(SETTLE, || {
        for member in &mut *members {
            got.extend(member.payloads_until_silence()?);
        }
        got.sort_unstable();
        anyhow::ensure!(got.len() >= usize::from(count), "{got:?}");
        Ok(got.clone())
    })
}

// Found by the chaos suite. The member's journal holds acknowledgements of earlier messages, which
// must not be applied to the messages that arrive after the restart.
#[test]
fn spooled_group_messages_survive_repeated_crashes_of_the_member_node() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("trio", 3, &NodeOptions::without_copies())?;
    let mut member = join(&cluster, 2, "m2", "$share/g/job")?;
    let mut publisher = Client::simple(cluster.nodes[1].mqtt_port(), "pub")?;
    for number in 0..MESSAGES {
        assert_eq!(publisher.publish("job", &[number], 1)?, 0);
        assert_eq!(member.payload()?, [number]);
    }
    cluster.nodes[2].kill();
    for number in 0..MESSAGES {
        assert_eq!(publisher.publish("job", &[number], 1)?, 0);
    }
    // Kill the node while it receives the spooled messages, before any client has connected.
    for pause_ms in [0, 5, 20, 60, 150] {
        cluster.nodes[2].start()?;
        std::thread::sleep(Duration::from_millis(pause_ms));
        cluster.nodes[2].kill();
    }
    cluster.nodes[2].start()?;
    let connect = Connect::new("m2").persistent();
    let (member, present) = Client::connect(cluster.nodes[2].mqtt_port(), &connect)?;
    assert!(present);
    let mut got = collect_sorted(&mut [member], MESSAGES)?;
    got.dedup();
    assert_eq!(got, numbers(MESSAGES));
    Ok(())
}

#[test]
fn shared_group_skips_the_member_on_a_dead_node() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("trio", 3, &NodeOptions::without_copies())?;
    let mut members = Vec::new();
    for node in 0..3 {
        members.push(join(&cluster, node, &format!("m{node}"), "$share/g/job")?);
    }
    // The only member of this group is on the node that will be killed.
    let _ = join(&cluster, 2, "single", "$share/h/task")?;
    let mut publisher = Client::simple(cluster.nodes[1].mqtt_port(), "pub")?;
    cluster.nodes[2].kill();
    members.truncate(2);
    wait_until_down(&cluster, 1, 2)?;
    for number in 0..MESSAGES {
        assert_eq!(publisher.publish("job", &[number], 1)?, 0, "message {number}");
        assert_eq!(publisher.publish("task", &[number], 1)?, 0, "task {number}");
    }
    assert_eq!(
        collect_sorted(&mut members, MESSAGES)?,
        numbers(MESSAGES),
        "each once, with a node down"
    );

    // Reconnect the group's only member on another node. The messages spooled for it must follow it
    // there.
    let connect = Connect::new("single").persistent();
    let (single, present) = Client::connect(cluster.nodes[0].mqtt_port(), &connect)?;
    assert!(present);
    let mut got = collect_sorted(&mut [single], MESSAGES)?;
    got.dedup();
    assert_eq!(got, numbers(MESSAGES));
    Ok(())
}

// Regression test: a group member reconnected while its unacknowledged messages were on their way
// to another member. Its session was journaled without them, so a crash lost them.
#[test]
fn messages_on_their_way_to_another_group_member_survive_a_reconnect_and_a_crash()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("trio", 3, &NodeOptions::without_copies())?;
    let leader = cluster.leader()?;
    let (here, there) = ((leader + 1) % 3, (leader + 2) % 3);
    let connect = Connect::new("comes-back").persistent();
    let (mut member, _) = Client::connect(cluster.nodes[here].mqtt_port(), &connect)?;
    member.subscribe("$share/g/job", 1)?;
    let mut publisher = Client::simple(cluster.nodes[here].mqtt_port(), "pub")?;
    for number in 0..MESSAGES {
        assert_eq!(publisher.publish("job", &[number], 1)?, 0);
    }
    drop(join(&cluster, there, "other", "$share/g/job")?);
    // Block all forwarding to the other member's node.
    let actions = serde_json::json!({ "actions": "pause" });
    cluster.nodes[here].rest().put("/debug/fail-points/peers::queue", &actions)?.expect(204)?;
    drop(member);
    // Reconnect several times, so that one reconnect comes after the node has noticed the closed
    // connection and begun to pass the messages to the other member.
    for _ in 0..5 {
        drop(Client::connect(cluster.nodes[here].mqtt_port(), &connect)?);
    }
    cluster.nodes[here].kill();
    cluster.nodes[here].start()?;
    let mut members = Vec::new();
    for (node, name) in [(here, "comes-back"), (there, "other")] {
        let connect = Connect::new(name).persistent();
        members.push(Client::connect(cluster.nodes[node].mqtt_port(), &connect)?.0);
    }
    let mut got = collect_sorted(&mut members, MESSAGES)?;
    got.dedup();
    assert_eq!(got, numbers(MESSAGES));
    Ok(())
}
