//! `spanmq clients queue` and `spanmq link buffer`.

use serde_json::Value;
use spanmq_link_protocol::line::{size, time};

use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::paging::{PagingArgs, fetch_after};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format};
use crate::terminal::table::{cell, items, table, topic_cell};

/// The most rows that the API gives of a summary.
const TOPICS_MAX: usize = 10_000;
/// A table shows this many characters of a payload.
const PAYLOAD_CHARS_MAX: usize = 60;

/// Lists the messages that wait for a client, oldest first. They stay in its queue.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq clients queue truck-7
  spanmq clients queue truck-7 --topics
  spanmq clients queue truck-7 --payloads --limit 5")]
pub(crate) struct QueueArgs {
    /// Client ID
    #[arg(value_name = "CLIENT_ID")]
    client: String,
    #[command(flatten)]
    view: ViewArgs,
}

/// Lists the messages in a link's buffer on all nodes, oldest first. They stay in the buffer.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq link buffer eu-west
  spanmq link buffer eu-west --topics --levels 2")]
pub(crate) struct BufferArgs {
    /// Name of the link
    pub name: String,
    /// Only the messages that wait on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    #[command(flatten)]
    view: ViewArgs,
}

#[derive(Debug, clap::Args)]
struct ViewArgs {
    /// Count the messages by topic instead of listing them
    #[arg(long, conflicts_with_all = ["payloads", "cursor"])]
    topics: bool,
    /// Group the topics by this many of their first levels
    #[arg(long, value_name = "N", requires = "topics", value_parser = clap::value_parser!(u16).range(1..))]
    levels: Option<u16>,
    /// Show payloads, with `-o json` up to 4,096 bytes of each. Only for administrators, and audited
    #[arg(long)]
    payloads: bool,
    /// Continue after the page that printed this cursor
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
    #[command(flatten)]
    paging: PagingArgs,
}

pub(crate) fn run_queue(args: &QueueArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    run(&format!("/clients/{}/queue", segment(&args.client)), None, &args.view, remote)
}

/// `link` is the link's path in the API.
pub(crate) fn run_buffer(
    args: &BufferArgs,
    link: &str,
    remote: &RemoteArgs,
) -> Result<Exit, Failure> {
    run(&format!("{link}/buffer"), args.node.as_deref(), &args.view, remote)
}

fn run(
    path: &str,
    node: Option<&str>,
    view: &ViewArgs,
    remote: &RemoteArgs,
) -> Result<Exit, Failure> {
    let client = Client::new(remote)?;
    let result = if view.topics {
        let limit = if view.paging.all { TOPICS_MAX } else { view.paging.limit.min(TOPICS_MAX) };
        let (limit, levels) = (limit.to_string(), view.levels.map(|it| it.to_string()));
        let query =
            [("node", node), ("limit", Some(limit.as_str())), ("levels", levels.as_deref())];
        client.get_query(&format!("{path}/topics"), &query)?
    } else {
        let query = [("node", node), ("payload", view.payloads.then_some("auto"))];
        fetch_after(&client, (path, query.as_slice()), view.paging, view.cursor.clone())?
    };
    let totals = if view.topics { &result } else { &result["meta"] };
    let unreachable = items(&totals["unreachable"]);
    for node in unreachable {
        let node = cell(node);
        let why = "it does not answer, or has not opened the buffer";
        out::warning(None, format!("the messages of node {node} are missing: {why}"));
    }
    Ok(match remote.output {
        Format::Table if totals["count"] == 0 && unreachable.is_empty() => {
            out::print("No messages are waiting.\n")
        }
        Format::Table if view.topics => print_topics(&result),
        Format::Table => print_messages(&result),
        format => out::document(&result, format),
    })
}

fn bytes(value: &Value) -> String {
    size(value.as_u64().unwrap_or(0))
}

fn duration(ms: &Value) -> String {
    ms.as_u64().map_or_else(|| "-".to_owned(), |ms| time(ms / 1_000))
}

fn topic(row: &Value) -> String {
    topic_cell(row["topic"].as_str().unwrap_or_default())
}

/// The beginning of a message's payload.
fn payload(message: &Value) -> String {
    let whole = message["payload"].as_str().unwrap_or_default();
    let start = String::from_iter(whole.chars().take(PAYLOAD_CHARS_MAX));
    let more = if start.len() < whole.len() { "…" } else { "" };
    let encoding = if message["payload_encoding"] == "base64" { "(base64) " } else { "" };
    format!("{encoding}{}{more}", out::printable(&start))
}

type Column = (&'static str, &'static str, fn(&Value) -> String);

/// The heading, the field and the text of each column. It is shown if a message has that field.
const COLUMNS: [Column; 10] = [
    ("AGE", "age_ms", |it| duration(&it["age_ms"])),
    ("TOPIC", "topic", topic),
    ("QOS", "qos", |it| cell(&it["qos"])),
    ("SIZE", "payload_bytes", |it| bytes(&it["payload_bytes"])),
    ("FROM", "from_clientid", |it| cell(&it["from_clientid"])),
    ("STATE", "state", |it| cell(&it["state"]).replace('_', " ")),
    ("EXPIRES IN", "expires_in_ms", |it| duration(&it["expires_in_ms"])),
    ("CLASS", "class", |it| cell(&it["class"])),
    ("NODE", "node", |it| cell(&it["node"])),
    ("PAYLOAD", "payload", payload),
];

fn print_messages(page: &Value) -> Exit {
    let (messages, meta) = (items(&page["data"]), &page["meta"]);
    if messages.is_empty() {
        return out::print("No further messages are known.\n");
    }
    let is_used = |(_, field, _): &Column| messages.iter().any(|it| !it[*field].is_null());
    let columns = Vec::from_iter(COLUMNS.into_iter().filter(is_used));
    let header = Vec::from_iter(columns.iter().map(|(heading, ..)| *heading));
    let row = |message: &Value| Vec::from_iter(columns.iter().map(|(.., text)| text(message)));
    let printed = table(&header, messages.iter().map(row));
    if meta["hasnext"] == true {
        let (shown, count, cursor) = (messages.len(), &meta["count"], cell(&meta["cursor"]));
        out::notice(format!(
            "showing {shown} of {count} messages; continue with --cursor {cursor}"
        ));
    }
    printed
}

fn print_topics(summary: &Value) -> Exit {
    let row = |it: &Value| {
        let [oldest, newest] = ["oldest_age_ms", "newest_age_ms"].map(|age| duration(&it[age]));
        vec![topic(it), cell(&it["messages"]), bytes(&it["payload_bytes"]), oldest, newest]
    };
    let others = (summary["other_messages"] != 0).then(|| {
        row(&serde_json::json!({ "topic": "(others)", "messages": summary["other_messages"],
                                 "payload_bytes": summary["other_payload_bytes"] }))
    });
    let header = ["TOPIC", "MESSAGES", "PAYLOADS", "OLDEST", "NEWEST"];
    let printed = table(&header, items(&summary["data"]).iter().map(row).chain(others));
    let (examined, count) = (&summary["examined"], &summary["count"]);
    if summary["complete"] != true && examined != count {
        out::notice(format!("this covers only the oldest {examined} of {count} messages"));
    }
    if summary["too_many_topics"] == true {
        out::notice("there are too many topics to count each; group them with --levels N");
    }
    printed
}
