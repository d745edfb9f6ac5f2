//! `cargo xtask ci`: all checks other than the test suite, fastest first.

use std::process::Command;

use crate::{cargo, child, command, conformance, notices, root, suite, tidy};

/// Selects one group of checks. Without any, all run.
#[derive(clap::Args)]
#[group(multiple = false)]
pub(crate) struct Args {
    /// Runs only the checks that compile nothing.
    #[arg(long)]
    quick: bool,
    /// Runs only clippy.
    #[arg(long)]
    lints: bool,
    /// Runs only rustdoc and the documentation tests.
    #[arg(long)]
    docs: bool,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match args {
        Args { quick: true, .. } => quick(),
        Args { lints: true, .. } => lints(),
        Args { docs: true, .. } => docs(),
        _ => [quick, lints, docs].iter().try_for_each(|check| check()),
    }
}

fn quick() -> anyhow::Result<()> {
    cargo(&["fmt", "--all", "--check"])?;
    tidy::run(&root(), false)?;
    conformance::run(&root(), true)?;
    notices::run(true)?;
    deny()
}

fn lints() -> anyhow::Result<()> {
    cargo(&["clippy", "--workspace", "--all-targets", "--", "--deny", "warnings"])?;
    // The planted bugs and the simulation are not in that build. Naming a test keeps the features of
    // most libraries as above, so that they are not checked again.
    let mutants = [
        "--features",
        "spanmq-sim/mutants",
        "--bin",
        "spanmq",
        "--bin",
        "spanmq-sim",
        "--test",
        "membership",
    ];
    cargo(&[&["clippy", "--workspace"][..], &mutants, &["--", "--deny", "warnings"]].concat())
}

/// Runs cargo-deny. Licences, bans and sources are always checked; advisories only if
/// `SPANMQ_ADVISORY_DB` is set.
fn deny() -> anyhow::Result<()> {
    let version = Command::new("cargo").args(["deny", "--version"]).output();
    if !version.is_ok_and(|o| o.status.success()) {
        anyhow::ensure!(
            std::env::var_os("CI").is_none(),
            "cargo-deny is missing; .ci/run installs it"
        );
        eprintln!("cargo-deny is not installed: licences, bans and sources are not checked");
        return Ok(());
    }
    let mut args = vec!["deny", "check", "licenses", "bans", "sources"];
    match std::env::var_os("SPANMQ_ADVISORY_DB") {
        Some(_) => args.push("advisories"),
        None => eprintln!("SPANMQ_ADVISORY_DB is not set: advisories are not checked here"),
    }
    command("cargo", &args)
}

fn docs() -> anyhow::Result<()> {
    // Deny warnings for this command only, so that a broken link in the docs is an error.
    let status = child("cargo")
        .args(["doc", "--workspace", "--lib", "--no-deps", "--quiet"])
        .env("RUSTDOCFLAGS", "--deny warnings")
        .status()?;
    anyhow::ensure!(status.success(), "cargo doc failed");
    cargo(&[&["test", "--doc", "--quiet"][..], &suite::WORKSPACE].concat())
}
