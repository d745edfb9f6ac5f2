//! `spanmq routes ls`.

use serde_json::Value;

use crate::Exit;
use crate::api::paging::{PagingArgs, list};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::table::{cell, items};

/// Inspects routes: which nodes have subscribers for which topic filters.
#[derive(Debug, clap::Args)]
pub(crate) struct RoutesArgs {
    #[command(subcommand)]
    pub command: RoutesCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RoutesCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
}

/// Lists topic filters and the nodes that have subscribers for them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq routes ls
  spanmq routes ls --node n2@10.0.0.2 --limit 20
  spanmq routes ls --topic 'fleet/#' -o json")]
pub(crate) struct LsArgs {
    /// Only this topic filter
    #[arg(long, value_name = "FILTER")]
    pub topic: Option<String>,
    /// Only routes to this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    #[command(flatten)]
    pub paging: PagingArgs,
}

pub(crate) fn run_routes(args: &RoutesArgs) -> Result<Exit, Failure> {
    let RoutesCommand::Ls(ls) = &args.command;
    run_ls(ls, &args.remote)
}

fn run_ls(args: &LsArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let query = [("topic", args.topic.as_deref()), ("node", args.node.as_deref())];
    list(remote, ("/routes", &query), args.paging, &["TOPIC FILTER", "NODES", "GROUPS"], row)
}

fn row(route: &Value) -> Vec<String> {
    let nodes: Vec<_> = items(&route["nodes"]).iter().map(cell).collect();
    let groups = items(&route["groups"]).iter().map(|group| {
        let members = items(&group["nodes"]).iter();
        let members = members.map(|m| format!("{} on {}", m["members"], cell(&m["node"])));
        format!("{}: {}", cell(&group["group"]), members.collect::<Vec<_>>().join(", "))
    });
    let groups = groups.collect::<Vec<_>>().join("; ");
    vec![cell(&route["topic"]), nodes.join(" "), groups]
}
