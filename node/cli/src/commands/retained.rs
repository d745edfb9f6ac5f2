//! `spanmq retained ls | show | rm`.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::Exit;
use crate::api::client::{Client, segment};
use crate::api::paging::{PagingArgs, list};
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::prompt::confirm;
use crate::terminal::table::{cell, cells, fields, items};

/// Maximum payload size that `show` prints inline with the other fields.
const SHOWN_BYTES_MAX: usize = 4_096;

/// Inspects and deletes retained messages.
#[derive(Debug, clap::Args)]
pub(crate) struct RetainedArgs {
    #[command(subcommand)]
    pub command: RetainedCommand,
    #[command(flatten)]
    pub remote: RemoteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RetainedCommand {
    #[command(alias = "list")]
    Ls(LsArgs),
    Show(ShowArgs),
    #[command(alias = "delete")]
    Rm(RmArgs),
}

/// Lists retained messages, without payload.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq retained ls
  spanmq retained ls 'fleet/+/state' --limit 20
  spanmq retained ls --link eu-west")]
pub(crate) struct LsArgs {
    /// Only topics that this filter matches
    #[arg(value_name = "FILTER")]
    pub filter: Option<String>,
    /// Only messages that were received over this link
    #[arg(long, value_name = "NAME")]
    pub link: Option<String>,
    #[command(flatten)]
    pub paging: PagingArgs,
}

/// Shows the retained message of a topic. Needs the role administrator, and is audited.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq retained show fleet/7/state
  spanmq retained show fleet/7/image --payload > image.jpg")]
pub(crate) struct ShowArgs {
    /// Topic of the message
    pub topic: String,
    /// Print only the raw payload
    #[arg(long, conflicts_with = "output")]
    pub payload: bool,
}

/// Deletes the retained message of a topic, or all retained messages received over a link.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  spanmq retained rm fleet/7/state --yes
  spanmq retained rm --link eu-west")]
pub(crate) struct RmArgs {
    /// Topic of the message
    #[arg(required_unless_present = "link", conflicts_with = "link")]
    pub topic: Option<String>,
    /// Delete all messages that were received over this link; a link that still syncs them restores
    /// them
    #[arg(long, value_name = "NAME")]
    pub link: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

pub(crate) fn run_retained(args: &RetainedArgs) -> Result<Exit, Failure> {
    match &args.command {
        RetainedCommand::Ls(ls) => run_ls(ls, &args.remote),
        RetainedCommand::Show(show) => run_show(show, &args.remote),
        RetainedCommand::Rm(rm) => run_rm(rm, &args.remote),
    }
}

fn run_ls(args: &LsArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let query = [("topic", args.filter.as_deref()), ("link", args.link.as_deref())];
    let header = ["TOPIC", "BYTES", "QOS", "PUBLISHED AT", "FROM"];
    list(remote, ("/retainer/messages", &query), args.paging, &header, |message| {
        cells(message, &["topic", "payload_bytes", "qos", "publish_at", "from_clientid"])
    })
}

fn path(topic: &str) -> String {
    format!("/retainer/message/{}", segment(topic))
}

fn run_show(args: &ShowArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let message = Client::new(remote)?.get(&path(&args.topic))?;
    if remote.output != Format::Table {
        return Ok(out::document(&message, remote.output));
    }
    let payload = STANDARD.decode(message["payload"].as_str().unwrap_or_default());
    let payload = payload.map_err(|_| Failure::unexpected("/retainer/message"))?;
    if args.payload {
        return match std::io::stdout().lock().write_all(&payload) {
            Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                Err(Failure::new(Exit::Failed, format!("standard output: {error}")))
            }
            _ => Ok(Exit::Ok),
        };
    }
    let shown = match std::str::from_utf8(&payload) {
        Ok(text) if text.len() <= SHOWN_BYTES_MAX => printable(text),
        _ => format!("({} bytes; --payload prints them)", payload.len()),
    };
    let facts = [
        ("topic", cell(&message["topic"])),
        ("published at", cell(&message["publish_at"])),
        ("by client", cell(&message["from_clientid"])),
        ("by user", cell(&message["from_username"])),
        ("qos", cell(&message["qos"])),
        ("expires at", cell(&message["expiry_at"])),
    ];
    let facts = facts.into_iter().chain(properties(&message["properties"]));
    Ok(fields(facts.chain([("payload", shown)])))
}

/// A line for each MQTT 5 property that the message has.
fn properties(all: &serde_json::Value) -> impl Iterator<Item = (&'static str, String)> {
    let single = [
        ("content type", "content_type"),
        ("payload format", "payload_format_indicator"),
        ("response topic", "response_topic"),
        ("correlation", "correlation_data"),
    ];
    let single = single.into_iter().filter_map(|(label, key)| Some((label, cell(all.get(key)?))));
    let user = items(&all["user_properties"]).iter();
    single.chain(user.map(|it| ("user property", cells(it, &["name", "value"]).join(" = "))))
}

fn run_rm(args: &RmArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let ask = |question: String| confirm(args.yes, &question, "not deleted");
    if let Some(link) = &args.link {
        ask(format!("Delete all retained messages that came over link {link}?"))?;
        let path = format!("/retainer/messages?link={}", segment(link));
        let removed = Client::new(remote)?.delete(&path)?;
        out::notice(format!("{} retained messages were deleted", cell(&removed["removed"])));
        return Ok(Exit::Ok);
    }
    let topic = args.topic.as_deref().unwrap_or_default();
    ask(format!("Delete the retained message of {topic:?}?"))?;
    Client::new(remote)?.delete(&path(topic))?;
    out::notice(format!("the retained message of {topic:?} was deleted"));
    Ok(Exit::Ok)
}
