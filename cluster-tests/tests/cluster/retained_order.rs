//! A new subscriber gets every retained topic, and never an older value after a newer one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::Cluster;

#[test]
fn new_subscriber_never_gets_an_older_retained_value_after_a_newer_one() -> Result<()> {
    let (cluster, is_done) = (Cluster::start("order", 3)?, AtomicBool::new(false));
    let mut meter = Client::simple(cluster.nodes[0].mqtt_port(), "meter")?;
    let mut regular = Client::simple(cluster.nodes[2].mqtt_port(), "regular")?;
    regular.subscribe("meter/#", 0)?;
    let read = |number: usize| {
        let mut reader =
            Client::simple(cluster.nodes[number % 3].mqtt_port(), &format!("reader-{number}"))?;
        reader.subscribe("meter/value", 0)?;
        let values = (0..20).map(|_| reader.payload()).collect::<Result<Vec<_>>>()?;
        ensure!(values.is_sorted(), "{values:?}");
        Ok(())
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for value in (0_u32..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                meter.send_publish("meter/value", &value.to_be_bytes(), 0, true, &[]).unwrap();
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        let result = (0..45).try_for_each(read);
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

#[test]
fn retained_replay_larger_than_the_queue_delivers_all_latest_values() -> Result<()> {
    const TOPICS: usize = 6_000;
    let cluster = Cluster::start("replay", 1)?;
    let mut writer = Client::simple(cluster.nodes[0].mqtt_port(), "writer")?;
    let mut write = |topics: &mut dyn Iterator<Item = usize>, value: &[u8]| {
        for number in topics {
            writer.send_publish(&format!("state/{number}"), value, 0, true, &[])?;
        }
        writer.publish_retained("written", value, 1)
    };
    write(&mut (0..TOPICS), b"old")?;
    let mut dashboard = Client::simple(cluster.nodes[0].mqtt_port(), "dashboard")?;
    dashboard.subscribe("state/#", 1)?;
    // The subscriber acknowledges nothing while more values change than its queue can hold.
    write(&mut (0..TOPICS).step_by(2), b"new")?;
    let (mut seen, mut current) = (HashMap::new(), 0);
    while current < TOPICS {
        let message = dashboard.received()?;
        if message.qos > 0 {
            dashboard.ack(4, message.id)?;
        }
        let is_changed = message.topic["state/".len()..].parse::<usize>()? % 2 == 0;
        let is_current = (message.payload == b"new") == is_changed;
        let was_current = seen.insert(message.topic.clone(), is_current) == Some(true);
        assert!(is_current || !was_current, "{} reverted to an older value", message.topic);
        current += usize::from(is_current && !was_current);
    }
    Ok(())
}
