//! `cluster-tests --target FILE`: runs the chaos suite's clients against existing clusters.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::Context;
use cluster_tests::harness::Cluster;
use cluster_tests::harness::links::{Setup, linked};
use serde_json::Value;

fn listeners(cluster: &Cluster) -> Vec<String> {
    cluster.nodes.iter().map(|node| format!("127.0.0.1:{}", node.mqtt_port())).collect()
}

fn suite(dir: &Path, target: &str) -> anyhow::Result<Output> {
    let file = dir.join("mine.toml");
    fs::write(&file, target)?;
    let mut command = Command::new(env!("CARGO_BIN_EXE_cluster-tests"));
    Ok(command.arg("--target").arg(file).arg("--out").arg(dir).output()?)
}

fn text(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
}

#[test]
fn chaos_suite_with_target_flag_checks_two_already_running_linked_clusters() -> anyhow::Result<()> {
    let (a, b) = linked(&Setup::default(), 3, 1, &["chaos/x/#"])?;
    let dir = tempfile::tempdir()?;
    let target = format!("mqtt = {:?}\nremote = {:?}\nseconds = 6\n", listeners(&a), listeners(&b));
    let output = suite(dir.path(), &target)?;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    let findings = fs::read(dir.path().join("target/findings.json"))?;
    let findings: Value = serde_json::from_slice(&findings)?;
    assert!(findings["counts"]["deliveries"].as_u64() > Some(500), "{findings}");
    assert!(dir.path().join("target/report.html").is_file());
    // The suite must leave no sessions behind; only the link's clients remain.
    let clients = a.nodes[0].rest().get("/clients?limit=100")?.expect(200)?;
    let rows = clients["data"].as_array().context("no rows")?;
    assert!(
        rows.iter().all(|row| row["clientid"].as_str().is_some_and(|id| id.starts_with("clink-"))),
        "{clients}"
    );
    Ok(())
}

#[test]
fn chaos_suite_gives_a_one_line_error_for_an_invalid_or_unreachable_target_cluster()
-> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    for (target, expected) in [
        ("mqtt = []", "names no node"),
        ("mqtt = [\"127.0.0.1\"]", "is not HOST:PORT"),
        ("mqtt = [\"127.0.0.1:1\"]", "cannot connect to"),
    ] {
        let output = suite(dir.path(), target)?;
        let text = text(&output);
        assert_eq!(output.status.code(), Some(2), "{text}");
        assert!(text.contains(expected), "{text}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).lines().count(), 1, "{text}");
    }
    Ok(())
}

#[test]
fn chaos_suite_with_target_flag_logs_in_with_the_configured_password() -> anyhow::Result<()> {
    let users = "user_id,password,is_superuser\nchaos,right-1,false\n";
    let config =
        "authentication = [{ bootstrap_file = \"DIR/users.csv\", bootstrap_type = plain }]";
    let cluster = Setup::default().config(config).file("users.csv", users).start("secret", 1)?;
    let dir = tempfile::tempdir()?;
    for (password, code) in [("wrong-1", 2), ("right-1", 0)] {
        let target = format!(
            "mqtt = {:?}\nseconds = 4\nusername = \"chaos\"\npassword = \"{password}\"\n",
            listeners(&cluster)
        );
        let output = suite(dir.path(), &target)?;
        assert_eq!(output.status.code(), Some(code), "{password}: {}", text(&output));
    }
    Ok(())
}
