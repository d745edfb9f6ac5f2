//! A node under a service manager: readiness, watchdog and shutdown notifications.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use cluster_tests::harness::{Node, NodeOptions, Rest, binary, eventually};
use nix::sys::signal::Signal;

const LIMIT: Duration = Duration::from_secs(20);
/// The watchdog timeout that the service manager sets. The node pings at half this interval.
const WATCHDOG: Duration = Duration::from_millis(600);

/// A stand-in for systemd's notification socket.
struct Manager(UnixDatagram);

impl Manager {
    fn next(&self) -> anyhow::Result<String> {
        let mut bytes = [0; 1024];
        let len = self.0.recv(&mut bytes).context("no notification from the node")?;
        Ok(String::from_utf8_lossy(&bytes[..len]).into_owned())
    }

    /// Returns the next notification that is not a watchdog ping.
    fn next_status(&self) -> anyhow::Result<String> {
        loop {
            let text = self.next()?;
            if text.trim() != "WATCHDOG=1" {
                return Ok(text);
            }
        }
    }
}

fn managed(
    dir: &tempfile::TempDir,
    watchdog: bool,
    flags: &[&str],
) -> anyhow::Result<(Manager, Node)> {
    let path = dir.path().join("notify");
    let manager = Manager(UnixDatagram::bind(&path)?);
    manager.0.set_read_timeout(Some(LIMIT))?;
    let mut env = vec![("NOTIFY_SOCKET".to_owned(), path.display().to_string())];
    if watchdog {
        env.push(("WATCHDOG_USEC".to_owned(), WATCHDOG.as_micros().to_string()));
    }
    let options = NodeOptions {
        name: "n1@127.0.0.1".to_owned(),
        cluster: "managed".to_owned(),
        flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        env,
        ..NodeOptions::default()
    };
    Ok((manager, Node::new(&dir.path().join("n1"), options)?))
}

#[test]
fn node_notifies_systemd_when_ready_and_when_stopping() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (manager, mut node) = managed(&dir, false, &["--dev", "--init"])?;
    node.spawn()?;
    let text = manager.next()?;
    anyhow::ensure!(text.lines().any(|line| line == "READY=1"), "{text}");
    anyhow::ensure!(text.lines().any(|line| line.starts_with("STATUS=")), "{text}");
    // After `READY=1` the node must already be serving requests.
    node.wait_ready()?;
    anyhow::ensure!(node.rest().get("/livez")?.status == 200);
    node.stop()?;
    let text = manager.next()?;
    anyhow::ensure!(text.trim() == "STOPPING=1", "without a watchdog nothing else: {text}");
    Ok(())
}

#[test]
fn watchdog_pings_stop_while_the_node_is_paused_and_then_resume() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (manager, mut node) = managed(&dir, true, &["--dev", "--init"])?;
    node.start()?;
    let ready = manager.next_status()?;
    anyhow::ensure!(ready.contains("READY=1"), "{ready}");
    for _ in 0..3 {
        let ping = manager.next()?;
        anyhow::ensure!(ping.trim() == "WATCHDOG=1", "{ping}");
    }
    node.signal(Signal::SIGSTOP)?;
    manager.0.set_read_timeout(Some(WATCHDOG * 2))?;
    // Read twice, because one watchdog ping may have been sent just before the node was paused.
    let silent = manager.next().is_err() || manager.next().is_err();
    node.signal(Signal::SIGCONT)?;
    anyhow::ensure!(silent, "a paused node still sends watchdog pings");
    manager.0.set_read_timeout(Some(LIMIT))?;
    let ping = manager.next()?;
    anyhow::ensure!(ping.trim() == "WATCHDOG=1", "{ping}");
    node.stop()
}

#[test]
fn node_waiting_for_its_cluster_sends_watchdog_pings_and_survives_sighup() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (manager, mut node) = managed(&dir, true, &[])?;
    node.spawn()?;
    let news = manager.next_status()?;
    anyhow::ensure!(news.contains("not serving yet"), "{news}");
    node.signal(Signal::SIGHUP)?;
    for _ in 0..5 {
        assert_eq!(manager.next()?.trim(), "WATCHDOG=1");
    }
    node.stop()
}

#[test]
fn start_on_a_taken_port_fails_naming_the_setting_and_writes_no_data() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let other = std::net::TcpListener::bind("127.0.0.1:0")?;
    let taken = other.local_addr()?.to_string();
    let ports = [
        ("--listen-mqtt", "listeners.tcp.default.bind"),
        ("--listen-api", "dashboard.listeners.http.bind"),
        ("--listen-cluster", "cluster.listen"),
    ];
    for (_, setting) in ports {
        let mut start = Command::new(binary()?);
        start.args(["start", "--dev", "--exit-with-stdin", "--data-dir"]).arg(&data);
        for (flag, key) in ports {
            start.args([flag, if key == setting { &taken } else { "127.0.0.1:0" }]);
        }
        let error_text = String::from_utf8(start.output()?.stderr)?;
        let last = error_text.lines().last().unwrap_or_default();
        assert!(last.contains(&taken) && last.contains(setting), "{error_text}");
        assert!(!data.exists());
    }
    Ok(())
}

#[test]
fn node_keeps_serving_when_its_log_pipe_is_full() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let any = "127.0.0.1:0";
    let mut node = Command::new(binary()?)
        .args(["start", "--dev", "--init", "--exit-with-stdin", "--listen-mqtt", any])
        .args(["--listen-api", any, "--listen-cluster", any, "--data-dir"])
        .arg(dir.path())
        // Trace logging from every thread writes far more than the unread pipe can hold.
        .env("RUST_LOG", "trace")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let alive = eventually(LIMIT, || {
        let text = std::fs::read_to_string(dir.path().join("addresses.json"))?;
        let addresses: serde_json::Value = serde_json::from_str(&text)?;
        let api = addresses["api"].as_str().context("no address of the API")?;
        let api: std::net::SocketAddr = api.parse()?;
        let answer = Rest::within(api, "", "", Duration::from_secs(2)).get("/livez")?;
        anyhow::ensure!(answer.status == 200, "{}", answer.status);
        Ok(())
    });
    node.kill()?;
    node.wait()?;
    alive
}
