//! `spanmq bans ls | add | rm | clear`.

use std::time::{Duration, SystemTime};

use serde_json::json;

use crate::Exit;
use crate::api::client::{Client, segment, with_exact};
use crate::api::paging::{PagingArgs, list};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, cells};

/// Manages bans, which prevent clients from connecting to any node.
#[derive(Debug, clap::Args)]
pub(crate) struct BansArgs {
    #[command(subcommand)]
    command: BansCommand,
    #[command(flatten)]
    remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
enum BansCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
    Add(AddArgs),
    #[command(alias = "delete")]
    Rm(RmArgs),
    Clear(ClearArgs),
}

#[derive(Debug, Clone, Copy, clap::ValueEnum, strum::Display)]
#[value(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
enum Kind {
    /// A client ID
    Clientid,
    /// A user name
    Username,
    /// An IP address
    Peerhost,
    /// A regular expression that matches any part of a client ID
    ClientidRe,
    /// A regular expression that matches any part of a user name
    UsernameRe,
    /// A network, such as 10.0.0.0/8
    PeerhostNet,
}

#[derive(Debug, clap::Args)]
struct Target {
    /// Type of the ban
    #[arg(value_name = "AS")]
    kind: Kind,
    /// Client ID, user name, address, regular expression or network to match
    who: String,
}

/// Lists active bans.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq bans ls
  spanmq bans ls truck- --all -o json")]
struct LsArgs {
    /// Only bans whose name, address or expression contains this text
    #[arg(value_name = "TEXT")]
    like: Option<String>,
    #[command(flatten)]
    paging: PagingArgs,
}

/// Bans clients on all nodes and disconnects them. Their sessions are kept.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq bans add clientid truck-7 --for 1h --reason 'floods the broker'
  spanmq bans add peerhost_net 10.9.0.0/16")]
struct AddArgs {
    #[command(flatten)]
    target: Target,
    /// Duration of the ban [default: until it is removed]
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    length: Option<Duration>,
    /// Reason to show in the list of bans
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Keep spaces at the start or end of WHO
    #[arg(long)]
    exact: bool,
}

/// Lifts one ban.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq bans rm clientid truck-7")]
struct RmArgs {
    #[command(flatten)]
    target: Target,
}

/// Lifts all bans, except those that are copied from another cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq bans clear --yes")]
struct ClearArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(crate) fn run_bans(BansArgs { command, remote }: &BansArgs) -> Result<Exit, Failure> {
    match command {
        BansCommand::Ls(LsArgs { like, paging }) => {
            let (query, header) =
                ([("like_who", like.as_deref())], ["AS", "WHO", "UNTIL", "BY", "REASON"]);
            list(remote, ("/banned", &query), *paging, &header, |ban| {
                cells(ban, &["as", "who", "until", "by", "reason"])
            })
        }
        BansCommand::Add(add) => run_add(add, remote),
        BansCommand::Rm(RmArgs { target: Target { kind, who } }) => {
            Client::new(remote)?.delete(&format!("/banned/{kind}/{}", segment(who)))?;
            out::notice(format!("the ban of {kind} {who:?} is lifted"));
            Ok(Exit::Ok)
        }
        BansCommand::Clear(ClearArgs { yes }) => {
            confirm(*yes, "Lift all bans?", "nothing was changed")?;
            let client = Client::new(remote)?;
            client.delete("/banned")?;
            let left = client.get_query("/banned", &[("limit", Some("1"))]).unwrap_or_default();
            out::notice(match left["data"][0].get("copied_from").map(cell) {
                Some(source) => format!("all local bans are lifted; lift the others at {source}"),
                None => "all bans are lifted".to_owned(),
            });
            Ok(Exit::Ok)
        }
    }
}

fn run_add(args: &AddArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let (Target { kind, who }, now) =
        (&args.target, SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
    let until = args.length.map(|length| now.saturating_add(length).as_secs().saturating_add(1));
    let body = json!({ "as": kind.to_string(), "who": who, "reason": args.reason, "until": until });
    let ban = Client::new(remote)?.post(&with_exact("/banned", args.exact), &body)?;
    if remote.output != Format::Table {
        return Ok(out::document(&ban, remote.output));
    }
    let end = until.map_or_else(|| "the ban is removed".to_owned(), |_| cell(&ban["until"]));
    out::notice(format!("{kind} {who:?} is banned until {end}"));
    Ok(Exit::Ok)
}
