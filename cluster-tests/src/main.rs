//! `cargo run -p cluster-tests`: the command line of the chaos suite, for developers and CI.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a CLI")]

use std::fs;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use clap::Parser;
use cluster_tests::chaos::check::{self, Verdict};
use cluster_tests::chaos::classes;
use cluster_tests::chaos::grid::NO_PLANTED_BUGS;
use cluster_tests::chaos::history;
use cluster_tests::chaos::mutants::{MUTANTS, Mutant, SEEDS_MAX};
use cluster_tests::chaos::netns;
use cluster_tests::chaos::plan::{LONG_SEEDS, LinkKind, Mode, Plan, VERSION};
use cluster_tests::chaos::prove::{self, prove};
use cluster_tests::chaos::report::{self, Done, Part};
use cluster_tests::chaos::run::run;
use cluster_tests::chaos::scenarios::{self, SCENARIOS, Scenario};
use cluster_tests::chaos::target::{self, Target};
use cluster_tests::harness::binary;
use cluster_tests::sim;
use cluster_tests::sites::{Outcome, serve_site};

/// Seeds of `--short`; fixed, so that CI always runs the same plans.
const SHORT_SEEDS: [u64; 2] = [1, 2];
/// How long the simulation (T0) runs in `--short` and `--long`.
const SIMULATED: Duration = Duration::from_secs(60);
/// All sites must reconnect within this time after their hub restarts.
const RECONNECT_MAX: Duration = Duration::from_secs(10);

/// Chaos suite of SpanMQ: runs real nodes, injects planned faults, and checks the recorded history.
///
/// Exit code 0: all guarantees held. 1: a guarantee was violated. 2: a planned fault or workload
/// did not take effect, or the suite could not run.
#[derive(Parser)]
#[command(name = "cluster-tests", after_help = MENU)]
struct Args {
    /// Two short runs with fixed seeds, for CI: at most five minutes on two cores
    #[arg(long, group = "what")]
    short: bool,
    /// About forty minutes of runs with all faults, and a test that the checkers find planted bugs
    #[arg(long, group = "what")]
    long: bool,
    /// Runs with new seeds for this long: 90s, 30m, 8h
    #[arg(long, value_name = "TIME", group = "what")]
    soak: Option<String>,
    /// One run whose only fault is a limit of 20 kB/s on the links, for this long: 10s, 55s
    #[arg(long, value_name = "TIME", group = "what", conflicts_with = "seed")]
    slow_line: Option<String>,
    /// Repeats an earlier run from its plan.json
    #[arg(long, value_name = "FILE", group = "what")]
    plan: Option<PathBuf>,
    /// Runs load and checks against a running cluster; FILE lists its nodes (see below)
    #[arg(long, value_name = "FILE", group = "what")]
    target: Option<PathBuf>,
    /// Runs in its own network namespace and adds packet loss (N7); needs root or user namespaces
    #[arg(long)]
    netns: bool,
    /// One run with this seed; with --long, the seed's long plan
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// How the two clusters are linked
    #[arg(long, value_name = "KIND", value_enum, default_value_t, conflicts_with_all = ["plan", "target"])]
    link: LinkKind,
    /// Folder for the results of the runs
    #[arg(long, global = true, value_name = "DIR", default_value = "target/chaos")]
    out: PathBuf,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Checks a stored run again: DIR holds history.jsonl and plan.json
    Check { dir: PathBuf },
    /// Simulates the pure state machines for this long: 10s, 10m
    Simulate {
        time: String,
        /// The first seed; the same seed always gives the same schedule
        #[arg(long, value_name = "SEED", default_value_t = 1)]
        from: u64,
    },
    /// Kills a node under load and deletes its data folder (N18), once for each seed
    LostDisk {
        /// How many runs
        #[arg(long, value_name = "N", default_value_t = 100)]
        seeds: u64,
        /// The first seed
        #[arg(long, value_name = "SEED", default_value_t = 1)]
        from: u64,
    },
    /// Checks ordering and message loss of traffic classes under link outages, kills and a lost
    /// node
    ///
    /// The seeds cycle through the kinds of link.
    Classes {
        /// How many runs
        #[arg(long, value_name = "N", default_value_t = 12)]
        seeds: u64,
        /// The first seed
        #[arg(long, value_name = "SEED", default_value_t = 1)]
        from: u64,
    },
    /// Tests links to HTTP and Kafka across a receiver outage, during which a node is lost
    /// permanently
    ///
    /// Needs kcat, and the Python packages of .ci/requirements.txt.
    Sinks {
        /// How many runs
        #[arg(long, value_name = "N", default_value_t = 6)]
        seeds: u64,
        /// The first seed
        #[arg(long, value_name = "SEED", default_value_t = 1)]
        from: u64,
        /// How long the HTTP and Kafka receivers are down
        #[arg(long, value_name = "TIME", default_value = "70s")]
        outage: String,
    },
    /// Links firewalled sites to a three-node hub, cuts them off, and restarts the hub
    ///
    /// Each site gets a network namespace; the requirements are those of --netns.
    Sites {
        /// How many sites
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=400))]
        count: u16,
        /// How long the sites are cut off from the hub
        #[arg(long, value_name = "TIME", default_value = "60s")]
        cut: String,
    },
    /// Runs one site; `sites` starts it as a child process
    #[command(hide = true)]
    Site { number: u16, token: String },
    /// Prints the plan of a seed and exits
    Plan { seed: u64 },
    /// Runs the fixed scenarios: all of them, or those named (R5 R12 …)
    Scenarios {
        #[arg(value_name = "NAME", value_parser = SCENARIOS.each_ref().map(|scenario| scenario.name))]
        names: Vec<String>,
    },
    /// Plants bugs in the nodes and reports which checker finds each: all bugs, or those named
    ///
    /// Needs `cargo build -p spanmq --features mutants`.
    Mutants {
        #[arg(value_name = "NAME", value_parser = MUTANTS.each_ref().map(|mutant| mutant.name))]
        names: Vec<String>,
        /// Number of seeds to try before a bug counts as not caught
        #[arg(long, value_name = "N", default_value_t = SEEDS_MAX)]
        seeds: u64,
    },
}

const MENU: &str = "\
Faults:
  N1  partition (leader alone, follower alone, bridge, all)   N10 wall clock jumps an hour (libfaketime)
  N2  one direction lost, clients unanswered                  N11 disk full, short writes, slow
  N3  half-open      N4 resets      N5 flapping               N12 power loss: unsynced data is lost
  N6  latency, fragmentation, slow links                      N13 damaged Raft log
  N7  lost packets (--netns)                                  N14 growth, shrinkage, leadership moves
  N8  kill -9 (one, leader, majority, all; torn tail)         N15 snapshot and log purge while a node is down
  N9  SIGSTOP, SIGCONT; a member applies late                 N16 link silent, reset, remote restarted, paused,
                                                                  edited, disabled, recreated
                                                              N17 connection storm
                                                              N18 killed, and its data folder deleted
Workloads: seq retained shared link routes config

The nodes run target/debug/spanmq, built by `cargo build -p spanmq --features testing` (or SPANMQ_BIN).

--target FILE (TOML): runs load and checks against your own cluster; you inject the faults.
  mqtt = [\"10.0.0.1:1883\", \"10.0.0.2:1883\"]   one plain listener of each node
  remote = [\"10.1.0.1:1883\"]                   a linked cluster; its links must forward chaos/x/#
  username = \"chaos\"                           optional, with password; needs access to chaos/#
  below = \"chaos\"   seconds = 60                the defaults";

fn main() -> ExitCode {
    let verdict = match Args::try_parse() {
        Ok(args) => start(&args),
        Err(shown) if !shown.use_stderr() => shown.exit(),
        Err(wrong) => Err(anyhow::anyhow!("{}; --help lists the options", one_line(&wrong))),
    };
    match verdict {
        Ok(verdict) => ExitCode::from(verdict.code()),
        Err(error) => {
            eprintln!("cluster-tests: {error:#}");
            ExitCode::from(Verdict::Unknown.code())
        }
    }
}

/// Clap's error message as one line, without the usage text.
fn one_line(wrong: &clap::Error) -> String {
    let text = wrong.to_string();
    let lines = text.lines().take_while(|line| !line.starts_with("Usage"));
    let parts: Vec<&str> = lines.map(str::trim).filter(|line| !line.is_empty()).collect();
    parts.join(" ").trim_start_matches("error: ").to_owned()
}

fn start(args: &Args) -> anyhow::Result<Verdict> {
    let out = std::path::absolute(&args.out)?;
    match &args.command {
        Some(Command::Check { dir }) => return check_stored(dir),
        Some(Command::Simulate { time, from }) => {
            return Ok(show(&simulate(*from, duration(time)?)));
        }
        Some(Command::LostDisk { seeds, from }) => {
            binary()?;
            return Ok(show(&lost_disks(*from, *seeds)));
        }
        Some(Command::Classes { seeds, from }) => {
            binary()?;
            return Ok(show(&seeded("Traffic classes", classes::run, *from, *seeds)));
        }
        Some(Command::Sinks { seeds, from, outage }) => {
            let (_, outage) = (binary()?, duration(outage)?);
            let run = |seed| cluster_tests::chaos::sinks::run(seed, outage);
            return Ok(show(&seeded("HTTP and Kafka", run, *from, *seeds)));
        }
        Some(Command::Sites { count, cut }) => return Ok(show(&sites(*count, duration(cut)?)?)),
        Some(Command::Site { number, token }) => {
            return serve_site(*number, token).map(|()| Verdict::Pass);
        }
        Some(Command::Plan { seed }) => {
            println!("{}", serde_json::to_string_pretty(&plan_of(args, *seed))?);
            return Ok(Verdict::Pass);
        }
        Some(Command::Scenarios { names }) => {
            binary()?;
            return Ok(show(&scenarios(names, &out)?));
        }
        Some(Command::Mutants { names, seeds }) => {
            binary()?;
            anyhow::ensure!(prove::possible(&out)?, NO_PLANTED_BUGS);
            return Ok(show(&mutants(names, *seeds, &out)?));
        }
        None => {}
    }
    start_chaos(args, &out)
}

/// Runs the mode that the options select when there is no subcommand.
fn start_chaos(args: &Args, out: &Path) -> anyhow::Result<Verdict> {
    if let Some(path) = &args.target {
        let done = target::run(&Target::read(path)?, &out.join("target"), &progress(""))?;
        return Ok(show(&runs(&[done])));
    }
    if args.netns {
        netns::enter()?;
    }
    // Report a missing binary before any cluster is started.
    binary()?;
    if let Some(time) = &args.slow_line {
        let plan = Plan::slow_line(u64::try_from(duration(time)?.as_millis())?);
        return Ok(show(&runs(&[one(Plan { link: args.link, ..plan }, out)?])));
    }
    let plan = |seed| match plan_of(args, seed) {
        plan if args.netns => plan.with_packet_loss(),
        plan => plan,
    };
    match (&args.plan, &args.soak, args.seed) {
        (Some(path), ..) => Ok(show(&runs(&[one(read_plan(path)?, out)?]))),
        (_, Some(time), _) => soak(duration(time)?, args.link, out),
        (.., Some(seed)) => Ok(show(&runs(&[one(plan(seed), out)?]))),
        _ if args.short => all_parts(SHORT_SEEDS.map(plan).to_vec(), false, out),
        _ if args.long => all_parts((1..=LONG_SEEDS).map(plan).collect(), true, out),
        _ => bail!(
            "say what to run: --short, --long, --soak TIME, --seed N or --plan FILE; see --help"
        ),
    }
}

fn plan_of(args: &Args, seed: u64) -> Plan {
    let mode = if args.long { Mode::Long } else { Mode::Short };
    Plan { link: args.link, ..Plan::of_seed(seed, mode) }
}

/// Returns a function that prints a progress line, with the seconds elapsed since this call.
fn progress(prefix: &str) -> impl Fn(&str) + Sync {
    let begun = Instant::now();
    move |text| eprintln!("{:>6.1}s {prefix}{text}", begun.elapsed().as_secs_f64())
}

fn show(part: &Part) -> Verdict {
    println!("{}", part.text);
    part.verdict
}

/// Runs all parts of `--short` or `--long`, and writes a summary page.
fn all_parts(plans: Vec<Plan>, prove: bool, out: &Path) -> anyhow::Result<Verdict> {
    // Check first whether the binary supports planted bugs. The check starts a node, so a broken
    // binary fails before the minute of simulation.
    let has_planted_bugs = prove::possible(out)?;
    let mut parts = vec![simulate(1, SIMULATED), scenarios(&[], out)?, lost_disks(1, 3)];
    let (mut done, mut failed) = (Vec::new(), Vec::new());
    for plan in plans {
        match one(plan, out) {
            Ok(run) => done.push(run),
            Err(error) => failed.push(format!("{error:#}")),
        }
    }
    parts.push(runs(&done));
    if !failed.is_empty() {
        let text = format!("  UNKNOWN {}", failed.join("\n  UNKNOWN "));
        parts.push(Part { title: "Runs that did not finish", verdict: Verdict::Unknown, text });
    }
    if prove {
        parts.push(match has_planted_bugs {
            true => mutants(&[], SEEDS_MAX, out)?,
            false => Part {
                title: "Planted bugs",
                verdict: Verdict::Pass,
                text: format!("The checkers were not tested: {NO_PLANTED_BUGS}."),
            },
        });
    }
    let verdict = parts.iter().fold(Verdict::Pass, |verdict, part| verdict.and(show(part)));
    let page = report::index(&parts, &done, verdict, out)?;
    println!("{verdict:?}; full report: {}", page.display());
    Ok(verdict)
}

fn scenarios(names: &[String], out: &Path) -> anyhow::Result<Part> {
    // A scenario with missing prerequisites is skipped, unless it was named explicitly.
    let wanted = |of: &Scenario| match (names.is_empty(), of.lacks()) {
        (true, Some(lacks)) => {
            eprintln!("skipped: {} {lacks}", of.name);
            false
        }
        (true, None) => true,
        (false, _) => names.iter().any(|name| name == of.name),
    };
    let played = scenarios::play(wanted, None, &out.join("scenarios"), &progress(""))?;
    let verdict = played.iter().fold(Verdict::Pass, |verdict, one| verdict.and(one.verdict()));
    Ok(Part { title: "Fixed scenarios", verdict, text: report::scenarios(&played) })
}

fn mutants(names: &[String], seeds: u64, out: &Path) -> anyhow::Result<Part> {
    let wanted = |mutant: &&Mutant| names.is_empty() || names.iter().any(|n| n == mutant.name);
    let mut proofs = Vec::new();
    for mutant in MUTANTS.iter().filter(wanted) {
        proofs.push(prove(mutant, seeds, out, &progress(""))?);
    }
    let verdict = proofs.iter().fold(Verdict::Pass, |verdict, proof| verdict.and(proof.verdict()));
    Ok(Part { title: "Planted bugs", verdict, text: prove::table(&proofs) })
}

fn lost_disks(first: u64, seeds: u64) -> Part {
    seeded("Lost disks", cluster_tests::chaos::lost_disk::run, first, seeds)
}

/// Calls `run` once for each of `seeds` seeds from `first` on, and collects the failures.
fn seeded(
    title: &'static str,
    run: impl Fn(u64) -> anyhow::Result<String>,
    first: u64,
    seeds: u64,
) -> Part {
    let (log, name, mut failed) = (progress(""), title.to_lowercase(), Vec::new());
    for seed in (first..).take(seeds as usize) {
        match run(seed) {
            Ok(line) => log(&format!("{name}, seed {seed}: {line}")),
            Err(error) => failed.push(format!("  FAIL seed {seed}: {error:#}\n")),
        }
    }
    let verdict = if failed.is_empty() { Verdict::Pass } else { Verdict::Fail };
    let text = format!("{name}: {} of {seeds} runs failed\n{}", failed.len(), failed.concat());
    Part { title, verdict, text }
}

fn sites(count: u16, cut: Duration) -> anyhow::Result<Part> {
    binary()?;
    netns::enter()?;
    let (verdict, text) = match cluster_tests::sites::run(count, cut, &progress("")) {
        Err(error) => (Verdict::Fail, format!("FAIL {error:#}")),
        Ok(Outcome { messages, repeats, caught_up, back }) => (
            if back <= RECONNECT_MAX { Verdict::Pass } else { Verdict::Fail },
            format!(
                "{count} sites: {messages} messages, 0 lost, {repeats} repeated\n\
                 caught up {caught_up:.1?} after a cut of {cut:?}\n\
                 all reconnected {back:.1?} after the hub's restart (limit: {RECONNECT_MAX:?})"
            ),
        ),
    };
    Ok(Part { title: "Sites", verdict, text })
}

/// Runs the simulation (T0) with as many schedules as fit into `time`.
fn simulate(first: u64, time: Duration) -> Part {
    eprintln!("simulating for {} s", time.as_secs());
    let summaries = sim::run(first, time);
    let passed = summaries.iter().all(|summary| summary.broken.is_empty());
    let verdict = if passed { Verdict::Pass } else { Verdict::Fail };
    Part { title: "Simulation", verdict, text: sim::table(&summaries) }
}

fn one(plan: Plan, out: &Path) -> anyhow::Result<Done> {
    let (seed, dir) = (plan.seed, out.join(plan.folder()));
    run(plan, &dir, &progress(&format!("seed {seed}: ")))
        .with_context(|| format!("the run with seed {seed} did not finish"))
}

fn runs(all: &[Done]) -> Part {
    let verdict =
        all.iter().fold(Verdict::Pass, |verdict, done| verdict.and(done.findings.verdict));
    Part { title: "Runs", verdict, text: report::table(all) }
}

fn soak(time: Duration, link: LinkKind, out: &Path) -> anyhow::Result<Verdict> {
    let begun = Instant::now();
    let first = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let mut verdict = Verdict::Pass;
    let mut number = 0;
    while begun.elapsed() < time {
        let done = one(Plan { link, ..Plan::of_seed(first + number, Mode::Long) }, out)?;
        verdict = verdict.and(show(&runs(&[done])));
        number += 1;
    }
    Ok(verdict)
}

fn check_stored(dir: &Path) -> anyhow::Result<Verdict> {
    let path = dir.join("history.jsonl");
    let file = fs::File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let history = history::read(BufReader::new(file))?;
    let plan = read_plan(&dir.join("plan.json"))?;
    let findings = check::all(&history, &plan);
    let took = Duration::from_micros(history.last().map_or(0, |event| event.t_us));
    let done = Done { plan, findings, dir: dir.to_owned(), took };
    report::write(&done, &history)?;
    Ok(show(&runs(&[done])))
}

fn read_plan(path: &Path) -> anyhow::Result<Plan> {
    let text =
        fs::read(path).with_context(|| format!("cannot read the plan {}", path.display()))?;
    let plan: Plan = serde_json::from_slice(&text)
        .with_context(|| format!("{} is not a valid plan file", path.display()))?;
    if plan.version != VERSION {
        bail!(
            "{} is a plan of version {}, this suite runs {VERSION}",
            path.display(),
            plan.version
        );
    }
    Ok(plan)
}

/// Parses a duration such as `90s`, `30m` or `8h`.
fn duration(text: &str) -> anyhow::Result<Duration> {
    humantime::parse_duration(text)
        .with_context(|| format!("{text:?} is not a duration; write 90s, 30m or 8h"))
}
