//! `spanmq trace`: starts a trace, prints its events until it ends, and deletes it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use serde_json::{Value, json};

use crate::Exit;
use crate::api::client::{Client, segment, with_exact};
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::escape;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::save::Destination;
use crate::terminal::table::{cell, items};

const POLL_PERIOD: Duration = Duration::from_millis(300);
/// How many more times a trace is read after its end, for the last events of remotes.
const READS_AFTER_END: u32 = 2;

/// Shows what happens to the messages of a client or topic, also in linked clusters and sites.
///
/// Each line is one step: a connection, a subscription, or a message that is received, denied,
/// queued, dropped, buffered for a link, delivered or acknowledged. The steps of a message share its
/// ID. The trace continues in a linked SpanMQ cluster or site that has allow_trace on its link.
/// With `-o json`, each line is one JSON object.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true).multiple(true), after_help = "\
Examples:
  spanmq trace --client truck-7
  spanmq trace --topic 'fleet/+/position' --duration 30s --payloads
  spanmq trace --ip 203.0.113.9 --link plant-17 -o json
  spanmq trace --client truck-7 --duration 1m --save truck-7.json")]
pub(crate) struct TraceArgs {
    /// Client ID of a publisher or subscriber
    #[arg(long, value_name = "ID", group = "what")]
    client: Option<String>,
    /// Topic filter; with --client or --ip, both must match
    #[arg(long, value_name = "FILTER", group = "what")]
    topic: Option<String>,
    /// IP address of a publisher or subscriber
    #[arg(long, value_name = "ADDRESS", group = "what")]
    ip: Option<IpAddr>,
    /// Keep spaces at the start or end of the client ID or filter
    #[arg(long)]
    exact: bool,
    /// Time after which the trace ends, at most 1h; Ctrl-C ends it earlier
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Show the first 1,024 bytes of each payload in this cluster
    #[arg(long)]
    payloads: bool,
    /// Continue only in this link or site; may be repeated [default: all that the trace concerns]
    #[arg(long = "link", value_name = "NAME")]
    links: Vec<String>,
    /// When the trace ends, save all its events in this new file, as JSON
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Start no trace, but save the events of this one so far; without --save, in spanmq-trace-ID.json
    #[arg(long, value_name = "ID", group = "what", conflicts_with_all = ["client", "topic", "ip", "duration", "payloads", "links"])]
    download: Option<String>,
    #[command(flatten)]
    remote: RemoteArgs,
}

pub(crate) fn run_trace(args: &TraceArgs) -> Result<Exit, Failure> {
    let client = Client::for_links(&Target::of(&args.remote)?, &args.remote)?;
    if let Some(id) = args.download.as_deref().map(segment) {
        let default = PathBuf::from(format!("spanmq-trace-{id}.json"));
        let file = args.save.as_deref().unwrap_or(&default);
        return save(&client, &format!("/traces/{id}"), file).map(|()| Exit::Ok);
    }
    if args.save.as_deref().map(Destination::create).transpose()?.is_some_and(|it| it.is_stdout()) {
        return Err(Failure::new(Exit::Usage, "--save needs a file; -o json prints the events"));
    }
    let body = json!({
        "clientid": args.client,
        "topic": args.topic,
        "ip": args.ip,
        "duration_s": args.duration.as_secs(),
        "payloads": args.payloads,
        "remotes": Some(&args.links).filter(|it| !it.is_empty()),
    });
    let mut page = client.post(&with_exact("/traces", args.exact), &body)?;
    let (path, interrupt) = (format!("/traces/{}", cell(&page["trace"]["id"])), on_interrupt());
    let mut printer = Printer { format: args.remote.output, notes: Vec::new(), events: 0 };
    let mut reads_left = READS_AFTER_END;
    printer.notes(&page);
    let [id, end] = ["id", "ends_at"].map(|field| cell(&page["trace"][field]));
    out::notice(format!("tracing until {end}, with the ID {id}; press Ctrl-C to stop"));
    while printer.events(&page) == Exit::Ok && reads_left > 0 {
        if page["more"] != true {
            reads_left -= u32::from(page["trace"]["running"] != true);
            if interrupt.recv_timeout(POLL_PERIOD).is_ok() {
                printer.events(&client.get_query(&path, &[("cursor", page["cursor"].as_str())])?);
                break;
            }
        }
        page = match client.get_query(&path, &[("cursor", page["cursor"].as_str())]) {
            Err(failure) if failure.exit == Exit::NotFound => {
                out::notice("the trace has been deleted");
                return Ok(Exit::Ok);
            }
            page => page?,
        };
        printer.notes(&page);
    }
    if let Some(file) = &args.save {
        save(&client, &path, file)?;
    }
    client.delete(&path)?;
    printer.summary(&page);
    Ok(Exit::Ok)
}

/// Downloads all events of the trace at the API's `path`.
fn save(client: &Client, path: &str, file: &Path) -> Result<(), Failure> {
    let destination = Destination::create(file)?;
    let all = client.get(&format!("{path}/download"))?;
    destination.write(escape::json(&format!("{all:#}\n")).as_bytes())?;
    lost_events(&all).for_each(|note| out::warning(None, note));
    out::notice(format!("saved {} events in {}", items(&all["data"]).len(), file.display()));
    Ok(())
}

/// A note for each node that has lost events. The client warns about those that do not answer.
fn lost_events(page: &Value) -> impl Iterator<Item = String> {
    let nodes = items(&page["restarted"]).iter().map(cell);
    nodes.map(|node| format!("{node} has started after the trace; its earlier events are lost"))
}

/// Receives a value on Ctrl-C.
pub(super) fn on_interrupt() -> Receiver<()> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        if runtime.is_ok_and(|it| it.block_on(tokio::signal::ctrl_c()).is_ok()) {
            let _ = sender.send(());
        }
        // Keep the channel open, so that waiting on it still takes time.
        std::mem::forget(sender);
    });
    receiver
}

struct Printer {
    format: Format,
    /// The notes that were true at the last read. Each is printed when it becomes true.
    notes: Vec<String>,
    events: usize,
}

impl Printer {
    fn notes(&mut self, page: &Value) {
        let mut notes: Vec<_> =
            items(&page["remotes"]).iter().map(|it| cell(&it["text"])).collect();
        notes.extend(lost_events(page));
        if page["remotes_omitted"] != 0 {
            let count = &page["remotes_omitted"];
            notes.push(format!(
                "the trace does not continue in {count} links and sites; name one with --link"
            ));
        }
        if page["dropped"] != 0 {
            notes.push(
                "the trace has reached a limit and drops events; trace fewer topics or one client"
                    .into(),
            );
        }
        notes.iter().filter(|it| !self.notes.contains(it)).for_each(out::notice);
        self.notes = notes;
    }

    fn events(&mut self, page: &Value) -> Exit {
        let events = items(&page["data"]);
        self.events += events.len();
        let text = |event: &Value| match self.format {
            Format::Table => line(event),
            format => out::record(event, format),
        };
        out::print(String::from_iter(events.iter().map(text)))
    }

    fn summary(&self, page: &Value) {
        out::notice(match (self.events, page["dropped"].as_u64().unwrap_or(0)) {
            (0, 0)
                if ["unreachable", "restarted"].iter().any(|it| !items(&page[*it]).is_empty()) =>
            {
                "the trace has no events, but those of some nodes are missing".to_owned()
            }
            (0, 0) => {
                "nothing matched; check the client ID or topic, which are case-sensitive".to_owned()
            }
            (events, 0) => format!("the trace has ended with {events} events"),
            (events, dropped) => {
                format!("the trace has ended with {events} events, and dropped {dropped}")
            }
        });
    }
}

fn line(event: &Value) -> String {
    let text = |field: &str| printable(event[field].as_str().unwrap_or_default());
    let (time, id, node) = (text("time"), text("message_id"), text("node"));
    let place = format!("{}/{}", text("cluster"), node.split('@').next().unwrap_or_default());
    // An ID begins with random bytes that identify its thread, and ends with a counter.
    let id = [id.get(..4), id.get(id.len().saturating_sub(4)..)].into_iter().flatten();
    let id = String::from_iter(id);
    let mut line = format!("{} {place:<14} {id:<8} ", time.get(11..23).unwrap_or_default());
    line.extend(event["topic"].is_string().then(|| text("topic") + "  "));
    line += &text("text");
    if event["qos"].is_u64() && ["received", "denied"].contains(&&*text("event")) {
        let retained = if event["retain"] == true { ", retained" } else { "" };
        line += &format!(" (QoS {}{retained}, {} B)", event["qos"], event["payload_bytes"]);
    }
    if event["payload"].is_string() {
        let encoding = if event["payload_encoding"] == "base64" { " in base64" } else { "" };
        line += &format!("\n    payload{encoding}: {}", text("payload"));
    }
    line + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_escapes_the_control_characters_of_clients_and_remotes() {
        let event = json!({
            "time": "2026-01-02T03:04:05.678901Z", "cluster": "eu", "node": "n1@host", "event": "received",
            "message_id": "00112233aabbccdd", "topic": "a/\u{1b}[2J", "text": "received from x\ny",
            "qos": 1, "retain": false, "payload_bytes": 2, "payload": "\r!",
        });
        let expected = "03:04:05.678 eu/n1          0011ccdd a/\\u{1b}[2J  received from x\\ny (QoS 1, 2 B)\n    payload: \\r!\n";
        assert_eq!(line(&event), expected);
    }
}
