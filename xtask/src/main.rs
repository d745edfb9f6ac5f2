//! `cargo xtask`: development commands for SpanMQ. The same commands run locally and in CI.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod arch;
mod binary;
mod ci;
mod conformance;
mod cost;
mod demo;
mod edges;
mod notices;
mod package;
mod pgo;
mod settings;
mod suite;
mod tidy;
mod tools;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, bail};
use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "The demo, tests and checks of the SpanMQ workspace")]
struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Builds a debug node, and runs the demo of two linked clusters.
    #[command(disable_help_flag = true)]
    Demo(demo::Args),
    /// Builds the node, then runs every test that needs only Rust.
    Test(suite::Args),
    /// Checks formatting, tidy, the conformance table, licences, lints and docs.
    Ci(ci::Args),
    /// Compares the instruction counts of the hot path with the stored baseline.
    Cost {
        /// Writes the current counts as the new baseline instead of comparing with it.
        #[arg(long)]
        update: bool,
    },
    /// Builds the static, profile-guided binary of the packages for this machine, and prints its
    /// path.
    Binary(binary::Options),
    /// Builds Debian packages, rpms and tarballs of the static binary.
    Package(package::Args),
    /// Checks crate dependencies, module cycles, rule IDs, file and function sizes, and forbidden
    /// words.
    Tidy {
        /// Records the current sizes in xtask/ratchet.txt.
        #[arg(long)]
        update: bool,
    },
    /// Writes the licence notices of the dependencies, which the packages include.
    Notices {
        /// Writes nothing, and fails if the committed notices do not list the current dependencies.
        #[arg(long)]
        check: bool,
    },
    /// Writes docs/dev/conformance.md from the statement IDs that tests cite.
    Conformance {
        /// Fails when the file on disk differs from what would be written.
        #[arg(long)]
        check: bool,
    },
}

fn main() -> anyhow::Result<()> {
    match Args::parse().task {
        Task::Demo(args) => demo::run(&args),
        Task::Test(args) => suite::run(&args),
        Task::Ci(args) => ci::run(&args),
        Task::Cost { update } => cost::run(update),
        Task::Binary(options) => binary::run(&options),
        Task::Package(args) => package::run(&args),
        Task::Notices { check } => notices::run(check),
        Task::Tidy { update } => tidy::run(&root(), update),
        Task::Conformance { check } => conformance::run(&root(), check),
    }
}

/// The root folder of the workspace.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the workspace").to_owned()
}

/// Runs cargo in the workspace and fails with the command line when it fails.
fn cargo(args: &[&str]) -> anyhow::Result<()> {
    command(&std::env::var("CARGO").unwrap_or_else(|_| "cargo".into()), args)
}

/// A command that runs in the workspace, without the variables that `cargo run` set for xtask. The
/// build script of `ring` watches them, so most of the workspace would be rebuilt after each plain
/// `cargo` command.
fn child(program: impl AsRef<OsStr>) -> Command {
    let mut child = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            child.env_remove(name);
        }
    }
    child.current_dir(root());
    child
}

fn command(program: &str, args: &[&str]) -> anyhow::Result<()> {
    eprintln!(
        "$ {} {}",
        Path::new(program).file_name().unwrap_or_default().display(),
        args.join(" ")
    );
    let begun = Instant::now();
    let status =
        child(program).args(args).status().with_context(|| format!("cannot start {program}"))?;
    eprintln!("  took {} s", begun.elapsed().as_secs());
    if !status.success() {
        bail!("`{program} {}` failed: {status}", args.join(" "));
    }
    Ok(())
}
