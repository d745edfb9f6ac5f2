//! `spanmq-sim`: runs the real code of linked clusters and their clients on one thread, with a simulated
//! network and clock, under the faults that a seed draws (docs/dev/simulation.md).
//!
//! | module | job |
//! |---|---|
//! | `plan` | draws the clusters, the link and the faults |
//! | `machines`, `files`, `line`, `node` | a node and the machine under it |
//! | `links`, `emqx` | the links, and a remote that behaves like EMQX |
//! | `clients`, `history`, `log`, `verdict` | the load, its record, and the guarantees that it must meet |
//! | `regions`, `trucks` | the logins and the devices of regions |
//! | `world`, `faults`, `lone_faults`, `run` | plays one plan |
//! | `process` | gives each seed a process of its own |

mod clients;
mod emqx;
mod faults;
mod files;
mod history;
mod line;
mod links;
mod log;
mod lone_faults;
mod machines;
mod node;
mod plan;
mod process;
mod regions;
mod run;
mod trucks;
mod verdict;
mod world;

use std::io::{Write as _, stdout};
use std::num::NonZero;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use parking_lot::Mutex;

use self::plan::LinkKind;
use self::process::Finished;
use self::run::Seeds;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The planted bugs that the simulated faults can reach.
const MUTANTS: [&str; 26] = [
    "ack-before-copies",
    "old-server-answers",
    "lost-tail-counts",
    "full-disk-ignored",
    "resent-stored-again",
    "left-behind-discarded",
    "outdated-wire-read",
    "purged-early",
    "claim-skipped",
    "reordered",
    "resync-keeps-routes",
    "retained-clear-skipped",
    "forwarded-again",
    "link-resends",
    "reconnect-given-up",
    "unmatched-is-final",
    "undated-value-wins",
    "shared-will-dropped",
    "failover-sets-no-mark",
    "departure-ignored",
    "will-not-asked",
    "will-not-backdated",
    "no-stand-in",
    "slow-leader-deposed",
    "slow-disk-shrinks-requests",
    "no-pre-vote",
];

/// Runs the real code of linked clusters under deterministic simulation. A seed draws the faults, and gives
/// the same run each time.
#[derive(Parser)]
#[command(name = "spanmq-sim")]
struct Args {
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// How many seeds to run [default: 1, or as many as fit into --time]
    #[arg(long, value_name = "COUNT")]
    seeds: Option<u64>,
    /// Plays the faults of this seed in every run, so that the seeds vary only the timing
    #[arg(long, value_name = "N")]
    plan_of: Option<u64>,
    /// Gives every plan this kind of link [default: the one that its seed draws]
    #[arg(long, value_name = "KIND")]
    link: Option<LinkKind>,
    /// Starts no further seed after this time: 90s, 30m
    #[arg(long, value_parser = humantime::parse_duration)]
    time: Option<Duration>,
    /// How many seeds run at once [default: one for each core]
    #[arg(short, long, value_name = "N")]
    jobs: Option<NonZero<usize>>,
    /// Keeps the log and the data folders of the seeds that pass, too
    #[arg(long)]
    keep: bool,
    /// Plants a bug, and succeeds when a seed finds it. Needs a build with `--features mutants`
    #[arg(long, value_name = "NAME", value_parser = MUTANTS)]
    mutant: Option<String>,
    /// The format of the results, one for each line
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
    /// Plays the first seed in this process, with its files in this folder.
    #[arg(long, hide = true)]
    here: Option<PathBuf>,
}

impl Args {
    fn seeds_of(&self, seed: u64) -> Seeds {
        Seeds { plan: self.plan_of.unwrap_or(seed), timing: seed, link: self.link }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Json,
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    anyhow::ensure!(
        args.mutant.is_none() || cfg!(feature = "mutants"),
        "this build has no planted bugs; build it with `--features mutants`"
    );
    if let Some(folder) = &args.here {
        return process::play_here(args.seeds_of(args.seed), folder, args.mutant.as_deref());
    }
    let Totals { runs, failures } = play_all(&args)?;
    let (summary, is_success) = match &args.mutant {
        None => (format!("{} of {runs} seeds passed", runs - failures), failures == 0),
        Some(name) if failures > 0 => (format!("the mutant {name} was found"), true),
        Some(name) => (format!("{runs} seeds have not found the mutant {name}"), false),
    };
    if args.output == Format::Text {
        writeln!(stdout(), "{summary}")?;
    }
    Ok(if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[derive(Default)]
struct Totals {
    runs: u64,
    failures: u64,
}

fn play_all(args: &Args) -> anyhow::Result<Totals> {
    // The clock of the standard library stands still in this program.
    let begun = spanmq_clock::Instant::now();
    let count = args.seeds.unwrap_or(if args.time.is_some() { u64::MAX } else { 1 });
    let seeds = Mutex::new(args.seed..args.seed.saturating_add(count));
    let totals = Mutex::<Totals>::default();
    let next = || {
        let is_found = args.mutant.is_some() && totals.lock().failures > 0;
        let has_time = args.time.is_none_or(|time| begun.elapsed() < time);
        seeds.lock().next().filter(|_| has_time && !is_found)
    };
    let work = || {
        while let Some(seed) = next() {
            let finished = play(seed, args)?;
            let mut totals = totals.lock();
            totals.runs += 1;
            totals.failures += u64::from(finished.outcome.problem.is_some());
            report(&finished, args)?;
        }
        anyhow::Ok(())
    };
    let jobs = args.jobs.or(std::thread::available_parallelism().ok()).map_or(1, usize::from);
    std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..jobs).map(|_| scope.spawn(work)));
        workers.into_iter().try_for_each(|it| it.join().expect("a worker returns its errors"))
    })?;
    Ok(totals.into_inner())
}

fn play(seed: u64, args: &Args) -> anyhow::Result<Finished> {
    let finished = process::play(args.seeds_of(seed), args.mutant.as_deref(), args.keep)?;
    if args.mutant.is_some()
        && finished.outcome.problem.is_some()
        && let Some(problem) = process::play(args.seeds_of(seed), None, false)?.outcome.problem
    {
        anyhow::bail!("seed {seed} fails without the mutant too: {problem}");
    }
    Ok(finished)
}

fn report(Finished { outcome, kept }: &Finished, args: &Args) -> anyhow::Result<()> {
    let run::Outcome { seed, trace, link, simulated_s, acknowledged, epochs, problem } = outcome;
    let mut out = stdout().lock();
    if args.output == Format::Json {
        let mut line = serde_json::json!(outcome);
        line["folder"] = serde_json::json!(kept);
        return Ok(writeln!(out, "{line}")?);
    }
    let counts =
        format!("link {link}, {simulated_s} s, {acknowledged} messages, {epochs} new epochs");
    match problem {
        Some(problem) => writeln!(out, "seed {seed}: FAILED: {problem}")?,
        None => writeln!(out, "seed {seed}: passed: {counts}, trace {trace}")?,
    }
    if let Some(folder) = kept {
        writeln!(out, "  log: {}", folder.join(process::LOG).display())?;
    }
    Ok(())
}
