//! Client connect and disconnect events on `$SYS` topics, in a cluster.

use anyhow::Result;
use cluster_tests::client::{Client, Connect};
use serde_json::{Value, json};

use super::jwt::hs256;
use super::{connack, connect, start, user};

const EVENTS: &str = "$SYS/brokers/+/clients/+/+";

/// Reads the next `count` events as `NODE ID connected` or `NODE ID REASON`, and sorts them.
fn next(watch: &mut Client, count: usize) -> Result<Vec<String>> {
    let mut events = Vec::new();
    for _ in 0..count {
        let message = watch.received()?;
        let payload: Value = serde_json::from_slice(&message.payload)?;
        let levels: Vec<_> = message.topic.split(['/', '@']).collect();
        events.push(format!(
            "{} {} {}",
            levels[2],
            levels[5],
            payload["reason"].as_str().unwrap_or(levels[6])
        ));
    }
    events.sort();
    Ok(events)
}

#[test]
fn client_events_from_all_nodes_reach_a_subscriber_once() -> Result<()> {
    let config =
        "cluster.lost_after = 2s\nauthentication { mechanism = jwt, secret = planted-hmac-secret }";
    let mut cluster = start(3, config)?;
    let [n1, n2, n3] = &mut cluster.nodes[..] else { panic!("three nodes") };
    let mut watch = Client::simple(n1.mqtt_port(), "watch")?;
    watch.subscribe(&format!("$share/g/{EVENTS}"), 1)?;
    assert_eq!(connack(n2, &user("refused", "x"))?, 0x86);
    let ann = Connect { keep_alive_s: 600, ..user("ann", &hs256(&json!({}))).persistent() };
    let _first = connect(n2, &ann)?;
    let event: Value = serde_json::from_slice(&watch.payload()?)?;
    let expected = json!({
        "clientid": "ann", "username": "ann", "ipaddress": "127.0.0.1", "sockport": n2.mqtt_port(),
        "proto_name": "MQTT", "proto_ver": 5, "keepalive": 600, "clean_start": false, "connack": 0,
    });
    assert!(
        expected.as_object().unwrap().iter().all(|(name, value)| event[name] == *value),
        "{event}"
    );
    let relayed = connect(n3, &ann)?;
    assert_eq!(next(&mut watch, 2)?, ["n2 ann connected", "n2 ann takenover"]);
    drop(relayed);
    assert_eq!(next(&mut watch, 1)?, ["n2 ann tcp_closed"]);
    watch.unsubscribe(&format!("$share/g/{EVENTS}"))?;
    watch.subscribe(EVENTS, 1)?;
    connect(n1, &Connect::new("a+#").v311())?.disconnect()?;
    assert_eq!(next(&mut watch, 2)?, ["n1 a%2B%23 connected", "n1 a%2B%23 normal"]);
    let _both = (connect(n2, &Connect::new("bob"))?, connect(n3, &Connect::new("bob"))?);
    assert_eq!(next(&mut watch, 3)?, ["n2 bob connected", "n2 bob discarded", "n3 bob connected"]);
    n1.rest().delete("/clients/bob")?;
    assert_eq!(next(&mut watch, 1)?, ["n3 bob kicked"]);
    let _client = connect(n3, &Connect::new("cy"))?;
    n3.stop()?;
    assert_eq!(next(&mut watch, 2)?, ["n3 cy connected", "n3 cy server_shutting_down"]);
    n3.start()?;
    for restarts in [true, false] {
        let _client = connect(n3, &Connect::new("di"))?;
        assert_eq!(next(&mut watch, 1)?, ["n3 di connected"]);
        n3.kill();
        if restarts {
            n3.start()?;
        }
        assert_eq!(next(&mut watch, 1)?, ["n3 di node_down"]);
    }
    watch.expect_silence()
}

#[test]
fn no_client_events_are_published_when_they_are_disabled() -> Result<()> {
    let cluster = start(1, "sys_topics.sys_event_messages.enable = false")?;
    let mut watch = connect(&cluster.nodes[0], &Connect::new("watch"))?;
    watch.subscribe(EVENTS, 0)?;
    connect(&cluster.nodes[0], &Connect::new("ann"))?.disconnect()?;
    watch.expect_silence()
}
