//! Warnings about certificates that have expired or soon will.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use cluster_tests::harness::links::create_link;
use cluster_tests::harness::{Cluster, NodeOptions, command, eventually, free_port};
use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};
use serde_json::json;

use super::LIMIT;

/// A certificate and its key that end `days` from now.
fn ending_in(days: i64, name: &str) -> Result<String> {
    let (mut params, key) =
        (CertificateParams::new(["localhost".to_owned()])?, KeyPair::generate()?);
    params.distinguished_name.push(DnType::CommonName, name);
    let end_s = UNIX_EPOCH.elapsed()?.as_secs().saturating_add_signed(days * 86_400);
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(end_s);
    Ok(params.self_signed(&key)?.pem() + &key.serialize_pem())
}

#[test]
fn certificates_that_end_within_thirty_days_raise_an_alarm_until_they_are_renewed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let [own, ca, file] = ["own.pem", "ca.pem", "spanmq.conf"].map(|name| dir.path().join(name));
    std::fs::write(&own, ending_in(29, "broker")?)?;
    std::fs::write(&ca, ending_in(-1, "devices")?)?;
    let config = format!(
        "listeners.ssl.a {{ bind = \"127.0.0.1:0\"
           ssl_options {{ certfile = {own:?}, keyfile = {own:?}, cacertfile = {ca:?} }} }}"
    );
    std::fs::write(&file, &config)?;
    let (out, notices) = command(&["config", "check", &file.display().to_string()], &[], b"", 0)?;
    let options = NodeOptions { config: Some(config), ..NodeOptions::default() };
    let cluster = Cluster::start_with("expiry", 1, &options)?;
    let node = &cluster.nodes[0];
    for text in [out + &notices, node.log()] {
        ensure!(
            text.contains("CN=devices\" has expired") && text.contains("CN=broker\" expires"),
            "{text}"
        );
    }
    let alarms = || anyhow::Ok(node.rest().get("/alarms")?.text);
    let names = |wanted: [bool; 3]| {
        eventually(2 * LIMIT, || {
            let text = alarms()?;
            let found = ["CN=broker", "CN=devices", "CN=remote"].map(|it| text.contains(it));
            ensure!(found == wanted && text.contains("certificate_expiring"), "{text}");
            Ok(())
        })
    };
    names([true, true, false])?;
    let metric =
        format!("spanmq_certificate_expiry_timestamp_seconds{{usage=\"listener\",source={own:?}}}");
    let days = (node.metric(&metric)? - UNIX_EPOCH.elapsed()?.as_secs_f64()) / 86_400.0;
    assert_eq!(days.round(), 29.0);

    let ssl = json!({ "enable": true, "cacertfile": ending_in(3, "remote")? });
    create_link(
        &cluster,
        &json!({ "name": "eu", "server": free_port()?.to_string(), "topics": [], "ssl": ssl }),
    )?;
    std::fs::write(&own, ending_in(31, "broker")?)?;
    std::fs::write(&ca, ending_in(-1, "devices")? + &ending_in(900, "devices")?)?;
    assert!(node.reload()?);
    names([false, false, true])
}
