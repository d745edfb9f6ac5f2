//! Simulates a machine that was suspended for two hours. Expiry timers must count that time.

use std::time::Duration;

use cluster_tests::client::{Client, Connect, Packet, Property};
use cluster_tests::harness::links::{Setup, linked, routes_learnt};
use cluster_tests::harness::{Cluster, eventually};

const SETTLE: Duration = Duration::from_secs(30);
const TWO_HOURS_S: u32 = 7_200;
/// A Message Expiry Interval of one minute.
const A_MINUTE: Property = Property::Four(0x02, 60);

#[test]
fn message_published_after_a_suspend_does_not_expire_early() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    a.suspend(TWO_HOURS_S)?;
    b.suspend(TWO_HOURS_S)?;
    let id = publisher.send_publish("g/kept", b"fresh", 1, true, &[A_MINUTE])?;
    assert_eq!(publisher.finish_publish(id, 1)?, 0, "the connection survives the suspend");
    assert_eq!(subscriber.payload()?, b"fresh");
    let mut late = Client::simple(a.nodes[0].mqtt_port(), "late")?;
    late.subscribe("g/kept", 0)?;
    assert!(matches!(late.message()?, Packet::Publish { retain: true, .. }));
    Ok(())
}

#[test]
fn suspend_expires_only_sessions_and_messages_with_shorter_lifetimes() -> anyhow::Result<()> {
    let cluster = Cluster::start("slept", 1)?;
    let port = cluster.nodes[0].mqtt_port();
    let hour = Connect::new("hour").persistent();
    let day =
        Connect { resume: true, ..Connect::new("day") }.property(Property::Four(0x11, 86_400));
    for connect in [&hour, &day] {
        let (mut client, _) = Client::connect(port, connect)?;
        client.subscribe("t/#", 1)?;
        client.disconnect()?;
    }
    let mut publisher = Client::simple(port, "pub")?;
    let id = publisher.send_publish("t/brief", b"brief", 1, false, &[A_MINUTE])?;
    assert_eq!(publisher.finish_publish(id, 1)?, 0);
    assert_eq!(publisher.publish("t/lasting", b"lasting", 1)?, 0);
    let sessions_become = |count: u64| {
        eventually(SETTLE, || {
            let directory = cluster.nodes[0].rest().get("/debug/sessions")?.expect(200)?;
            anyhow::ensure!(directory["sessions"] == count, "{directory}");
            Ok(())
        })
    };
    // Expect two sessions, without the publisher's, because a single node keeps clean sessions out
    // of the directory.
    sessions_become(2)?;
    cluster.suspend(TWO_HOURS_S)?;
    sessions_become(1)?;
    assert!(!Client::connect(port, &hour)?.1, "the one-hour session has expired");
    let (mut client, present) = Client::connect(port, &day)?;
    assert!(present);
    assert_eq!(client.payload()?, b"lasting");
    client.expect_silence()
}
