//! `spanmq link stuck`.

use serde_json::Value;

use crate::Exit;
use crate::api::client::{ApiResult, Client, segment};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, cells, items, table};

/// Shows the messages that wait because the remote does not accept them.
///
/// Each entry has the messages of one publisher, and names the oldest. `-o json` adds its payload
/// for administrators, which is audited.
/// `spanmq link resume` retries all of them at once.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link stuck hook
  spanmq link stuck hook --discard 3f9c01d2a7b4e655 --all")]
pub(crate) struct StuckArgs {
    /// Name of the link
    pub name: String,
    /// Discard the oldest message of this entry
    #[arg(long, value_name = "ID")]
    pub discard: Option<String>,
    /// Discard all messages of the entry
    #[arg(long, requires = "discard")]
    pub all: bool,
    /// Do not ask for confirmation before discarding
    #[arg(long, requires = "discard")]
    pub yes: bool,
}

/// `path` is the link's path in the API.
pub(super) fn run_stuck(
    args: &StuckArgs,
    path: &str,
    remote: &RemoteArgs,
) -> Result<Exit, Failure> {
    let client = Client::new(remote)?;
    let result = match &args.discard {
        Some(id) => discard(&client, &format!("{path}/stuck"), id, args)?,
        None => client.get(&format!("{path}/stuck?payloads={}", remote.output != Format::Table))?,
    };
    Ok(match (remote.output, &args.discard) {
        (Format::Table, Some(_)) => out::print(format!("discarded: {}\n", result["discarded"])),
        (Format::Table, None) => print_list(&result),
        (format, _) => out::document(&result, format),
    })
}

/// Discards what the question names, and no messages that arrive while it waits for the answer.
fn discard(client: &Client, path: &str, id: &str, args: &StuckArgs) -> ApiResult {
    let list = if args.yes { Value::Null } else { client.get(path)? };
    let (which, query) = match items(&list["data"]).iter().find(|it| it["id"] == id) {
        Some(entry) if args.all => {
            let (count, last) = (&entry["messages"], cell(&entry["last"]));
            (format!("the {count} messages"), format!("limit={count}&through={last}"))
        }
        _ if args.all => ("all messages".to_owned(), "all=true".to_owned()),
        _ => ("the oldest message".to_owned(), "all=false".to_owned()),
    };
    confirm(args.yes, &format!("Discard {which} of entry {id}?"), "not discarded")?;
    client.delete(&format!("{path}/{}?{query}", segment(id)))
}

fn print_list(list: &Value) -> Exit {
    let rows = items(&list["data"]);
    if rows.is_empty() {
        return out::print(match items(&list["unreachable"]) {
            [] => "No messages are stuck.\n",
            _ => "No messages are stuck on the nodes that answer.\n",
        });
    }
    if list["total"] != rows.len() {
        out::notice(format!("showing the oldest {} of {} entries", rows.len(), list["total"]));
    }
    let fields = ["id", "node", "clientid", "topic", "messages", "since", "message"];
    let header = ["ID", "NODE", "CLIENT", "TOPIC", "WAITING", "SINCE", "CAUSE"];
    table(&header, rows.iter().map(|row| cells(row, &fields)))
}
