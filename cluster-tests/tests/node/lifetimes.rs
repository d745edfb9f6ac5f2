//! How long sessions last with the default settings, and what an operator learns of their end.

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually};

const DAY_S: u32 = 86_400;

#[test]
fn session_lasts_30_days_and_the_loss_of_its_queue_is_announced() -> Result<()> {
    let cluster = Cluster::start("lifetimes", 1)?;
    let (node, port) = (&cluster.nodes[0], cluster.nodes[0].mqtt_port());
    let device = |id: &str| Connect { resume: true, ..Connect::new(id).v311() };
    let made_up = (1..=100_u32).map(|n| format!("app_{:08x}", n.wrapping_mul(0x9E37_79B9)));
    for id in made_up.chain(["returns".into(), "gone".into()]) {
        let (mut client, _) = Client::connect(port, &device(&id))?;
        if !id.starts_with("app_") {
            client.subscribe("commands", 1)?;
        }
        client.disconnect()?;
    }
    let mut backend = Client::simple(port, "backend")?;
    (0..3).try_for_each(|_| backend.publish("commands", b"open", 1).map(drop))?;
    // QoS 0 waits too, but is no loss. The acknowledgement behind it shows that it was routed.
    backend.send_publish("commands", b"hint", 0, false, &[])?;
    backend.publish("other", b"", 1)?;
    backend.disconnect()?;
    let metric_is = |name: &str, expected: f64| {
        eventually(WAIT_TIMEOUT, || {
            ensure!(node.metric(name)? == expected, "{name} is not {expected}");
            Ok(())
        })
    };
    let has_alarm = |text: &str| {
        eventually(WAIT_TIMEOUT, || node.rest().get("/alarms")?.expect_text(200, text))
    };
    metric_is("spanmq_clients", 0.0)?;

    cluster.suspend(29 * DAY_S)?;
    has_alarm("app_*")?;
    let (mut returned, is_present) = Client::connect(port, &device("returns"))?;
    assert!(is_present);
    assert!([returned.payload()?, returned.payload()?].iter().any(|it| it == b"open"));
    returned.disconnect()?;

    cluster.suspend(DAY_S)?;
    metric_is("spanmq_sessions_expired_total", 101.0)?;
    metric_is(r#"spanmq_messages_dropped_total{reason="session_ended"}"#, 3.0)?;
    metric_is(r#"spanmq_messages_lost_total{reason="session_ended"}"#, 3.0)?;
    has_alarm(r#"gone\": the session has expired"#)?;
    assert!(node.log().contains(r#"session "gone" are lost"#), "{}", node.log());
    Ok(())
}
