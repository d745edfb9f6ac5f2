//! Shared groups behave the same whichever homes their members and publishers have.

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Node, WAIT_TIMEOUT, eventually};

use crate::{offline_session, with};

const GROUP: &str = "$share/g/job";
const JOBS: usize = 64;
const WINDOW: usize = 16;

fn start(size: usize, strategy: &str) -> Result<Cluster> {
    let config = format!(
        "session {{ home_size = 2, balance = false }}\n\
         mqtt {{ shared_subscription_strategy = {strategy}, max_mqueue_len = {JOBS} }}"
    );
    Cluster::start_with("groups", size, &with(&config))
}

fn connect(node: &Node, name: &str) -> Result<Client> {
    Ok(Client::connect(node.mqtt_port(), &Connect::new(name).persistent())?.0)
}

fn member(node: &Node, name: &str) -> Result<Client> {
    let mut client = connect(node, name)?;
    client.subscribe(GROUP, 1)?;
    Ok(client)
}

/// Publishes [`JOBS`] messages, checks that each arrives once, and returns the members that got any.
fn receivers(publisher: &mut Client, members: &mut [Client], qos: u8) -> Result<Vec<usize>> {
    for _ in 0..JOBS / WINDOW {
        for id in [(); WINDOW].map(|()| publisher.send_publish("job", b"", qos, false, &[])) {
            ensure!(publisher.finish_publish(id?, qos)? == 0);
        }
    }
    let mut shares = vec![0; members.len()];
    eventually(WAIT_TIMEOUT, || {
        for (share, member) in shares.iter_mut().zip(&mut *members) {
            *share += member.payloads_until_silence()?.len();
        }
        ensure!(shares.iter().sum::<usize>() == JOBS, "{shares:?}");
        Ok((0..shares.len()).filter(|at| shares[*at] > 0).collect())
    })
}

#[test]
fn local_shares_among_all_homes_of_a_node() -> Result<()> {
    let cluster = start(1, "local")?;
    let node = &cluster.nodes[0];
    let mut members = [member(node, "a")?, member(node, "b")?, member(node, "c")?];
    let mut publisher = Client::simple(node.mqtt_port(), "")?;
    assert_eq!(receivers(&mut publisher, &mut members, 1)?, [0, 1, 2]);
    Ok(())
}

#[test]
fn local_follows_the_connections_of_relayed_members_and_publishers() -> Result<()> {
    let cluster = start(2, "local")?;
    let (n1, n2) = (&cluster.nodes[0], &cluster.nodes[1]);
    for (home, name) in [(n1, "a"), (n2, "b"), (n1, "c"), (n2, "relayed")] {
        offline_session(home, name)?;
    }
    let mut members = vec![member(n1, "a")?, member(n1, "b")?, member(n2, "c")?];
    let (mut relayed, mut other) = (connect(n1, "relayed")?, connect(n2, "other")?);
    for qos in [0, 1] {
        assert_eq!(receivers(&mut connect(n1, "direct")?, &mut members, qos)?, [0, 1]);
        assert_eq!(receivers(&mut relayed, &mut members, qos)?, [0, 1]);
        assert_eq!(receivers(&mut other, &mut members, qos)?, [2]);
    }
    let routes = n1.rest().get("/routes?topic=job")?.expect(200)?;
    assert_eq!(routes["data"][0]["groups"].as_array().map(Vec::len), Some(1), "{routes}");
    let topics = n1.rest().get("/topics?topic=job")?.expect(200)?;
    assert_eq!(topics["data"].as_array().map(Vec::len), Some(2), "{topics}");
    // The second node still has the session of `b`, but no connected member.
    members[2] = connect(n1, "c")?;
    assert_eq!(receivers(&mut other, &mut members, 1)?, [0, 1, 2]);
    Ok(())
}

#[test]
fn local_uses_other_nodes_when_its_members_are_full() -> Result<()> {
    let cluster = start(2, "local")?;
    let mut stuck = Client::simple(cluster.nodes[0].mqtt_port(), "stuck")?;
    stuck.subscribe(GROUP, 1)?;
    let mut far = member(&cluster.nodes[1], "far")?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "")?;
    for _ in 0..2 * JOBS {
        ensure!(publisher.publish("job", b"", 1)? == 0);
    }
    let shares = [stuck.payloads_until_silence()?.len(), far.payloads_until_silence()?.len()];
    ensure!(shares[1] > 0 && shares[0] + shares[1] == 2 * JOBS, "{shares:?}");
    Ok(())
}

#[test]
fn sticky_keeps_its_member_when_others_join_in_other_homes() -> Result<()> {
    let cluster = start(1, "sticky")?;
    let node = &cluster.nodes[0];
    let mut members = vec![member(node, "first")?];
    let mut publisher = Client::simple(node.mqtt_port(), "")?;
    assert_eq!(receivers(&mut publisher, &mut members, 1)?, [0]);
    for number in 0..11 {
        members.push(member(node, &format!("m{number}"))?);
    }
    assert_eq!(receivers(&mut publisher, &mut members, 1)?, [0]);
    assert_eq!(receivers(&mut connect(node, "late")?, &mut members, 1)?, [0]);
    Ok(())
}

#[test]
fn unacknowledged_job_does_not_pass_to_an_offline_member_of_another_home() -> Result<()> {
    let cluster = start(1, "round_robin")?;
    let node = &cluster.nodes[0];
    let leave = |client: Client, name: &str| {
        client.disconnect()?;
        eventually(WAIT_TIMEOUT, || {
            let shown = node.rest().get(&format!("/clients/{name}"))?.expect(200)?;
            ensure!(shown["connected"] == false, "{shown}");
            Ok(())
        })
    };
    leave(member(node, "abandoned")?, "abandoned")?;
    // Its SUBACK follows the earlier route changes of the first home, which it fills.
    offline_session(node, "device")?;
    let mut worker = member(node, "worker")?;
    Client::simple(node.mqtt_port(), "")?.publish("job", b"job", 1)?;
    worker.received()?;
    leave(worker, "worker")?;
    assert_eq!(connect(node, "worker")?.payloads_until_silence()?, [b"job"]);
    Ok(())
}

#[test]
fn qos_0_skips_a_full_member_for_one_in_another_home() -> Result<()> {
    let cluster = start(1, "round_robin")?;
    let node = &cluster.nodes[0];
    let mut stuck = Client::simple(node.mqtt_port(), "stuck")?;
    stuck.subscribe_with(&[(GROUP, 1), ("filler", 1)], &[])?;
    let mut near = connect(node, "near")?;
    for _ in 0..2 * JOBS {
        near.publish("filler", b"", 1)?;
    }
    offline_session(node, "device")?;
    let mut members = [member(node, "worker")?];
    assert_eq!(receivers(&mut near, &mut members, 0)?, [0]);
    assert_eq!(receivers(&mut connect(node, "far")?, &mut members, 0)?, [0]);
    Ok(())
}
