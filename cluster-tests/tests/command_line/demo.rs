//! `spanmq demo` in a real terminal: key presses, signals and failures.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use cluster_tests::harness::{Terminal, binary, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Timeout for each step, long enough for a debug build on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Messages a second. Debug builds on a busy machine cannot keep up with the default rate.
const RATE: &str = "15";

/// The demo running in a terminal, with its own temporary folder.
struct Demo {
    terminal: Terminal,
    dir: tempfile::TempDir,
}

impl Demo {
    fn start(arguments: &[&str], more: &[(&str, &str)]) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let folder = dir.path().display().to_string();
        let environment = [&[("TMPDIR", &*folder), ("DISPLAY", "")][..], more].concat();
        let arguments = [&["demo", "--rate", RATE][..], arguments].concat();
        let terminal = Terminal::start(&binary()?, &arguments, &environment, (96, 28))?;
        Ok(Self { terminal, dir })
    }

    /// Finds the demo's node processes, whose command lines contain the demo's folder.
    fn nodes(&self) -> anyhow::Result<Vec<Pid>> {
        let folder = self.dir.path().display().to_string();
        let mut nodes = Vec::new();
        for entry in fs::read_dir("/proc")? {
            let entry = entry?;
            let Ok(pid) = entry.file_name().to_string_lossy().parse() else { continue };
            let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            if String::from_utf8_lossy(&line).contains(&folder) {
                nodes.push(Pid::from_raw(pid));
            }
        }
        Ok(nodes)
    }

    fn is_clean(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.nodes()?.is_empty(), "{:?} still run", self.nodes()?);
        let left = fs::read_dir(self.dir.path())?.count();
        anyhow::ensure!(left == 0, "{left} folders are left");
        Ok(())
    }
}

#[test]
fn demo_keys_inject_faults_and_quitting_cleans_up() -> anyhow::Result<()> {
    let mut demo = Demo::start(&[], &[])?;
    demo.terminal.wait_for("the first message has crossed", STEP_TIMEOUT)?;
    assert_eq!(demo.nodes()?.len(), 6);
    // A trace lasts two seconds, and on a busy machine the remote may join it too late. The key is
    // ignored while one runs.
    let steps = ["received from truck-1", "received over link us-east", "acknowledged by service-"];
    eventually(STEP_TIMEOUT, || {
        let screen = demo.terminal.text();
        if steps.iter().all(|step| screen.contains(step)) {
            return Ok(());
        }
        demo.terminal.press("f")?;
        anyhow::bail!("waiting for {steps:?}:\n{screen}")
    })?;
    demo.terminal.press("\x1b[Bk")?;
    demo.terminal.wait_for("kill -9 n2 of eu-west", STEP_TIMEOUT)?;
    demo.terminal.press("r")?;
    demo.terminal.wait_for("n2 of eu-west is back", STEP_TIMEOUT)?;
    demo.terminal.press("c")?;
    demo.terminal.wait_for("the link is cut", STEP_TIMEOUT)?;
    demo.terminal.wait_for("━ ╳ ━", STEP_TIMEOUT)?;
    demo.terminal.press("h")?;
    demo.terminal.wait_for("the link is restored", STEP_TIMEOUT)?;
    demo.terminal.wait_until("nothing is under way", STEP_TIMEOUT, |screen| {
        let waiting = screen.split("under way").nth(1).and_then(|rest| rest.split("lost").next());
        waiting.and_then(|number| number.trim().parse::<u32>().ok()).is_some_and(|n| n < 20)
    })?;
    demo.terminal.press("d")?;
    demo.terminal.wait_for("no browser available: open http://127.0.0.1:", STEP_TIMEOUT)?;
    demo.terminal.resize(60, 12)?;
    demo.terminal.wait_for("60x12", STEP_TIMEOUT)?;
    demo.terminal.resize(96, 28)?;
    demo.terminal.wait_for("us-east", STEP_TIMEOUT)?;
    demo.terminal.press("q")?;
    assert!(demo.terminal.wait_exit(STEP_TIMEOUT)?.success(), "{}", demo.terminal.text());
    let left = demo.terminal.text();
    assert!(left.contains("Try next:") && left.contains("duplicates: "), "{left}");
    assert!(!demo.terminal.screen().alternate_screen() && !demo.terminal.screen().hide_cursor());
    demo.is_clean()
}

#[test]
fn demo_moves_its_trucks_to_the_other_cluster_and_back_without_a_will() -> anyhow::Result<()> {
    let mut demo = Demo::start(&[], &[])?;
    demo.terminal.wait_for("the first message has crossed", STEP_TIMEOUT)?;
    for (old, new) in [("us-east", "eu-west"), ("eu-west", "us-east")] {
        demo.terminal.press("m")?;
        for truck in ["truck-0", "truck-1", "truck-2"] {
            demo.terminal.wait_for(&format!("{truck} has logged in at {new}"), STEP_TIMEOUT)?;
            let closed = format!("{old} has closed the old connection of {truck}");
            demo.terminal.wait_for(&closed, STEP_TIMEOUT)?;
        }
        demo.terminal.wait_for(&format!("trucks in {new} →"), STEP_TIMEOUT)?;
        demo.terminal.wait_until("both clusters see all trucks", STEP_TIMEOUT, |screen| {
            screen.matches("trucks online 3,").count() == 2
        })?;
    }
    // A will is at most 2 s late, because it waits that long for the other region. A trace takes
    // as long.
    demo.terminal.press("f")?;
    demo.terminal.wait_until("the trace has ended", STEP_TIMEOUT, |screen| {
        screen.contains("received from truck-1") || screen.contains("no trace")
    })?;
    let screen = demo.terminal.text();
    assert_eq!(screen.matches("trucks online 3, wills 0").count(), 2, "{screen}");
    demo.terminal.wait_until("all messages have arrived", STEP_TIMEOUT, |screen| {
        screen.contains("under way      0     lost 0")
    })?;
    demo.terminal.press("q")?;
    assert!(demo.terminal.wait_exit(STEP_TIMEOUT)?.success(), "{}", demo.terminal.text());
    demo.is_clean()
}

#[test]
fn demo_survives_a_port_conflict_on_node_restart_and_exits_cleanly() -> anyhow::Result<()> {
    let mut demo = Demo::start(&[], &[])?;
    demo.terminal.wait_for("the first message has crossed", STEP_TIMEOUT)?;
    let screen = demo.terminal.text();
    let line = screen.lines().find(|line| line.contains("n1")).context("n1")?;
    let west = line.rsplit("n1").next().context("n1 of eu-west")?;
    let port =
        west.split(':').nth(1).and_then(|rest| rest.split(' ').next()).context("its port")?;
    demo.terminal.press("k")?;
    demo.terminal.wait_for("kill -9 n1 of eu-west", STEP_TIMEOUT)?;
    let taken = eventually(STEP_TIMEOUT, || Ok(TcpListener::bind(format!("127.0.0.1:{port}"))?))?;
    demo.terminal.press("r")?;
    demo.terminal.wait_for("n1 of eu-west failed to restart", STEP_TIMEOUT)?;
    drop(taken);
    demo.terminal.press("r")?;
    demo.terminal.wait_for("n1 of eu-west is back", STEP_TIMEOUT)?;
    demo.terminal.signal(Signal::SIGTERM)?;
    assert!(demo.terminal.wait_exit(STEP_TIMEOUT)?.success());
    assert!(!demo.terminal.screen().alternate_screen());
    demo.is_clean()
}

/// Pausing the nodes simulates a machine that is swapping or overloaded.
#[test]
fn demo_waits_for_nodes_that_pause_during_link_setup() -> anyhow::Result<()> {
    // The setup takes a fraction of a second, so delay it until the nodes are paused.
    let mut demo = Demo::start(&["--plain"], &[("FAILPOINTS", "demo::link=sleep(1000)")])?;
    demo.terminal.wait_for("linking them", STEP_TIMEOUT)?;
    let nodes = demo.nodes()?;
    assert_eq!(nodes.len(), 6, "{}", demo.terminal.transcript());
    nodes.iter().try_for_each(|node| kill(*node, Signal::SIGSTOP))?;
    std::thread::sleep(Duration::from_secs(8));
    let resumed = nodes.iter().try_for_each(|node| kill(*node, Signal::SIGCONT));
    resumed.with_context(|| demo.terminal.transcript())?;
    demo.terminal.wait_for("the first message has crossed", STEP_TIMEOUT)?;
    demo.terminal.signal(Signal::SIGTERM)?;
    assert!(demo.terminal.wait_exit(STEP_TIMEOUT)?.success(), "{}", demo.terminal.transcript());
    demo.is_clean()
}

#[test]
fn demo_counts_its_seconds_from_the_first_message() -> anyhow::Result<()> {
    let points = [("FAILPOINTS", "demo::truck=sleep(2000)")];
    let mut demo = Demo::start(&["--plain", "--seconds", "1"], &points)?;
    let (status, printed) = (demo.terminal.wait_exit(STEP_TIMEOUT)?, demo.terminal.transcript());
    assert!(status.success() && printed.contains(" acknowledged, "), "{printed}");
    assert!(!printed.contains(" 0 acknowledged, "), "{printed}");
    demo.is_clean()
}

#[test]
fn demo_panic_restores_the_terminal_and_stops_all_nodes() -> anyhow::Result<()> {
    let panic = "demo::draw=20*off->panic(drawn badly)";
    let points = [("FAILPOINTS", panic), ("RUST_BACKTRACE", "0")];
    let mut demo = Demo::start(&[], &points)?;
    assert!(!demo.terminal.wait_exit(STEP_TIMEOUT)?.success());
    let left = demo.terminal.text();
    assert!(left.contains("drawn badly"), "{left}");
    assert!(!demo.terminal.screen().alternate_screen() && !demo.terminal.screen().hide_cursor());
    demo.is_clean()
}

#[test]
fn demo_ignores_the_environment_and_exits_when_the_terminal_closes() -> anyhow::Result<()> {
    // Settings meant for another broker, and an HTTP proxy. The demo must ignore them.
    let environment = [
        ("SPANMQ_CONFIG", "/nowhere/spanmq.conf"),
        ("SPANMQ_NODE__NAME", "mine@127.0.0.1"),
        ("SPANMQ_LISTENERS__TCP__DEFAULT__BIND", "127.0.0.1:1"),
        ("EMQX_CLUSTER__NAME", "mine"),
        ("http_proxy", "http://127.0.0.1:1"),
    ];
    let mut demo = Demo::start(&[], &environment)?;
    demo.terminal.wait_for("the first message has crossed", STEP_TIMEOUT)?;
    demo.terminal.close();
    demo.terminal.wait_exit(STEP_TIMEOUT)?;
    demo.is_clean()
}

#[test]
fn killing_the_demo_stops_its_nodes() -> anyhow::Result<()> {
    let mut demo = Demo::start(&["--plain"], &[])?;
    eventually(STEP_TIMEOUT, || {
        anyhow::ensure!(demo.nodes()?.len() >= 2, "no node yet");
        Ok(())
    })?;
    demo.terminal.signal(Signal::SIGKILL)?;
    demo.terminal.wait_exit(STEP_TIMEOUT)?;
    eventually(STEP_TIMEOUT, || {
        anyhow::ensure!(demo.nodes()?.is_empty(), "nodes still run");
        Ok(())
    })
}

#[test]
fn demo_reports_unmet_system_requirements_in_one_line() -> anyhow::Result<()> {
    let binary = binary()?;
    let shell = |before: &str, words: &str| -> anyhow::Result<String> {
        let script = format!("{before}; exec '{}' demo {words}", binary.display());
        let output = Command::new("bash").args(["-c", &script]).stdin(Stdio::null()).output()?;
        anyhow::ensure!(output.status.code() == Some(1), "{output:?}");
        anyhow::ensure!(output.stdout.is_empty(), "{output:?}");
        let printed = String::from_utf8(output.stderr)?;
        anyhow::ensure!(printed.lines().count() == 1, "{printed}");
        Ok(printed)
    };
    assert!(shell("ulimit -n 64", "")?.contains("ulimit -n 4096"));
    assert!(shell("export TMPDIR=/nowhere", "")?.contains("/nowhere"));
    let mut small = Terminal::start(&binary, &["demo"], &[], (60, 12))?;
    assert_eq!(small.wait_exit(STEP_TIMEOUT)?.code(), Some(1));
    // Poll, because the last output may reach the terminal after the process has exited.
    eventually(STEP_TIMEOUT, || {
        let printed = small.text();
        anyhow::ensure!(printed.contains("60x12") && printed.contains("--plain"), "{printed}");
        Ok(())
    })
}

/// Shows in CI that a link loses no acknowledged message while nodes crash and the network is cut.
#[test]
fn demo_chaos_mode_loses_no_acknowledged_message() -> anyhow::Result<()> {
    let output = Command::new(binary()?)
        .args(["demo", "--chaos", "--seconds", "22", "--rate", "60"])
        .stdin(Stdio::null())
        .output()?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(printed.contains("nothing that was acknowledged got lost"), "{printed}");
    assert!(printed.contains("kill -9") && printed.contains("the link is cut"), "{printed}");
    Ok(())
}
