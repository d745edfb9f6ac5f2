//! `spanmq config import`: copied files, and less common forms of the old configuration.

use std::fs;

use anyhow::Result;
use cluster_tests::client::Client;
use cluster_tests::harness::command;

use super::import::Etc;

#[test]
fn copies_are_reported_and_keep_paths_refers_to_the_originals() -> Result<()> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let etc = Etc::with(&[
        ("mosquitto.conf", "listener 8883\ncertfile live.pem\nkeyfile key.pem\n"),
        ("first.pem", &made.cert.pem()),
        ("key.pem", &made.signing_key.serialize_pem()),
    ])?;
    std::os::unix::fs::symlink("first.pem", etc.path("live.pem"))?;
    let report = etc.import("mosquitto.conf", None, 0)?;
    let actions = report.split("## ").find(|part| part.starts_with("Needs your action")).unwrap();
    assert!(
        ["live.pem", "key.pem", "--keep-paths"].iter().all(|it| actions.contains(it)),
        "{report}"
    );

    let [file, into, live] =
        ["mosquitto.conf", "kept", "live.pem"].map(|name| etc.path(name).display().to_string());
    let (report, _) =
        command(&["config", "import", &file, "--into", &into, "--keep-paths"], &[], b"", 0)?;
    assert!(!report.contains("copied") && !etc.path("kept/key.pem").exists(), "{report}");
    assert!(fs::read_to_string(etc.path("kept/spanmq.conf"))?.contains(&live));
    Ok(())
}

#[test]
fn shared_filter_in_a_mosquitto_acl_grants_nothing_by_itself() -> Result<()> {
    let rules = "topic data/#\ntopic read $share/g/data/#\ntopic read $share/g/secret\n\
                 pattern read $queue/secret\n";
    let config = "listener 1883\nallow_anonymous true\nacl_file acl\n";
    let etc = Etc::with(&[("mosquitto.conf", config), ("acl", rules)])?;
    let report = etc.import("mosquitto.conf", None, 0)?;
    assert!(report.contains("acl_file:2") && report.contains("acl_file:4"), "{report}");
    assert!(!fs::read_to_string(etc.path("spanmq-import/acl.conf"))?.contains("secret"));
    let cluster = etc.start(1)?;
    let mut worker = Client::simple(cluster.nodes[0].mqtt_port(), "worker")?;
    worker.subscribe("$share/g/data/#", 1)?;
    worker.publish("data/1", b"job", 1)?;
    assert_eq!(worker.payload()?, b"job");
    Ok(())
}

#[test]
fn emqx_listener_key_enabled_means_enable() -> Result<()> {
    let config = "listeners.tcp { on { bind = 1884, enabled = true }, off { bind = 1885, enabled = false } }";
    let base =
        "listeners.tcp { off.enable = true, odd { bind = 1886, enabled = true, sundays = 1 } }";
    let etc = Etc::with(&[("emqx.conf", config), ("base.hocon", base)])?;
    etc.import("emqx.conf", None, 0)?;
    etc.assert_settings(&[
        "tcp.on.enable = true",
        "tcp.off.enable = false",
        "tcp.odd.enable = false",
    ])?;
    command(&["config", "check", &etc.path("emqx.conf").to_string_lossy()], &[], b"", 0).map(drop)
}
