//! The `cluster-tests` command: its errors for invalid input, and its check of stored runs.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use cluster_tests::chaos::plan::{Mode, Plan};

fn suite(arguments: &[&str]) -> anyhow::Result<Output> {
    // Any file can stand in for the node binary, because these tests need no working node.
    let me = env!("CARGO_BIN_EXE_cluster-tests");
    let out = tempfile::tempdir()?;
    let mut command = Command::new(me);
    command.args(arguments).arg("--out").arg(out.path());
    Ok(command.env("SPANMQ_BIN", me).output()?)
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn invalid_arguments_give_a_one_line_error_and_exit_code_2() -> anyhow::Result<()> {
    for (arguments, expected) in [
        (&[][..], "say what to run"),
        (&["--soak", "soon"], "is not a duration"),
        (&["--slow-line", "soon"], "is not a duration"),
        (&["--seed", "1", "--link", "smoke"], "cluster, mqtt, site"),
        (&["--plan", "plan.json", "--link", "site"], "cannot be used with"),
        (&["--plan", "/nowhere/plan.json"], "cannot read the plan"),
        (&["check", "/nowhere"], "cannot read /nowhere/history.jsonl"),
        (&["--shrt"], "unexpected argument '--shrt'"),
        (&["check"], "DIR"),
        // `SPANMQ_BIN` is not a node binary, so the first node fails to start.
        (&["--seed", "1"], "n1@127.0.0.1 does not start"),
        (&["--short"], "n1@127.0.0.1 does not start"),
    ] {
        let output = suite(arguments)?;
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        let text = stderr(&output);
        let said: Vec<&str> = text.lines().filter(|line| line.starts_with("cluster")).collect();
        assert!(said.len() == 1 && said[0].contains(expected), "{arguments:?}: {text}");
        assert!(!text.contains("simulating"), "{arguments:?}: reported too late");
    }
    Ok(())
}

#[test]
fn unavailable_network_namespace_gives_a_one_line_error() -> anyhow::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir()?;
    let me = env!("CARGO_BIN_EXE_cluster-tests");
    let netns = || {
        let mut command = Command::new(me);
        command.args(["--netns", "--seed", "1"]).env("PATH", dir.path()).output()
    };
    let missing = netns()?;
    assert_eq!(missing.status.code(), Some(2));
    assert!(stderr(&missing).contains("needs `unshare` (packages"), "{}", stderr(&missing));
    // Stub tools that exist, but behave as on a system that forbids network namespaces.
    for (tool, does) in [
        ("ip", ""),
        ("nft", ""),
        ("unshare", "case $1 in -*V*|--version) ;; *) echo not permitted >&2; exit 1;; esac"),
    ] {
        let path = dir.path().join(tool);
        fs::write(&path, format!("#!/bin/sh\n{does}\n"))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    let refused = netns()?;
    let text = stderr(&refused);
    assert_eq!(refused.status.code(), Some(2));
    assert!(text.contains("needs root") && text.contains("not permitted"), "{text}");
    assert_eq!(text.lines().count(), 1, "{text}");
    Ok(())
}

#[test]
fn plan_command_prints_the_deterministic_fault_schedule_of_a_seed() -> anyhow::Result<()> {
    let output = suite(&["plan", "7"])?;
    let printed: Plan = serde_json::from_slice(&output.stdout)?;
    assert_eq!(printed, Plan::of_seed(7, Mode::Short));
    Ok(())
}

fn stored(dir: &Path, history: &str) -> anyhow::Result<()> {
    fs::write(dir.join("plan.json"), serde_json::to_vec(&Plan::of_seed(7, Mode::Short))?)?;
    fs::write(dir.join("history.jsonl"), history)?;
    Ok(())
}

#[test]
fn check_command_finds_a_lost_message_in_a_stored_history() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().to_str().unwrap_or_default();
    // An empty history gives the verdict "unknown", not "pass".
    stored(dir.path(), "")?;
    assert_eq!(suite(&["check", path])?.status.code(), Some(2));
    // A history in which an acknowledged message was never delivered.
    let history = r##"
{"t_us":1,"kind":"ok","proc":"s","op":"connect","value":{"persistent":true},"node":"a/n1"}
{"t_us":2,"kind":"ok","proc":"s","op":"subscribe","key":"#","value":{"qos":1},"node":"a/n1"}
{"t_us":3,"kind":"invoke","proc":"p","op":"publish","key":"t","value":{"s":1,"qos":1},"node":"a/n1"}
{"t_us":4,"kind":"ok","proc":"p","op":"publish","key":"t","value":{"s":1},"node":"a/n1"}
"##;
    stored(dir.path(), history.trim_start())?;
    let output = suite(&["check", path])?;
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stdout).contains("lost: s never got p#1"));
    assert!(fs::read_to_string(dir.path().join("report.html"))?.contains("first violation: P1"));
    Ok(())
}
