//! `cargo xtask test`: builds the node and all tests, and runs each test in a process of its own,
//! several at a time (docs/decisions/0027). A test that fails is not tried again.

mod admission;
mod list;
mod report;
mod runner;

use std::fs;
use std::num::NonZero;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::statvfs::{FsFlags, statvfs};

use self::admission::Admission;
pub(crate) use self::list::executables;
use self::runner::Runner;

/// The timeout of one test. It is well above the tests' own timeouts, which give better error
/// messages.
const TEST_TIME_MAX: Duration = Duration::from_secs(900);

/// The tests' files are kept in memory if this much is free there.
const IN_MEMORY_FROM_BYTES: u64 = 8 << 30;

/// Cargo options that build the node with fail points, the simulation and all tests. Building the node
/// separately would compile most libraries a second time, with different features.
pub(crate) const WORKSPACE: [&str; 3] = ["--workspace", "--features", "spanmq-sim/testing"];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Runs only the tests whose full name, such as `cluster-tests/homes::failures::…`, contains
    /// one of these.
    filters: Vec<String>,
    /// Number of tests that run in parallel [default: as many as keep the cores busy].
    #[arg(short, long, value_name = "N")]
    jobs: Option<NonZero<usize>>,
    /// Runs each test this many times, to find flaky tests.
    #[arg(long, value_name = "N", default_value = "1")]
    repeat: NonZero<usize>,
    /// Runs the long tests that are marked `#[ignore]`, instead of the others.
    #[arg(long)]
    ignored: bool,
    /// Writes the seconds, the CPU seconds and the name of each test to this file.
    #[arg(long, value_name = "FILE")]
    times: Option<PathBuf>,
    /// Builds the node and the tests, and runs nothing.
    #[arg(long)]
    no_run: bool,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let begun = Instant::now();
    let binaries = list::build()?;
    eprintln!("built in {} s", begun.elapsed().as_secs());
    if args.no_run {
        return Ok(());
    }
    let mut tests = list::tests(&binaries)?;
    let is_named = |name: &str| args.filters.iter().any(|filter| name.contains(filter));
    tests.retain(|test| args.filters.is_empty() || is_named(&test.full_name()));
    let skipped = tests.extract_if(.., |test| test.is_ignored != args.ignored).count();
    ensure!(!tests.is_empty(), "no test matches {:?}; {skipped} were skipped", args.filters);

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let admission = args.jobs.map_or(Admission::by_load(cores), |it| Admission::fixed(it.get()));
    let folder = scratch_space().join(format!("spanmq-tests-{}", std::process::id()));
    fs::create_dir(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
    let mut runner = Runner { admission, time_max: TEST_TIME_MAX, folder };
    let queue = tests.iter().flat_map(|test| std::iter::repeat_n(test, args.repeat.get()));
    let report = runner.run(queue.collect())?;
    println!("{}", report.summary(skipped));
    if let Some(file) = &args.times {
        fs::write(file, report.table()).with_context(|| format!("cannot write {file:?}"))?;
    }
    ensure!(
        report.failed.is_empty(),
        "tests failed; their files are in {}",
        runner.folder.display()
    );
    Ok(fs::remove_dir_all(&runner.folder)?)
}

/// Where the tests keep their files: in memory unless `TMPDIR` is set, because the nodes create and
/// sync many small files. The path of `target` may be too long for a Unix socket.
fn scratch_space() -> PathBuf {
    const MEMORY: &str = "/dev/shm";
    let is_usable = statvfs(MEMORY).is_ok_and(|it| {
        it.blocks_available() * it.fragment_size() >= IN_MEMORY_FROM_BYTES
            && !it.flags().intersects(FsFlags::ST_NOEXEC | FsFlags::ST_RDONLY)
    });
    match is_usable && std::env::var_os("TMPDIR").is_none() {
        true => MEMORY.into(),
        false => std::env::temp_dir(),
    }
}
