//! The options and subcommands of `cluster-tests`.

use std::path::PathBuf;

use clap::Parser;
use cluster_tests::chaos::mutants::{MUTANTS, SEEDS_MAX};
use cluster_tests::chaos::plan::LinkKind;
use cluster_tests::chaos::scenarios::SCENARIOS;

/// Chaos suite of SpanMQ: runs real nodes, injects planned faults, and checks the recorded history.
///
/// Exit code 0: all guarantees held. 1: a guarantee was violated. 2: a planned fault or workload
/// did not take effect, or the suite could not run.
#[derive(Parser)]
#[command(name = "cluster-tests", after_help = MENU)]
pub(crate) struct Args {
    /// The simulation, the scenarios, lost disks and the regression plans; about ten minutes
    #[arg(long, group = "what")]
    pub(crate) short: bool,
    /// Like --short with the long plans of ten seeds, and a test that the checkers find planted bugs
    #[arg(long, group = "what")]
    pub(crate) long: bool,
    /// Runs with new seeds for this long: 90s, 30m, 8h. Every fifth plan is a long one
    #[arg(long, value_name = "TIME", group = "what")]
    pub(crate) soak: Option<String>,
    /// One run whose only fault is a limit of 20 kB/s on the links, for this long: 10s, 55s
    #[arg(long, value_name = "TIME", group = "what", conflicts_with = "seed")]
    pub(crate) slow_line: Option<String>,
    /// Repeats an earlier run from its plan.json
    #[arg(long, value_name = "FILE", group = "what")]
    pub(crate) plan: Option<PathBuf>,
    /// Runs load and checks against a running cluster; FILE lists its nodes (see below)
    #[arg(long, value_name = "FILE", group = "what")]
    pub(crate) target: Option<PathBuf>,
    /// Runs in its own network namespace and adds packet loss (N7); needs root or user namespaces
    #[arg(long)]
    pub(crate) netns: bool,
    /// One run with this seed; with --long, the seed's long plan; with --soak, the first seed
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// How the two clusters are linked [default: the seed draws it]
    #[arg(long, value_name = "KIND", value_enum, conflicts_with_all = ["plan", "target"])]
    pub(crate) link: Option<LinkKind>,
    /// Folder for the results of the runs
    #[arg(long, global = true, value_name = "DIR", default_value = "target/chaos")]
    pub(crate) out: PathBuf,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Checks a stored run again: DIR holds history.jsonl and plan.json
    Check { dir: PathBuf },
    /// Reduces the plan of a failed run in DIR to the features and faults that the failure needs
    ///
    /// Each step is a run of about a minute, and a plan takes 10 to 25 steps. The smallest failing
    /// plan so far is always in DIR/shrunk.json.
    Shrink {
        dir: PathBuf,
        /// The failure to keep, as the report names it: State/stale-will [default: the first]
        #[arg(long, value_name = "NAME")]
        failure: Option<String>,
        /// How often a smaller plan runs before it counts as passing; raise it for a rare failure
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        tries: u32,
    },
    /// Plays the plans in cluster-tests/plans, each of which once found a fault
    Regressions {
        /// File names without .json [default: all whose fault is fixed]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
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
    /// Lets backlogs outgrow the disk and memory of nodes with default limits, and checks who loses what
    ///
    /// Needs `unshare` with root or user namespaces, and 4 GB of memory for the nodes' disks.
    Room {
        /// How many runs
        #[arg(long, value_name = "N", default_value_t = 6)]
        seeds: u64,
        /// The first seed
        #[arg(long, value_name = "SEED", default_value_t = 1)]
        from: u64,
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
  N19 restart with SIGTERM                                    N21 backlogs: absent consumers, traffic classes
  N20 remotes slow, busy, refusing, down                      N22 devices crash     N23 rules change, reload
  N24 CPU limit, slow syncs, a port that cannot be dialled    N25 DNS fails
Workloads: seq retained shared link routes config devices
A seed also draws the clusters' sizes and settings, the links, and the clients' habits; see `plan SEED`.

The nodes run target/debug/spanmq, built by `cargo build -p spanmq --features testing` (or SPANMQ_BIN).

--target FILE (TOML): runs load and checks against your own cluster; you inject the faults.
  mqtt = [\"10.0.0.1:1883\", \"10.0.0.2:1883\"]   one plain listener of each node
  remote = [\"10.1.0.1:1883\"]                   a linked cluster; its links must forward chaos/x/#
  username = \"chaos\"                           optional, with password; needs access to chaos/#
  below = \"chaos\"   seconds = 60                the defaults";
