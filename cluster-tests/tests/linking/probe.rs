//! Testing a link's settings without storing them, and resetting a link's metrics.

use cluster_tests::client::Client;
use cluster_tests::harness::Cluster;
use cluster_tests::harness::links::{
    Setup, adds_up, link_body, linked, metrics_become, routes_learnt, running,
};
use serde_json::{Value, json};

fn probe(from: &Cluster, body: &Value) -> anyhow::Result<Value> {
    from.nodes[0].rest().post("/cluster/links/test", body)?.expect(200)
}

fn steps(report: &Value) -> Vec<&str> {
    let steps = report["steps"].as_array().into_iter().flatten();
    steps.filter(|step| step["ok"] == true).filter_map(|step| step["step"].as_str()).collect()
}

#[test]
fn testing_link_settings_runs_all_steps_without_disturbing_the_running_link() -> anyhow::Result<()>
{
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let report = probe(&a, &link_body("a", &b, &["g/#"]))?;
    assert_eq!(report["ok"], true, "{report:#}");
    assert_eq!(steps(&report), ["dns", "tcp", "connack", "suback", "handshake"]);
    assert!(report["connack"]["receive_maximum"].as_u64() >= Some(1), "{report:#}");
    // The test did not disturb the running link, which has the same client ID prefix.
    running(&a, "b")?;
    let events = a.nodes[0].rest().get("/cluster/links/link/b/events")?.expect(200)?.to_string();
    assert!(!events.contains("disconnected"), "{events}");
    let links = a.nodes[0].rest().get("/cluster/links")?.expect(200)?;
    assert_eq!(links.as_array().map(Vec::len), Some(1));
    Ok(())
}

#[test]
fn failed_link_test_reports_the_step_and_a_remedy() -> anyhow::Result<()> {
    let a = Setup::default().start("a", 1)?;
    let b = Setup::default().start("b", 1)?;
    let mut body = link_body("a", &b, &["g/#"]);
    let report = probe(&a, &body)?;
    assert_eq!(report["reason"], "unknown_cluster", "{report:#}");
    assert_eq!(report["reached"], "handshake");
    let message = report["message"].as_str().unwrap_or_default();
    assert!(message.contains("Create a link named \"a\""), "{message}");

    body["clientid"] = json!("not-in-the-acl-");
    let report = probe(&a, &body)?;
    assert_eq!(report["reason"], "resp_subscription_denied", "{report:#}");
    assert_eq!(steps(&report), ["dns", "tcp", "connack"]);

    body["server"] = json!("127.0.0.1:1");
    let report = probe(&a, &body)?;
    assert_eq!(report["reason"], "connection_refused", "{report:#}");
    assert_eq!(steps(&report), ["dns"]);

    body["server"] = json!(format!("127.0.0.1:{}", b.nodes[0].mqtt_port()));
    body["ssl"] = json!({"enable": true, "verify": "verify_none"});
    let report = probe(&a, &body)?;
    assert_eq!(report["reached"], "tls", "{report:#}");
    Ok(())
}

// the forwarding counters must add up to `matched`, also after a reset.
#[test]
fn metrics_reset_zeroes_the_link_counters_and_keeps_them_consistent() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 1, 1, &["g/#"])?;
    let mut subscriber = Client::simple(b.nodes[0].mqtt_port(), "sub")?;
    subscriber.subscribe("g/#", 1)?;
    routes_learnt(&a.nodes[0], "b", 1)?;
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for number in 0..10u8 {
        publisher.publish("g/x", &[number], 1)?;
        assert_eq!(subscriber.payload()?, [number]);
    }
    metrics_become(&a.nodes[0], "b", |m| m["forwarding"]["success"] == 10 && adds_up(m))?;
    let path = "/cluster/links/link/b/metrics/reset";
    a.nodes[0].rest().put(path, &json!({}))?.expect(204)?;
    let zero = metrics_become(&a.nodes[0], "b", |m| m["forwarding"]["matched"] == 0)?;
    assert_eq!(zero["forwarding"]["success"], 0, "{zero:#}");
    assert_eq!(zero["routers"], 1, "the route count is not reset");
    publisher.publish("g/x", b"after", 1)?;
    let after = metrics_become(&a.nodes[0], "b", |m| m["forwarding"]["success"] == 1)?;
    assert!(adds_up(&after), "{after:#}");
    Ok(())
}
