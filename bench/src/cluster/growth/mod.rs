//! The workloads `xgrow`, `xscale`, `xmillion`, `xbacklog` and `xoutage`, which measure how the load
//! spreads over the nodes, and how its cost changes with their number and its size.

mod backlog;
mod grow;
mod million;
mod outage;
mod sizes;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context as _;
use clap::builder::RangedU64ValueParser;

use crate::cgroup::Cgroups;
use crate::fleet::Fleet;
use crate::report::Numbers;
use crate::wire::Version;

pub(crate) const WORKLOADS: [&str; 5] = ["xgrow", "xscale", "xmillion", "xbacklog", "xoutage"];
/// The node that is killed. The first node must stay, because it answers the REST requests.
const VICTIM: usize = 1;
/// Column names for the sessions of each node.
const NODES: [&str; 13] =
    ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9", "n10", "n11", "n12", "n13"];

/// Command-line options of [`WORKLOADS`].
#[derive(Debug, Clone, clap::Parser)]
#[group(id = "growth")]
pub(crate) struct Options {
    /// A line of configuration for xgrow, xscale, xmillion, xbacklog and xoutage; the baseline does
    /// not get it.
    #[arg(long, value_name = "LINE")]
    config: Vec<String>,
    /// The cluster sizes of xscale.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3, 6, 12], value_parser = count(1..=64))]
    nodes: Vec<usize>,
    /// Runs only these measures of xscale.
    #[arg(long, value_delimiter = ',', value_enum)]
    measure: Vec<sizes::Measure>,
    /// The number of clients in xgrow and xscale, and of their messages a second.
    #[arg(long, default_value_t = 3_000, value_parser = count(1..=15_000))]
    clients: usize,
    /// The number of connects in xscale, of which 2,000 are pending at a time.
    #[arg(long, default_value_t = 10_000, value_parser = count(1..=15_000))]
    connects: usize,
    /// The number of nodes that xgrow starts with.
    #[arg(long, default_value_t = 3, value_parser = count(2..=12))]
    first_nodes: usize,
    /// The number of nodes that xgrow grows to, and that xmillion starts with.
    #[arg(long, default_value_t = 6, value_parser = count(3..=12))]
    all_nodes: usize,
    /// The number of sessions in xmillion.
    #[arg(long, default_value_t = 1_000_000, value_parser = count(2..=100_000_000))]
    sessions: usize,
    /// The number of sessions in xbacklog, each with 53 messages of 4 KiB.
    #[arg(long, default_value_t = 10_000, value_parser = count(1..=15_000))]
    backlog_sessions: usize,
    /// The cluster sizes of xbacklog. One node may use 256 MB, and each of several 512 MB.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3], value_parser = count(1..=12))]
    backlog_nodes: Vec<usize>,
    /// The cluster sizes of xoutage. One node may use 64 MB, and each of several 128 MB.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3], value_parser = count(1..=6))]
    outage_nodes: Vec<usize>,
    /// Ends the fill of xoutage after this many messages, instead of at 1 GB.
    #[arg(long, value_parser = count(1..=100_000_000))]
    outage_messages: Option<usize>,
    /// Only tells the nodes of xbacklog and xoutage their memory limit, without a cgroup.
    #[arg(long)]
    unenforced: bool,
    /// An uneven load counts as settled after this many seconds without a change.
    #[arg(long, default_value_t = 30)]
    quiet_seconds: u64,
}

fn count(range: std::ops::RangeInclusive<u64>) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(range)
}

/// The binary under test and the settings of its run.
pub(crate) struct Trial<'a> {
    pub(crate) binary: &'a str,
    pub(crate) is_baseline: bool,
    pub(crate) version: Version,
    pub(crate) length: Duration,
    pub(crate) options: &'a Options,
}

impl Trial<'_> {
    /// Runs one of [`WORKLOADS`], and returns the figures of each of its steps.
    pub(crate) fn run(&self, workload: &str) -> anyhow::Result<Vec<(String, Numbers)>> {
        match workload {
            "xgrow" => grow::run(self),
            "xscale" => sizes::run(self),
            "xbacklog" => backlog::run(self),
            "xoutage" => outage::run(self),
            _ => million::run(self),
        }
    }

    fn start(&self, nodes: usize, config: &str) -> anyhow::Result<Fleet> {
        self.start_in(nodes, config, None)
    }

    /// Starts nodes with a memory limit each, which they read from their cgroups.
    fn start_limited(&self, nodes: usize, megabytes: u64) -> anyhow::Result<Fleet> {
        if self.options.unenforced {
            eprintln!("  the limit of {megabytes} MB is NOT ENFORCED");
            return self.start(nodes, &format!("limits.memory_bytes = {megabytes}MB"));
        }
        let cgroups = Cgroups::create(nodes, megabytes << 20);
        self.start_in(nodes, "", Some(cgroups.context("only --unenforced can run here")?))
    }

    fn start_in(
        &self,
        nodes: usize,
        config: &str,
        cgroups: Option<Cgroups>,
    ) -> anyhow::Result<Fleet> {
        let extra = if self.is_baseline { &[][..] } else { &self.options.config };
        let config = format!("{config}\n{}\n", extra.join("\n"));
        Fleet::start_in(self.binary, "bench", nodes, Ipv4Addr::LOCALHOST.into(), &config, cgroups)
    }

    fn quiet(&self) -> Duration {
        Duration::from_secs(self.options.quiet_seconds)
    }
}

/// One column for each node, from the figures of the running nodes.
fn per_node(fleet: &Fleet, figures: &[f64]) -> Numbers {
    NODES.into_iter().zip(fleet.with_gaps(figures)).collect()
}

/// The resident memory of the largest node. The peak is that since the node's last start. It includes
/// the pages of the program's file, which the kernel can reclaim or may charge to another cgroup.
fn memory(fleet: &Fleet) -> anyhow::Result<Numbers> {
    let mib = |key| fleet.largest_status(key).map(|bytes| bytes as f64 / f64::from(1 << 20));
    Ok(vec![
        ("peak MiB", mib("VmHWM:")?),
        ("MiB at the end", mib("VmRSS:")?),
        ("of it files", mib("RssFile:")?),
    ])
}

/// Names the figures of a step, and logs them so that a later failure does not discard them.
fn step(name: impl Into<String>, numbers: Numbers) -> (String, Numbers) {
    let name = name.into();
    let cells = numbers.iter().map(|(name, it)| format!("{name} {}", crate::report::cell(*it)));
    eprintln!("  {name}: {}", cells.collect::<Vec<_>>().join(", "));
    (name, numbers)
}
