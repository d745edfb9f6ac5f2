//! A shared group skips a member that may not read a message.

use anyhow::Result;
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::Node;

use super::{connect, deny, expect, publish, start};

const GROUP: &str = "$share/g/plant/#";
const RECIPE: &str = "plant/recipes/1";

fn member(node: &Node, login: &Connect) -> Result<Client> {
    let mut client = connect(node, login)?;
    client.subscribe(GROUP, 1)?;
    Ok(client)
}

fn guest(node: &Node, id: &str) -> Result<Client> {
    member(node, &Connect::new(id).user("guest"))
}

#[test]
fn message_goes_to_the_only_member_that_may_read_it_on_any_worker_and_node() -> Result<()> {
    for strategy in ["round_robin", "local"] {
        let config = format!(
            "node.workers = 2\nmqtt.max_inflight = 100\nmqtt.shared_subscription_strategy = {strategy}"
        );
        let cluster = start(3, &config)?;
        let guests = (0..6).map(|it| guest(&cluster.nodes[it % 3], &format!("guest-{it}")));
        let mut guests = guests.collect::<Result<Vec<_>>>()?;
        let mut machine = connect(&cluster.nodes[0], &Connect::new("machine"))?;
        assert_eq!(machine.publish(RECIPE, b"", 1)?, 0x10, "nobody may read it");
        let mut cook = member(&cluster.nodes[2], &Connect::new("cook"))?;
        for (node, qos) in [(0, 0), (0, 1), (1, 2), (2, 0), (2, 1)] {
            publish(&cluster.nodes[node], &[RECIPE; 14], qos)?;
            (0..14).try_for_each(|_| cook.received().map(drop))?;
        }
        cook.expect_silence()?;
        guests.iter_mut().try_for_each(Client::expect_silence)?;
    }
    Ok(())
}

#[test]
fn unacknowledged_message_passes_only_to_a_member_that_may_read_it() -> Result<()> {
    let cluster = start(2, "node.workers = 1")?;
    let [near, far] = &cluster.nodes[..] else { panic!("two nodes") };
    let mut guest = guest(near, "guest")?;
    let mut cook = member(near, &Connect::new("cook").persistent())?;
    publish(near, &[RECIPE], 1)?;
    cook.received()?;
    cook.disconnect()?;
    publish(near, &[RECIPE], 1)?;
    guest.expect_silence()?;
    expect(&mut member(far, &Connect::new("chef"))?, &[RECIPE; 2])
}

#[test]
fn message_for_a_full_reader_goes_to_no_other_member_and_lets_others_pass() -> Result<()> {
    let cluster = start(1, "node.workers = 1\nmqtt.max_mqueue_len = 2\nmqtt.max_inflight = 1")?;
    let node = &cluster.nodes[0];
    deny(node, "stalled", &["plant/heat"])?;
    let (_stalled, mut guest) = (member(node, &Connect::new("stalled"))?, guest(node, "guest")?);
    publish(node, &[RECIPE; 3], 1)?;
    // The next recipe waits for the stalled member.
    let mut machine = connect(node, &Connect::new("machine"))?;
    machine.send_publish(RECIPE, b"", 1, false, &[])?;
    machine.send_publish("plant/heat", b"heat", 1, false, &[])?;
    expect(&mut guest, &["heat"])
}
