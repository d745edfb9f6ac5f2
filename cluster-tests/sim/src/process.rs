//! Runs each seed in a new process, because a run depends on the state of the whole process: its
//! random numbers and its statics.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::Context as _;
use nix::sys::signal::Signal;
use nix::sys::statvfs::{Statvfs, statvfs};

use crate::run::{self, Outcome, Seeds};

pub(crate) const LOG: &str = "run.log";
/// A file system in memory, where the nodes' syncs take no time.
const MEMORY: &str = "/dev/shm";
const MEMORY_FREE_BYTES_MIN: u128 = 1 << 30;
const STACK_BYTES: usize = 64 << 20;

pub(crate) struct Finished {
    pub(crate) outcome: Outcome,
    /// The folder with the log and the nodes' files, unless it is deleted.
    pub(crate) kept: Option<PathBuf>,
}

pub(crate) fn play(seeds: Seeds, mutant: Option<&str>, keep: bool) -> anyhow::Result<Finished> {
    let Seeds { plan, timing: seed, link } = seeds;
    let folder = tempfile::Builder::new().prefix("spanmq-sim-").tempdir_in(scratch())?;
    let mut child = Command::new(std::env::current_exe()?);
    child
        .args(["--seed", &seed.to_string(), "--plan-of", &plan.to_string(), "--here"])
        .arg(folder.path());
    child.args(link.into_iter().flat_map(|kind| ["--link".to_owned(), kind.name()]));
    child.args(mutant.into_iter().flat_map(|name| ["--mutant", name]));
    // The nodes create many errors, and a backtrace for each would slow the run down.
    child.env("RUST_LIB_BACKTRACE", "0");
    let output = child.output().context("cannot start the process of a seed")?;
    let outcome = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let problem = match output.status.signal() == Some(Signal::SIGALRM as i32) {
            true => "a task blocks its thread or never waits, so the clock stands still".to_owned(),
            false => {
                format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())
            }
        };
        Outcome { seed, problem: Some(problem), ..Outcome::default() }
    });
    let kept = (keep || outcome.problem.is_some() && mutant.is_none()).then(|| folder.keep());
    Ok(Finished { outcome, kept })
}

fn scratch() -> PathBuf {
    let free = |it: Statvfs| u128::from(it.blocks_available()) * u128::from(it.fragment_size());
    let has_room = statvfs(MEMORY).is_ok_and(|it| free(it) >= MEMORY_FREE_BYTES_MIN);
    if has_room { MEMORY.into() } else { std::env::temp_dir() }
}

/// The child's side of [`play`]. Any panic fails the run, even one that a node would survive.
pub(crate) fn play_here(
    seeds: Seeds,
    folder: &Path,
    mutant: Option<&str>,
) -> anyhow::Result<ExitCode> {
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        crate::log::flush();
        print_panic(panic);
        std::process::exit(101);
    }));
    // Any fail point changes the run. So one is always set, and only the planted bug makes a difference.
    let name = mutant.unwrap_or("none");
    fail::cfg(format!("mutant::{name}"), "return").map_err(anyhow::Error::msg)?;
    let (log, folder) = (File::create(folder.join(LOG))?, folder.to_owned());
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        let outcome = run::play(seeds, &folder, log);
        crate::log::flush();
        let written = writeln!(std::io::stdout(), "{}", serde_json::json!(outcome));
        // Exit here, because the thread-local values of the nodes cannot be dropped without them.
        std::process::exit(written.is_err().into())
    })?;
    thread.join().map_err(|_| anyhow::anyhow!("the simulation has panicked"))
}
