//! The arguments of `spanmq demo`, which `spanmq-demo` runs.

/// Shows two linked clusters at work.
///
/// Starts us-east and eu-west, three nodes each, as processes on free loopback ports in a temporary
/// folder, links them both ways, publishes in one and listens in the other. Keys kill and restart
/// nodes, cut and heal the link. The end, also by Ctrl-C, removes everything it made.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  Until q or Ctrl-C:
    spanmq demo
  Kill nodes and cut the link for a minute; the exit code says whether an acknowledged message was
  lost:
    spanmq demo --chaos")]
pub struct DemoArgs {
    /// End after this many seconds [default: until q or Ctrl-C; with --chaos 60]
    #[arg(long, value_name = "N")]
    pub seconds: Option<u64>,
    /// Messages per second in all
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rate: u32,
    /// Break something every ten seconds: kill a node, or cut the link
    #[arg(long)]
    pub chaos: bool,
    /// Print lines instead of a screen, as it is done without a terminal
    #[arg(long)]
    pub plain: bool,
}
