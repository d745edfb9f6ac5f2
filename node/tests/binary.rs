//! Tests the binary from the command line. This file also makes `cargo test` build the binary with
//! the same libraries as all other tests, which `cluster-tests` needs in order to start it.
#![allow(clippy::unwrap_used)]

use std::process::{Command, Output};

fn run(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_spanmq")).args(args).output().unwrap()
}

fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn version_output_includes_the_release_and_the_commit() {
    let (version, commit) = (env!("CARGO_PKG_VERSION"), env!("SPANMQ_COMMIT"));
    assert_eq!(printed(run(&["--version"])), format!("spanmq {version} (commit {commit})\n"));
    assert!(printed(run(&["version"])).ends_with(&format!(", commit {commit})\n")));
    let json = printed(run(&["version", "-o", "json"]));
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["version"], &json["commit"]), (&version.into(), &commit.into()));
}

#[test]
fn build_in_a_git_clone_embeds_a_valid_commit() {
    let repository = concat!(env!("CARGO_MANIFEST_DIR"), "/../.git");
    let commit = env!("SPANMQ_COMMIT");
    let verify = ["--git-dir", repository, "cat-file", "-t", commit];
    let is_clone = std::path::Path::new(repository).exists();
    match Command::new("git").args(verify).output() {
        Ok(found) if is_clone => assert_eq!(printed(found), "commit\n"),
        _ => assert!(!commit.is_empty()),
    }
}

#[test]
fn an_unknown_command_is_a_usage_error() {
    assert_eq!(run(&["strat"]).status.code(), Some(2));
}
