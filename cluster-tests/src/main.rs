//! `cargo run -p cluster-tests`: the command line of the chaos suite, for developers and CI.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a CLI")]

mod command;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use clap::Parser as _;
use cluster_tests::chaos::check::Verdict;
use cluster_tests::chaos::grid::NO_PLANTED_BUGS;
use cluster_tests::chaos::mutants::{MUTANTS, Mutant, SEEDS_MAX};
use cluster_tests::chaos::plan::{LONG_SEEDS, Mode, Plan};
use cluster_tests::chaos::prove::{self, prove};
use cluster_tests::chaos::report::{self, Part};
use cluster_tests::chaos::scenarios::{self, Scenario};
use cluster_tests::chaos::target::{self, Target};
use cluster_tests::chaos::{netns, small_disk};
use cluster_tests::harness::binary;
use cluster_tests::sim;
use cluster_tests::sites::{Outcome, serve_site};
use command::args::{Args, Command};
use command::runs::{Runs, progress, read_plan, regression_plans, show, shrink, stored};

/// How long the simulation (T0) runs in `--short` and `--long`.
const SIMULATED: Duration = Duration::from_secs(60);
/// All sites must reconnect within this time after their hub restarts.
const RECONNECT_MAX: Duration = Duration::from_secs(10);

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
    let runs = Runs::new(&out);
    let range = |from: &u64, seeds: &u64| *from..from.saturating_add(*seeds);
    match &args.command {
        Some(Command::Check { dir }) => Ok(runs.show(stored(dir)?)),
        Some(Command::Shrink { dir, failure, tries }) => {
            prepare(args)?;
            shrink(&std::path::absolute(dir)?, failure.as_deref(), *tries)
        }
        Some(Command::Regressions { names }) => {
            prepare(args)?;
            let plans = regression_plans(names)?.into_iter().map(|it| with_options(args, it));
            runs.play_all(plans)?.report(Vec::new())
        }
        Some(Command::Simulate { time, from }) => Ok(show(&simulate(*from, duration(time)?))),
        Some(Command::LostDisk { seeds, from }) => {
            runs.play_all(range(from, seeds).map(Plan::lost_disk))?.report(Vec::new())
        }
        Some(Command::Classes { seeds, from }) => {
            runs.play_all(range(from, seeds).map(Plan::classes))?.report(Vec::new())
        }
        Some(Command::Sinks { seeds, from, outage }) => {
            let outage_ms = u64::try_from(duration(outage)?.as_millis())?;
            let plans = range(from, seeds).map(|seed| Plan::sink_outage(seed, outage_ms));
            runs.play_all(plans)?.report(Vec::new())
        }
        Some(Command::Room { seeds, from }) => {
            prepare(args)?;
            runs.play_all(range(from, seeds).map(Plan::room))?.report(Vec::new())
        }
        Some(Command::Sites { count, cut }) => Ok(show(&sites(*count, duration(cut)?)?)),
        Some(Command::Site { number, token }) => serve_site(*number, token).map(|()| Verdict::Pass),
        Some(Command::Plan { seed }) => {
            println!("{}", serde_json::to_string_pretty(&plan_of(args, *seed, args.long))?);
            Ok(Verdict::Pass)
        }
        Some(Command::Scenarios { names }) => {
            binary()?;
            Ok(show(&scenarios(names, &out)?))
        }
        Some(Command::Mutants { names, seeds }) => {
            binary()?;
            anyhow::ensure!(prove::possible(&out)?, NO_PLANTED_BUGS);
            Ok(show(&mutants(names, *seeds, &out)?))
        }
        None => start_chaos(args, runs, &out),
    }
}

/// Enters the namespaces that plans may need, and reports a missing binary before any run.
fn prepare(args: &Args) -> anyhow::Result<()> {
    if args.netns {
        netns::enter()?;
    }
    small_disk::enter_namespace();
    binary().map(drop)
}

/// Runs the mode that the options select when there is no subcommand.
fn start_chaos(args: &Args, runs: Runs<'_>, out: &Path) -> anyhow::Result<Verdict> {
    if let Some(path) = &args.target {
        return Ok(runs.show(target::run(
            &Target::read(path)?,
            &out.join("target"),
            &progress(""),
        )?));
    }
    prepare(args)?;
    if let Some(time) = &args.slow_line {
        let for_ms = u64::try_from(duration(time)?.as_millis())?;
        return runs.play_one(Plan::slow_line(for_ms, args.link.unwrap_or_default()));
    }
    match (&args.plan, &args.soak, args.seed) {
        (Some(path), ..) => runs.play_one(read_plan(path)?),
        (_, Some(time), first) => {
            let (begun, time) = (Instant::now(), duration(time)?);
            let first = first.unwrap_or(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs());
            let seeds = (first..=u64::MAX).take_while(|_| begun.elapsed() < time);
            runs.play_all(seeds.map(|it| plan_of(args, it, it.is_multiple_of(5))))?
                .report(Vec::new())
        }
        (.., Some(seed)) => runs.play_one(plan_of(args, seed, args.long)),
        _ if args.short || args.long => all_parts(args, runs, out),
        _ => bail!(
            "say what to run: --short, --long, --soak TIME, --seed N or --plan FILE; see --help"
        ),
    }
}

fn plan_of(args: &Args, seed: u64, is_long: bool) -> Plan {
    let mode = if is_long { Mode::Long } else { Mode::Short };
    with_options(args, Plan::of_seed_with_link(seed, mode, args.link))
}

/// Applies `--link` and `--netns`.
fn with_options(args: &Args, mut plan: Plan) -> Plan {
    if let Some(link) = args.link {
        plan.link = link;
        plan.normalize();
    }
    if args.netns { plan.with_packet_loss() } else { plan }
}

/// Runs all parts of `--short` or `--long`.
fn all_parts(args: &Args, runs: Runs<'_>, out: &Path) -> anyhow::Result<Verdict> {
    // Check first whether the binary supports planted bugs. The check starts a node, so a broken
    // binary fails before the minute of simulation.
    let has_planted_bugs = prove::possible(out)?;
    let mut plans = Vec::from_iter((1..=3).map(Plan::lost_disk));
    match args.long {
        true => plans.extend((1..=LONG_SEEDS).map(|seed| plan_of(args, seed, true))),
        false => plans.extend(regression_plans(&[])?.into_iter().map(|it| with_options(args, it))),
    }
    let mut parts = vec![simulate(1, SIMULATED), scenarios(&[], out)?];
    let runs = runs.play_all(plans)?;
    if args.long {
        parts.push(match has_planted_bugs {
            true => mutants(&[], SEEDS_MAX, out)?,
            false => Part {
                title: "Planted bugs",
                verdict: Verdict::Pass,
                text: format!("The checkers were not tested: {NO_PLANTED_BUGS}."),
            },
        });
    }
    runs.report(parts)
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

/// Parses a duration such as `90s`, `30m` or `8h`.
fn duration(text: &str) -> anyhow::Result<Duration> {
    humantime::parse_duration(text)
        .with_context(|| format!("{text:?} is not a duration; write 90s, 30m or 8h"))
}
