//! A node under a service manager: it says when it serves, that it lives, and that it ends.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use cluster_tests::harness::{Node, NodeOptions, Rest, binary, eventually};
use nix::sys::signal::Signal;

const LIMIT: Duration = Duration::from_secs(20);
/// What the manager asks for; the node tells twice as often.
const WATCHDOG: Duration = Duration::from_millis(600);

/// What systemd's socket receives.
struct Manager(UnixDatagram);

impl Manager {
    fn next(&self) -> anyhow::Result<String> {
        let mut bytes = [0; 1024];
        let len = self.0.recv(&mut bytes).context("the node says nothing")?;
        Ok(String::from_utf8_lossy(&bytes[..len]).into_owned())
    }

    /// Skips signs of life and gives the next other message.
    fn next_news(&self) -> anyhow::Result<String> {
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
fn a_node_tells_systemd_when_it_serves_and_when_it_ends() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (manager, mut node) = managed(&dir, false, &["--dev", "--init"])?;
    node.spawn()?;
    let text = manager.next()?;
    anyhow::ensure!(text.lines().any(|line| line == "READY=1"), "{text}");
    anyhow::ensure!(text.lines().any(|line| line.starts_with("STATUS=")), "{text}");
    // Ready means that it serves now, not soon.
    node.wait_ready()?;
    anyhow::ensure!(node.rest().get("/livez")?.status == 200);
    node.stop()?;
    let text = manager.next()?;
    anyhow::ensure!(text.trim() == "STOPPING=1", "without a watchdog nothing else: {text}");
    Ok(())
}

#[test]
fn the_watchdog_is_fed_until_the_node_hangs_and_again_when_it_goes_on() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (manager, mut node) = managed(&dir, true, &["--dev", "--init"])?;
    node.start()?;
    let ready = manager.next_news()?;
    anyhow::ensure!(ready.contains("READY=1"), "{ready}");
    for _ in 0..3 {
        let sign = manager.next()?;
        anyhow::ensure!(sign.trim() == "WATCHDOG=1", "{sign}");
    }
    node.signal(Signal::SIGSTOP)?;
    manager.0.set_read_timeout(Some(WATCHDOG * 2))?;
    // At most one sign was on its way when it stopped.
    let silent = manager.next().is_err() || manager.next().is_err();
    node.signal(Signal::SIGCONT)?;
    anyhow::ensure!(silent, "a stopped process gives signs of life");
    manager.0.set_read_timeout(Some(LIMIT))?;
    let sign = manager.next()?;
    anyhow::ensure!(sign.trim() == "WATCHDOG=1", "{sign}");
    node.stop()
}

#[test]
fn a_node_that_waits_for_its_cluster_feeds_the_watchdog_and_survives_a_reload() -> anyhow::Result<()>
{
    let dir = tempfile::tempdir()?;
    let (manager, mut node) = managed(&dir, true, &[])?;
    node.spawn()?;
    let news = manager.next_news()?;
    anyhow::ensure!(news.contains("not serving yet"), "{news}");
    node.signal(Signal::SIGHUP)?;
    for _ in 0..5 {
        assert_eq!(manager.next()?.trim(), "WATCHDOG=1");
    }
    node.stop()
}

#[test]
fn a_port_in_use_is_named_with_its_setting_before_any_data_is_written() -> anyhow::Result<()> {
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
        let told = String::from_utf8(start.output()?.stderr)?;
        let last = told.lines().last().unwrap_or_default();
        assert!(last.contains(&taken) && last.contains(setting), "{told}");
        assert!(!data.exists());
    }
    Ok(())
}

#[test]
fn a_node_whose_log_nobody_reads_serves_all_the_same() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let any = "127.0.0.1:0";
    let mut node = Command::new(binary()?)
        .args(["start", "--dev", "--init", "--exit-with-stdin", "--listen-mqtt", any])
        .args(["--listen-api", any, "--listen-cluster", any, "--data-dir"])
        .arg(dir.path())
        // Much more than a pipe holds, from every thread.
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
