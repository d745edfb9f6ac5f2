//! `cargo run --release -p spanmq-bench`: runs workloads against SpanMQ and other brokers in
//! interleaved rounds (A B A B …), and compares the medians.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod across;
mod boot;
mod broker;
mod cgroup;
mod classes;
mod clients;
mod cluster;
mod compare;
mod curves;
mod cut;
mod event_loop;
mod fleet;
mod habits;
mod handshakes;
mod line_bytes;
mod listing;
mod logins;
mod logins_http;
mod noisy;
mod page;
mod pair;
mod payload;
mod process;
mod proxy;
mod ranking;
mod realistic;
mod report;
mod retained;
mod rules;
mod scale;
mod scenario;
mod sinks;
mod slow_line;
mod steal;
mod system_calls;
mod tls;
mod train;
mod wan;
mod wan_throughput;
mod websocket;
mod wire;
mod workload;

use std::time::Duration;

use anyhow::Context;
use clap::{Parser, Subcommand};

use broker::{Recipe, WIDEST_WINDOW, WINDOW};
use cluster::devices;
use wire::Version;

#[derive(Parser)]
#[command(name = "bench", about = "Workloads against SpanMQ and other brokers, side by side")]
struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Lists the workloads and what they do.
    List,
    /// Runs workloads and prints medians and ratios.
    Run(RunArgs),
    /// Like `run`, and also writes the results into docs/benchmarks.md.
    Report(RunArgs),
    /// Prints one table that compares SpanMQ with other brokers, without and with TLS.
    Compare(CompareArgs),
    /// Measures memory, idle CPU and restart time of six nodes, by the number of idle connections.
    Scale(scale::Args),
    /// Runs a mix of workloads without results, to train the profile of `cargo xtask binary`.
    Train {
        /// The spanmq binary.
        #[arg(long)]
        spanmq: String,
    },
    /// Fails unless it can create a memory cgroup, which xbacklog and xoutage need.
    CheckCgroup,
    /// Holds idle connections open; `scale` runs it as a child process.
    #[command(hide = true)]
    Hold {
        address: std::net::SocketAddr,
        count: usize,
        #[arg(long)]
        keep: bool,
    },
}

#[derive(clap::Args)]
struct Brokers {
    /// The spanmq binary; build it with `cargo build --release`.
    #[arg(long, default_value = "target/release/spanmq")]
    spanmq: String,
    /// Adds the binary of `cargo xtask binary` beside the plain build. Only for single-broker
    /// workloads.
    #[arg(long, value_name = "PATH")]
    packaged: Option<String>,
    /// Another broker as `name=command`; `{port}` and `{dir}` are replaced. Only for single-broker
    /// workloads.
    #[arg(long)]
    other: Vec<String>,
    /// Leaves mosquitto out.
    #[arg(long)]
    no_mosquitto: bool,
    /// The mosquitto binary for single-broker workloads; bridges use the installed one.
    #[arg(long, value_name = "PATH", default_value = "mosquitto")]
    mosquitto: String,
    /// Adds FlashMQ. It drops messages beyond its in-flight window, which is therefore 65,535.
    #[arg(long, value_name = "PATH")]
    flashmq: Option<String>,
    /// The in-flight window of SpanMQ and mosquitto in single-broker workloads [default: 1,000, or
    /// 65,535 with --flashmq].
    #[arg(long, value_name = "MESSAGES", value_parser = clap::value_parser!(u16).range(1..))]
    window: Option<u16>,
}

impl Brokers {
    /// How to configure and start each selected broker, SpanMQ first.
    fn recipes(&self) -> anyhow::Result<Vec<Recipe>> {
        anyhow::ensure!(
            std::path::Path::new(&self.spanmq).is_file(),
            "{} does not exist; build it with `cargo build --release -p spanmq`",
            self.spanmq
        );
        let window =
            self.window.unwrap_or(if self.flashmq.is_some() { WIDEST_WINDOW } else { WINDOW });
        let mut recipes = vec![Recipe::spanmq_with(&self.spanmq, window)];
        recipes.extend(self.packaged.as_deref().map(|binary| Recipe::packaged(binary, window)));
        recipes.extend(self.flashmq.as_deref().map(Recipe::flashmq));
        if !self.no_mosquitto {
            recipes.push(Recipe::mosquitto_with(&self.mosquitto, window));
        }
        for text in &self.other {
            let (name, command) = text.split_once('=').context("--other expects name=command")?;
            recipes.push(Recipe::other(name, command));
        }
        Ok(recipes)
    }
}

#[derive(clap::Args)]
struct CompareArgs {
    /// Runs only these workloads, which docs/benchmarks.md describes: q0, q1, pp, fan, fanin, lat,
    /// big, conn, sub, ret, ret1k, load, load1k, hs. `plain` or `tls` selects one transport.
    /// `realistic`, or names from that group, runs those workloads instead.
    rows: Vec<String>,
    #[command(flatten)]
    brokers: Brokers,
    /// Number of interleaved rounds.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Measured seconds of each run.
    #[arg(long, default_value_t = 1)]
    seconds: u64,
    /// MQTT version: 311 or 5.
    #[arg(long, default_value = "311", value_parser = ["311", "5"])]
    mqtt: String,
    /// Also writes the table into this Markdown file, unless a run failed.
    #[arg(long)]
    report: Option<std::path::PathBuf>,
}

impl CompareArgs {
    fn run(self) -> anyhow::Result<()> {
        let (chosen, recipes) = (compare::select(&self.rows)?, self.brokers.recipes()?);
        // Start each broker once, so that a wrong path fails immediately instead of after ten
        // minutes.
        recipes.iter().try_for_each(|recipe| broker::Broker::start(recipe).map(drop))?;
        let conditions = page::Conditions::now(&recipes, self.rounds, self.seconds, &self.mqtt);
        let length = Duration::from_secs(self.seconds);
        let (table, failures) =
            compare::run(&chosen, &recipes, self.rounds, version(&self.mqtt), length);
        println!("{table}\n{conditions}");
        anyhow::ensure!(failures.is_empty(), "these runs failed:\n{}", failures.join("\n"));
        let is_realistic = chosen.iter().any(|(workload, _)| realistic::contains(workload));
        let section = if is_realistic { realistic::GROUP } else { "compare" };
        let write = |path| page::write(path, &conditions, &[(section.to_owned(), table)]);
        self.report.as_deref().map_or(Ok(()), write)
    }
}

#[derive(clap::Args)]
struct RunArgs {
    /// Workload names from `bench list`, or a group. `realistic` is r0, r0mix, r1, r1hash, r1mix,
    /// rdevices, rfanin, rbig, rgateway, rkeep, rfleet, rplus and rws. `all` is all others, except
    /// xmillion, xbacklog, xoutage and those that need root.
    #[arg(required = true)]
    workloads: Vec<String>,
    #[command(flatten)]
    brokers: Brokers,
    /// Number of interleaved rounds.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Measured seconds of each run.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// MQTT version: 311 or 5.
    #[arg(long, default_value = "5", value_parser = ["311", "5"])]
    mqtt: String,
    /// Prints one JSON object per run instead of the table.
    #[arg(long)]
    json: bool,
    /// Also writes the results into this Markdown file, with machine, versions and command. Other
    /// text and the sections of other workloads are kept.
    #[arg(long)]
    report: Option<std::path::PathBuf>,
    #[command(flatten)]
    across: across::Options,
}

impl RunArgs {
    fn wants(&self, name: &str) -> bool {
        let group = match name {
            _ if realistic::contains(name) => Some(realistic::GROUP),
            "xmillion" | "xbacklog" | "xoutage" => None,
            _ if name.starts_with("lwan") => None,
            _ => Some("all"),
        };
        self.workloads.iter().any(|w| w == name || Some(w.as_str()) == group)
    }

    fn version(&self) -> Version {
        version(&self.mqtt)
    }

    fn length(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    fn check(&self) -> anyhow::Result<()> {
        for name in &self.workloads {
            let known =
                name == "all" || name == realistic::GROUP || workloads().any(|(w, _)| w == name);
            anyhow::ensure!(known, "no workload {name:?}; `bench list` shows them");
        }
        Ok(())
    }
}

fn version(mqtt: &str) -> Version {
    if mqtt == "5" { Version::V5 } else { Version::V311 }
}

/// Names and descriptions of the report sections that `bench compare` and `bench scale` write.
const SECTIONS: &[(&str, &str)] = &[
    (
        "compare",
        "One node each. µs are the broker's CPU time per delivery or operation. The best is bold, \
         and a ratio above 1 means that SpanMQ is worse. TLS is 1.3 with ECDSA P-256, X25519 and \
         AES-128-GCM; a broker that did not resume every session has no figure for that",
    ),
    (realistic::GROUP, "One node each; the broker's CPU time per delivered message, in µs"),
    (
        "scale",
        "Idle connections without subscriptions or pings, spread over six nodes. Memory and CPU are \
         those of all nodes. For the restart all nodes are killed; ready means that all pass `/readyz`",
    ),
];

/// The names and descriptions of all workloads.
fn workloads() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    workload::WORKLOADS.iter().chain(realistic::WORKLOADS).chain(across::workloads())
}

fn main() -> anyhow::Result<()> {
    process::allow_descriptors().context("cannot raise the limit of open files")?;
    let args = match Args::parse().task {
        Task::List => {
            for (name, description) in workloads() {
                println!("{name:<6} {description}");
            }
            return Ok(());
        }
        Task::Compare(args) => return args.run(),
        Task::CheckCgroup => return cgroup::Cgroups::create(1, 64 << 20).map(drop),
        Task::Scale(args) => return scale::run(&args),
        Task::Train { spanmq } => return train::run(&spanmq),
        Task::Hold { address, count, keep } => return scale::hold(address, count, keep),
        Task::Run(args) => args,
        Task::Report(args) => {
            let page = args.report.or_else(|| Some("docs/benchmarks.md".into()));
            RunArgs { report: page, ..args }
        }
    };
    args.check()?;
    if args.workloads.iter().any(|name| name.starts_with("lwan")) {
        wan::enter()?;
    }
    let recipes = args.brokers.recipes()?;
    let conditions = page::Conditions::now(&recipes, args.rounds, args.seconds, &args.mqtt);
    let outcomes = single_brokers(&args, &recipes)?;
    let runs = across_nodes(&args, &recipes)?;
    if !args.json {
        if !outcomes.is_empty() {
            println!("{}", report::table(&outcomes, &recipes));
        }
        println!("{}", report::numbers(&runs));
    }
    match &args.report {
        Some(path) => page::write(path, &conditions, &tables(&outcomes, &runs, &recipes)),
        None => Ok(()),
    }
}

/// The table of each workload that has run, in the order of `bench list`.
fn tables(
    outcomes: &[workload::Outcome],
    runs: &[report::Run],
    recipes: &[Recipe],
) -> Vec<(String, String)> {
    let mut tables = Vec::new();
    for (name, _) in workloads() {
        let single: Vec<_> = outcomes.iter().filter(|o| o.workload == *name).cloned().collect();
        let between: Vec<_> = runs.iter().filter(|run| run.workload == *name).cloned().collect();
        if !single.is_empty() {
            tables.push(((*name).to_owned(), report::table(&single, recipes)));
        } else if !between.is_empty() {
            tables
                .push(((*name).to_owned(), report::numbers(&between).trim_end().to_owned() + "\n"));
        }
    }
    tables
}

fn single_brokers(args: &RunArgs, recipes: &[Recipe]) -> anyhow::Result<Vec<workload::Outcome>> {
    let mut outcomes = Vec::new();
    let workloads = workload::WORKLOADS.iter().chain(realistic::WORKLOADS);
    for (name, _) in workloads.filter(|(name, _)| args.wants(name)) {
        let plan = realistic::plan(name);
        let mut able = Vec::new();
        for recipe in recipes {
            match plan.as_ref().and_then(|plan| plan.skip_reason(recipe)) {
                Some(reason) => eprintln!("{name}: skipping {}, because {reason}", recipe.name),
                None => able.push(recipe),
            }
        }
        for round in 1..=args.rounds {
            for recipe in &able {
                eprintln!("{name}, round {round} of {}: {}", args.rounds, recipe.name);
                let outcome = match &plan {
                    Some(plan) => plan.run(name, recipe, args.version(), args.length())?,
                    None => workload::run(name, recipe, false, args.version(), args.length())?,
                };
                if args.json {
                    println!("{}", serde_json::to_string(&outcome)?);
                }
                outcomes.push(outcome);
            }
        }
    }
    Ok(outcomes)
}

fn across_nodes(args: &RunArgs, recipes: &[Recipe]) -> anyhow::Result<Vec<report::Run>> {
    let mut runs = Vec::new();
    let mut record = |new: Vec<report::Run>| {
        for run in new.iter().filter(|_| args.json) {
            println!("{}", serde_json::to_string(run)?);
        }
        runs.extend(new);
        anyhow::Ok(())
    };
    for (name, _) in across::workloads().filter(|(name, _)| args.wants(name)) {
        let setups = across::setups(name, &args.brokers.spanmq, recipes, &args.across);
        for round in 1..=args.rounds {
            if let Some(shape) = devices::shape(name) {
                eprintln!("{name}, round {round} of {}", args.rounds);
                record(devices::round(name, &shape, &setups, args.length())?)?;
                continue;
            }
            for setup in &setups {
                eprintln!("{name}, round {round} of {}: {}", args.rounds, setup.name());
                record(across::run(name, setup, args.version(), args.length(), &args.across)?)?;
            }
        }
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn realistic_workloads_belong_to_their_own_group_and_not_to_all() {
        for (group, is_realistic) in [("realistic", true), ("all", false)] {
            let Task::Run(args) = Args::parse_from(["bench", "run", group]).task else {
                unreachable!("the task is `run`");
            };
            assert!(args.check().is_ok());
            assert!(realistic::WORKLOADS.iter().all(|it| args.wants(it.0) == is_realistic));
            assert_eq!(args.wants("q0"), !is_realistic);
        }
    }

    #[test]
    fn help_names_every_realistic_workload() {
        let help =
            Args::command().find_subcommand_mut("run").expect("a task").render_help().to_string();
        let words: Vec<&str> = help.split(|c: char| !c.is_alphanumeric()).collect();
        assert!(realistic::WORKLOADS.iter().all(|it| words.contains(&it.0)), "{help}");
    }
}
