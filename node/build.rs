//! Passes the Git commit to the program as `SPANMQ_COMMIT`. Only this crate reads it, so a new
//! commit rebuilds no library.
#![allow(clippy::print_stdout, reason = "cargo reads a build script's output")]

use std::path::Path;
use std::process::Command;

fn main() {
    // `SPANMQ_COMMIT` supplies the commit for builds from a source archive, which has no Git
    // repository.
    println!("cargo::rerun-if-env-changed=SPANMQ_COMMIT");
    let given = std::env::var("SPANMQ_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=SPANMQ_COMMIT={commit}");
}

/// Returns the commit of the workspace's own repository, ignoring any enclosing repository.
fn checked_out() -> Option<String> {
    let commit = git(&["rev-parse", "--short=7", "HEAD"])?;
    // Watch the reflog as well as HEAD and the branch, because it changes with each commit and
    // checkout even when the branch is a packed ref.
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Watch only files that exist, because a missing one makes Cargo rerun this script at every
        // build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    Some(commit)
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=../.git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
