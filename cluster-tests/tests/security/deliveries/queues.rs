//! A queued message waits while its client may not read it, and holds up no others.

use anyhow::Result;
use cluster_tests::client::{Connect, Packet};
use serde_json::json;

use super::{connect, deny, expect, jwt_config, publish, start, with_token};

const PUBREC: u8 = 5;
const PUBCOMP: u8 = 7;

#[test]
fn spilled_queue_waits_for_its_right_through_a_failover_and_a_planned_stop() -> Result<()> {
    let mut cluster = start(3, "mqtt.max_mqueue_len = 10")?;
    cluster.wait_for_copies()?;
    let login = Connect::new("app").persistent();
    let mut app = connect(&cluster.nodes[2], &login)?;
    app.subscribe_with(&[("a/#", 1), ("b/#", 1)], &[])?;
    app.disconnect()?;
    let topics = (0..60).map(|it| format!("{}/{it}", ["a/x", "b", "a/y"][it % 3]));
    let topics = Vec::from_iter(topics);
    let only = |start: &str| {
        Vec::from_iter(topics.iter().map(|it| &**it).filter(|it| it.starts_with(start)))
    };
    publish(&cluster.nodes[0], &only(""), 1)?;
    // One subscription is narrowed, and the other one is suspended.
    deny(&cluster.nodes[0], "app", &["a/x/#", "b/#"])?;
    let mut app = connect(&cluster.nodes[2], &login)?;
    expect(&mut app, &only("a/y"))?;
    app.unsubscribe("b/#")?;
    publish(&cluster.nodes[0], &["a/x/new", "a/y/new"], 1)?;
    expect(&mut app, &["a/y/new"])?;
    // The copies have the acknowledgements when they have this later subscription.
    app.subscribe("later", 1)?;
    publish(&cluster.nodes[0], &["later"], 1)?;
    assert_eq!(app.received()?.topic, "later");
    let shown = cluster.nodes[2].rest().get("/clients/app")?.expect(200)?;
    assert_eq!(shown["mqueue_len"], 40);

    cluster.nodes[2].kill();
    let mut app = connect(&cluster.nodes[0], &login)?;
    expect(&mut app, &["later"])?;
    deny(&cluster.nodes[0], "app", &["b/#"])?;
    expect(&mut app, &only("a/x"))?;
    app.disconnect()?;
    cluster.nodes[2].start()?;
    cluster.wait_for_copies()?;
    cluster.nodes[0].stop()?;
    let mut app = connect(&cluster.nodes[1], &login)?;
    app.expect_silence()?;
    deny(&cluster.nodes[1], "app", &[])?;
    expect(&mut app, &only("b"))
}

#[test]
fn narrower_token_parks_queued_and_unacknowledged_messages_but_completes_a_release() -> Result<()> {
    let mut cluster = start(1, &jwt_config())?;
    let [wide, narrow] = ["p/#", "p/open/#"].map(|it| with_token(&json!({ "sub": [it] })));
    let mut truck = connect(&cluster.nodes[0], &wide)?;
    truck.subscribe("p/#", 2)?;
    publish(&cluster.nodes[0], &["p/released", "p/sent"], 2)?;
    let (released, sent) = (truck.received()?, truck.received()?);
    truck.ack(PUBREC, released.id)?;
    truck.answer(|it| matches!(it, Packet::Ack { .. }))?;
    truck.disconnect()?;
    publish(&cluster.nodes[0], &["p/queued", "p/open/1"], 1)?;

    let mut truck = connect(&cluster.nodes[0], &narrow)?;
    truck.ack_code(6, released.id)?;
    truck.ack(PUBCOMP, released.id)?;
    expect(&mut truck, &["p/open/1"])?;
    cluster.nodes[0].stop()?;
    cluster.nodes[0].start()?;
    connect(&cluster.nodes[0], &narrow)?.expect_silence()?;

    let mut truck = connect(&cluster.nodes[0], &wide)?;
    let again = truck.received()?;
    assert_eq!((&*again.topic, again.id, again.dup), ("p/sent", sent.id, true));
    expect(&mut truck, &["p/queued"])
}
