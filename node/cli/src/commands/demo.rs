//! The arguments of `spanmq demo`, which `spanmq-demo` runs.

/// Runs a demo of two linked clusters.
///
/// Starts us-east and eu-west, with three nodes each, as processes on free loopback ports in a
/// temporary folder. It links them both ways, publishes in one and subscribes in the other. Press
/// keys to kill and restart nodes, or to cut and heal the link. On exit, including Ctrl-C, it
/// removes everything it created.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  Run until q or Ctrl-C:
    spanmq demo
  Kill nodes and cut the link for a minute; exits with 1 if an acknowledged message was lost:
    spanmq demo --chaos")]
pub struct DemoArgs {
    /// Stop after this many seconds [default: run until q or Ctrl-C; 60 with --chaos]
    #[arg(long, value_name = "N")]
    pub seconds: Option<u64>,
    /// Total number of messages per second
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rate: u32,
    /// Inject a fault every ten seconds: kill a node, or cut the link
    #[arg(long)]
    pub chaos: bool,
    /// Print plain lines instead of the full-screen view; automatic without a terminal
    #[arg(long)]
    pub plain: bool,
}
