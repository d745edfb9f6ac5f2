//! `bench scale`: the resource usage of six nodes for a growing number of idle connections.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::broker::Recipe;
use crate::curves::{self, Point};
use crate::event_loop::Net;
use crate::fleet::Fleet;
use crate::page::{self, Conditions};
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::Version;

const NODES: usize = 6;
/// The wait after the last CONNACK, so that the Raft log and session replication become idle.
const CALM: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The spanmq binary.
    #[arg(long, default_value = "target/release/spanmq")]
    spanmq: String,
    /// Total connection counts to measure; each process needs file descriptors for a sixth of them.
    #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000, 30_000, 100_000])]
    sizes: Vec<usize>,
    /// Measures only this kind of session.
    #[arg(long, value_parser = ["clean", "persistent"])]
    sessions: Option<String>,
    /// Seconds over which idle CPU is measured.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Also writes the table into this Markdown file, and the curves into scale.svg next to it.
    #[arg(long)]
    report: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    anyhow::ensure!(!args.sizes.contains(&0), "--sizes must be at least 1");
    let conditions = Conditions::now(&[Recipe::spanmq(&args.spanmq)], 1, args.seconds, "5");
    let mut points = Vec::new();
    for (sessions, keep) in [("clean", false), ("persistent", true)] {
        if args.sessions.as_ref().is_some_and(|only| only != sessions) {
            continue;
        }
        for &size in &args.sizes {
            let numbers = once(args, size, keep).with_context(|| format!("{size} {sessions}"))?;
            eprintln!("{size} {sessions}: {numbers:.2?}");
            points.push(Point { sessions, size, numbers });
        }
    }
    let table = curves::table(&points);
    println!("{table}\n{conditions}");
    let Some(path) = &args.report else { return Ok(()) };
    std::fs::write(path.with_file_name("scale.svg"), curves::svg(&points))?;
    let section = table + "\n![The same figures as curves](scale.svg)\n";
    page::write(path, &conditions, &[("scale".to_owned(), section)])
}

fn once(args: &Args, size: usize, keep: bool) -> anyhow::Result<Numbers> {
    let mut fleet = Fleet::start(&args.spanmq, "bench", NODES)?;
    let (empty, start) = (fleet.memory()?, Instant::now());
    let share = |(node, address)| Holder::start(address, (size + node) / NODES, keep);
    let mut holders =
        fleet.mqtt().into_iter().enumerate().map(share).collect::<anyhow::Result<Vec<_>>>()?;
    holders.iter_mut().try_for_each(Holder::wait_until_connected)?;
    let connected = start.elapsed();
    fleet.wait_for_copies()?;
    std::thread::sleep(CALM);
    let (cpu, start) = (fleet.cpu()?, Instant::now());
    std::thread::sleep(Duration::from_secs(args.seconds));
    let load = fleet.cpu()?.saturating_sub(cpu).div_duration_f64(start.elapsed());
    let memory = fleet.memory()?;
    let connections = fleet.connections()?;
    anyhow::ensure!(connections == size, "{connections} clients are still connected");
    let ready = fleet.time_to_ready(&args.spanmq)?;
    Ok(vec![
        ("memory, MB", memory as f64 / 1e6),
        ("CPU at rest, % of a core", load * 100.0),
        ("ready after a restart, s", ready.as_secs_f64()),
        ("KB per connection", memory.saturating_sub(empty) as f64 / 1e3 / size as f64),
        ("connects/s", size as f64 / connected.as_secs_f64()),
    ])
}

/// A child process that holds the connections to one node. A single process would run out of file
/// descriptors.
struct Holder(Child);

impl Holder {
    fn start(address: SocketAddr, count: usize, keep: bool) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["hold", &address.to_string(), &count.to_string()]);
        command.args(keep.then_some("--keep")).stdin(Stdio::piped()).stdout(Stdio::piped());
        Ok(Self(command.spawn()?))
    }

    fn wait_until_connected(&mut self) -> anyhow::Result<()> {
        let line = self.0.stdout.take().and_then(|out| BufReader::new(out).lines().next());
        line.context("a generator process ended; its error is above")??;
        Ok(())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The body of a [`Holder`] process: connects the clients, prints `connected`, and idles until
/// stdin closes.
pub(crate) fn hold(address: SocketAddr, count: usize, keep: bool) -> anyhow::Result<()> {
    let names: Vec<String> = (0..count).map(|i| format!("bench-{}-{i}", address.port())).collect();
    let mut net = Net::new()?;
    net.connect(&[address], Version::V5, &names, 90, keep)?;
    println!("connected");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}
