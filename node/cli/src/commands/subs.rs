//! `spanmq subs ls`.

use serde_json::Value;

use crate::Exit;
use crate::api::paging::{PagingArgs, list};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::table::{cells, table};

const HEADER: [&str; 6] = ["CLIENT ID", "TOPIC FILTER", "QOS", "NO LOCAL", "AS PUBLISHED", "NODE"];

/// Inspects subscriptions.
#[derive(Debug, clap::Args)]
#[command(alias = "subscriptions")]
pub(crate) struct SubsArgs {
    #[command(subcommand)]
    pub command: SubsCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SubsCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
}

/// Lists the subscriptions of all nodes, sorted by client ID and filter.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq subs ls
  spanmq subs ls --client truck-7
  spanmq subs ls --match fleet/7/position   subscriptions that match this topic")]
pub(crate) struct LsArgs {
    /// Only subscriptions of this client ID
    #[arg(long, value_name = "CLIENT_ID")]
    pub client: Option<String>,
    /// Only this topic filter
    #[arg(long, value_name = "FILTER")]
    pub topic: Option<String>,
    /// Only filters that match this topic
    #[arg(long, value_name = "TOPIC")]
    pub r#match: Option<String>,
    /// Only clients of this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    #[command(flatten)]
    pub paging: PagingArgs,
}

pub(crate) fn run_subs(args: &SubsArgs) -> Result<Exit, Failure> {
    let SubsCommand::Ls(ls) = &args.command;
    run_ls(ls, &args.remote)
}

fn run_ls(args: &LsArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let query = [
        ("clientid", args.client.as_deref()),
        ("topic", args.topic.as_deref()),
        ("match_topic", args.r#match.as_deref()),
        ("node", args.node.as_deref()),
    ];
    list(remote, ("/subscriptions", &query), args.paging, &HEADER, row)
}

fn row(subscription: &Value) -> Vec<String> {
    let mut row = cells(subscription, &["clientid", "topic", "qos", "nl", "rap", "node"]);
    if subscription["suspended"] == true {
        row[1] += " (suspended: the rules deny it)";
    } else if subscription["restored"] == true {
        row[1] += " (restored: waits for its client)";
    }
    row
}

pub(crate) fn table_of(subscriptions: &[Value]) -> Exit {
    table(&HEADER, subscriptions.iter().map(row))
}
