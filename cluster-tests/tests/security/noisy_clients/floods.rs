//! A client that writes faster than Raft can commit is slowed by TCP back-pressure. `bench run
//! noisy` measures the latencies.

use anyhow::Result;
use cluster_tests::client::{Client, Connect, Version, publish, subscribe, unsubscribe};
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually};

/// Sends all packets from one client, then a retained QoS 1 message whose PUBACK marks their
/// completion. Checks that another client is served meanwhile.
fn flood(cluster: &Cluster, packets: impl Iterator<Item = Vec<u8>>) -> Result<()> {
    let node = &cluster.nodes[0];
    let (mut noisy, _) = Client::connect(node.mqtt_port(), &Connect::new("noisy").persistent())?;
    let packets: Vec<u8> = packets.flatten().collect();
    let flooding = std::thread::spawn(move || {
        noisy.send(&packets)?;
        noisy.publish_retained("noise/end", b"x", 1)
    });
    while !flooding.is_finished() {
        let mut other = Client::connect(node.mqtt_port(), &Connect::new("other").persistent())?.0;
        assert!(other.publish_retained("door", b"open", 1)? < 0x80);
    }
    assert!(flooding.join().unwrap()? < 0x80);
    assert!(node.metric("spanmq_writes_delayed_total")? > 0.0);
    assert_eq!(node.metric("spanmq_publishes_refused_total")?, 0.0);
    assert!(node.log().lines().count() < 200, "{}", node.log());
    Ok(())
}

#[test]
fn flood_of_retained_messages_is_throttled_and_the_last_value_is_stored() -> Result<()> {
    let cluster = Cluster::start("floods", 1)?;
    let retained =
        |number: u32| publish(Version::V5, 0x31, b"noise/value", None, &[], &number.to_be_bytes());
    flood(&cluster, (1..=30_000).map(retained))?;
    let mut late = Client::simple(cluster.nodes[0].mqtt_port(), "late")?;
    late.subscribe("noise/value", 0)?;
    assert_eq!(late.payload()?, 30_000_u32.to_be_bytes());
    Ok(())
}

#[test]
fn a_flood_of_subscription_changes_is_slowed_down() -> Result<()> {
    let cluster = Cluster::start("floods", 1)?;
    let change = |number: u16| {
        let filter = format!("churn/{number}");
        let added = subscribe(Version::V5, number, &[], &[(filter.as_bytes(), 1)]);
        [added, unsubscribe(Version::V5, number + 10_000, &[filter.as_bytes()])].concat()
    };
    flood(&cluster, (100..3_000).map(change))?;
    eventually(WAIT_TIMEOUT, || {
        cluster.nodes[0].rest().get("/routes")?.expect_text(200, r#""data":[]"#)
    })
}

#[test]
fn other_clients_are_served_during_a_long_search_of_retained_topics() -> Result<()> {
    let cluster = Cluster::start("floods", 1)?;
    let port = cluster.nodes[0].mqtt_port();
    let mut noisy = Client::simple(port, "noisy")?;
    for number in 0..20_000 {
        noisy.send(&publish(
            Version::V5,
            0x31,
            format!("device/{number}/state").as_bytes(),
            None,
            &[],
            b"on",
        ))?;
    }
    noisy.publish_retained("end", b"x", 1)?;
    for number in 1..=9_000 {
        noisy.send(&subscribe(
            Version::V5,
            number,
            &[],
            &[(format!("+/+/none{number}").as_bytes(), 0)],
        ))?;
    }
    // Use enough clients that some share a worker thread with the noisy client.
    for number in 0..32 {
        assert!(Client::simple(port, &format!("other{number}"))?.publish("t", b"", 1)? < 0x80);
    }
    Ok(())
}
