//! `spanmq demo` as a person meets it: in a real terminal, with keys, and with whatever goes wrong.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use cluster_tests::harness::{Terminal, binary, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Everything that a debug build does on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// The demo in a terminal, with a folder of its own for what it makes.
struct Demo {
    terminal: Terminal,
    dir: tempfile::TempDir,
}

impl Demo {
    fn start(arguments: &[&str], more: &[(&str, &str)]) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let folder = dir.path().display().to_string();
        let environment = [&[("TMPDIR", &*folder), ("DISPLAY", "")][..], more].concat();
        let arguments = [&["demo"][..], arguments].concat();
        let terminal = Terminal::start(&binary()?, &arguments, &environment, (96, 28))?;
        Ok(Self { terminal, dir })
    }

    /// Its nodes name this folder on their command lines.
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
fn keys_kill_and_cut_while_messages_cross_and_the_end_leaves_nothing() -> anyhow::Result<()> {
    let mut demo = Demo::start(&[], &[])?;
    demo.terminal.wait_for("the first message has crossed", SOON)?;
    assert_eq!(demo.nodes()?.len(), 6);
    demo.terminal.press("\x1b[Bk")?;
    demo.terminal.wait_for("kill -9 n2 of eu-west", SOON)?;
    demo.terminal.press("r")?;
    demo.terminal.wait_for("n2 of eu-west is back", SOON)?;
    demo.terminal.press("c")?;
    demo.terminal.wait_for("the link is cut", SOON)?;
    demo.terminal.wait_for("━ ╳ ━", SOON)?;
    demo.terminal.press("h")?;
    demo.terminal.wait_for("the link is whole again", SOON)?;
    demo.terminal.wait_until("nothing is under way", SOON, |screen| {
        let waiting = screen.split("under way").nth(1).and_then(|rest| rest.split("lost").next());
        waiting.and_then(|number| number.trim().parse::<u32>().ok()).is_some_and(|n| n < 20)
    })?;
    demo.terminal.press("d")?;
    demo.terminal.wait_for("no browser here: open http://127.0.0.1:", SOON)?;
    demo.terminal.resize(60, 12)?;
    demo.terminal.wait_for("60x12", SOON)?;
    demo.terminal.resize(96, 28)?;
    demo.terminal.wait_for("us-east", SOON)?;
    demo.terminal.press("q")?;
    assert!(demo.terminal.wait_exit(SOON)?.success(), "{}", demo.terminal.text());
    let left = demo.terminal.text();
    assert!(left.contains("Try next:") && left.contains("duplicates: "), "{left}");
    assert!(!demo.terminal.screen().alternate_screen() && !demo.terminal.screen().hide_cursor());
    demo.is_clean()
}

#[test]
fn a_node_whose_port_was_taken_says_so_and_a_signal_ends_it_all() -> anyhow::Result<()> {
    let mut demo = Demo::start(&[], &[])?;
    demo.terminal.wait_for("the first message has crossed", SOON)?;
    let screen = demo.terminal.text();
    let line = screen.lines().find(|line| line.contains("n1")).context("n1")?;
    let west = line.rsplit("n1").next().context("n1 of eu-west")?;
    let port =
        west.split(':').nth(1).and_then(|rest| rest.split(' ').next()).context("its port")?;
    demo.terminal.press("k")?;
    demo.terminal.wait_for("kill -9 n1 of eu-west", SOON)?;
    let taken = eventually(SOON, || Ok(TcpListener::bind(format!("127.0.0.1:{port}"))?))?;
    demo.terminal.press("r")?;
    demo.terminal.wait_for("n1 of eu-west does not come back", SOON)?;
    drop(taken);
    demo.terminal.press("r")?;
    demo.terminal.wait_for("n1 of eu-west is back", SOON)?;
    demo.terminal.signal(Signal::SIGTERM)?;
    assert!(demo.terminal.wait_exit(SOON)?.success());
    assert!(!demo.terminal.screen().alternate_screen());
    demo.is_clean()
}

/// As on a machine that swaps, or is busy with something else.
#[test]
fn nodes_that_stand_still_while_they_are_linked_are_waited_for() -> anyhow::Result<()> {
    let mut demo = Demo::start(&["--plain", "--seconds", "1"], &[])?;
    demo.terminal.wait_for("linking them", SOON)?;
    let nodes = demo.nodes()?;
    nodes.iter().try_for_each(|node| kill(*node, Signal::SIGSTOP))?;
    std::thread::sleep(Duration::from_secs(8));
    nodes.iter().try_for_each(|node| kill(*node, Signal::SIGCONT))?;
    assert!(demo.terminal.wait_exit(SOON)?.success(), "{}", demo.terminal.transcript());
    demo.is_clean()
}

#[test]
fn after_a_panic_the_terminal_is_whole_and_no_node_runs() -> anyhow::Result<()> {
    let panic = "demo::draw=20*off->panic(drawn badly)";
    let points = [("FAILPOINTS", panic), ("RUST_BACKTRACE", "0")];
    let mut demo = Demo::start(&[], &points)?;
    assert!(!demo.terminal.wait_exit(SOON)?.success());
    let left = demo.terminal.text();
    assert!(left.contains("drawn badly"), "{left}");
    assert!(!demo.terminal.screen().alternate_screen() && !demo.terminal.screen().hide_cursor());
    demo.is_clean()
}

#[test]
fn a_closed_terminal_ends_the_demo_whatever_the_environment_sets() -> anyhow::Result<()> {
    // A broker that others are set up for, and a proxy on the way out of this machine.
    let environment = [
        ("SPANMQ_CONFIG", "/nowhere/spanmq.conf"),
        ("SPANMQ_NODE__NAME", "mine@127.0.0.1"),
        ("SPANMQ_LISTENERS__TCP__DEFAULT__BIND", "127.0.0.1:1"),
        ("EMQX_CLUSTER__NAME", "mine"),
        ("http_proxy", "http://127.0.0.1:1"),
    ];
    let mut demo = Demo::start(&[], &environment)?;
    demo.terminal.wait_for("the first message has crossed", SOON)?;
    demo.terminal.close();
    demo.terminal.wait_exit(SOON)?;
    demo.is_clean()
}

#[test]
fn a_demo_that_is_killed_takes_its_nodes_along() -> anyhow::Result<()> {
    let mut demo = Demo::start(&["--plain"], &[])?;
    eventually(SOON, || {
        anyhow::ensure!(demo.nodes()?.len() >= 2, "no node yet");
        Ok(())
    })?;
    demo.terminal.signal(Signal::SIGKILL)?;
    demo.terminal.wait_exit(SOON)?;
    eventually(SOON, || {
        anyhow::ensure!(demo.nodes()?.is_empty(), "nodes still run");
        Ok(())
    })
}

#[test]
fn a_machine_that_cannot_carry_it_is_told_in_one_sentence() -> anyhow::Result<()> {
    let binary = binary()?;
    let shell = |before: &str, words: &str| -> anyhow::Result<String> {
        let script = format!("{before}; exec '{}' demo {words}", binary.display());
        let output = Command::new("bash").args(["-c", &script]).stdin(Stdio::null()).output()?;
        anyhow::ensure!(output.status.code() == Some(1), "{output:?}");
        anyhow::ensure!(output.stdout.is_empty(), "{output:?}");
        let told = String::from_utf8(output.stderr)?;
        anyhow::ensure!(told.lines().count() == 1, "{told}");
        Ok(told)
    };
    assert!(shell("ulimit -n 64", "")?.contains("ulimit -n 4096"));
    assert!(shell("export TMPDIR=/nowhere", "")?.contains("/nowhere"));
    let mut small = Terminal::start(&binary, &["demo"], &[], (60, 12))?;
    assert_eq!(small.wait_exit(SOON)?.code(), Some(1));
    // What it said last may be read a moment behind its end.
    eventually(SOON, || {
        let told = small.text();
        anyhow::ensure!(told.contains("60x12") && told.contains("--plain"), "{told}");
        Ok(())
    })
}

/// CI's proof that a link loses nothing while nodes die and the line is cut.
#[test]
fn chaos_by_itself_loses_nothing_that_was_acknowledged() -> anyhow::Result<()> {
    let output = Command::new(binary()?)
        .args(["demo", "--chaos", "--seconds", "22"])
        .stdin(Stdio::null())
        .output()?;
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{told}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(told.contains("nothing that was acknowledged got lost"), "{told}");
    assert!(told.contains("kill -9") && told.contains("the link is cut"), "{told}");
    Ok(())
}
