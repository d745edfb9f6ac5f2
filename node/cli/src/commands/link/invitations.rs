//! `spanmq link invitations | renew | withdraw`, for the invitations of other clusters.

use std::time::Duration;

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::paging::{self, PagingArgs};
use crate::api::remote::RemoteArgs;
use crate::api::revision::RevisionArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, cells, items};

const PATH: &str = "/cluster/invitations";

/// Lists the invitations that this cluster has issued to other clusters.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link invitations
  spanmq link invitations -o json")]
pub(crate) struct InvitationsArgs {
    #[command(flatten)]
    paging: PagingArgs,
}

/// Prints a new token for an invited cluster that is not linked yet. The old token stops working.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link renew eu-west > eu-west.token
  spanmq link renew eu-west --valid-for 7d")]
pub(crate) struct RenewArgs {
    /// The cluster.name of the invited cluster
    name: String,
    /// Time within which the other cluster must accept
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = humantime::parse_duration)]
    valid_for: Duration,
    #[command(flatten)]
    seen: RevisionArgs,
}

/// Withdraws the invitation of a cluster that is not linked yet.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link withdraw eu-west --yes")]
pub(crate) struct WithdrawArgs {
    /// The cluster.name of the invited cluster
    name: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    seen: RevisionArgs,
}

pub(crate) fn run_invitations(
    args: &InvitationsArgs,
    remote: &RemoteArgs,
) -> Result<Exit, Failure> {
    let header = ["NAME", "STATUS", "ACCEPT BEFORE", "SERVER", "RECEIVES", "SENDS"];
    paging::list(remote, (PATH, &[]), args.paging, &header, |invitation: &Value| {
        let filters = |field: &str| {
            let all = Vec::from_iter(items(&invitation[field]).iter().map(cell));
            if all.is_empty() { cell(&Value::Null) } else { all.join(" ") }
        };
        let mut row = cells(invitation, &["name", "status", "expires_at", "server"]);
        row.extend(["topics", "topics_back"].map(filters));
        row
    })
}

pub(crate) fn run_renew(args: &RenewArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let path = format!("{PATH}/{}/renew", segment(&args.name));
    let body = json!({ "valid_s": args.valid_for.as_secs() });
    let issued = Client::new(remote)?.post_if(&path, &body, args.seen.revision)?;
    if remote.output != Format::Table {
        return Ok(out::document(&issued, remote.output));
    }
    let token = issued["token"].as_str().ok_or_else(|| Failure::unexpected(&path))?;
    out::notice(format!(
        "run `spanmq link accept TOKEN` at {} before {}; the token cannot be shown again",
        args.name,
        cell(&issued["expires_at"])
    ));
    Ok(out::print(format!("{token}\n")))
}

pub(crate) fn run_withdraw(args: &WithdrawArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    confirm(args.yes, &format!("Withdraw the invitation of {}?", args.name), "not withdrawn")?;
    Client::new(remote)?
        .delete_if(&format!("{PATH}/{}", segment(&args.name)), args.seen.revision)?;
    out::notice(format!("the invitation of {} was withdrawn", args.name));
    Ok(Exit::Ok)
}
