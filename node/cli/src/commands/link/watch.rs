//! Implements `spanmq link watch` by following a node's event stream.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read as _};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};
use spanmq_api_model::LinkSummary;

use super::show::status;
use super::{WaitFor, WatchArgs};
use crate::Exit;
use crate::api::client::Client;
use crate::api::remote::RemoteArgs;
use crate::terminal::failure::Failure;
use crate::terminal::out::{self, Format, printable};
use crate::terminal::table::{cell, items};

/// Delay before reopening a stream that has ended. Nodes close streams every 15 minutes.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Idle timeout of the event stream. Nodes send at least a keep-alive every five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Maximum length of a line in the event stream.
const LINE_BYTES_MAX: u64 = 64 * 1_024 * 1_024;

/// The name and data of a server-sent event.
type Event = (String, String);

pub(crate) fn run_watch(args: &WatchArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    out::exit_when_stdout_closes();
    let mut reported = BTreeMap::new();
    let mut silent_since = Instant::now();
    loop {
        let ended = follow(args, remote, &mut reported, &mut silent_since);
        match ended {
            Ok(Some(exit)) => return Ok(exit),
            Ok(None) => {}
            Err(failure) if failure.exit != Exit::Unreachable => return Err(failure),
            Err(failure) if silent_since.elapsed() >= remote.timeout => return Err(failure),
            Err(_) => {}
        }
        std::thread::sleep(RECONNECT_DELAY);
    }
}

/// Prints the changes from one event stream. Returns an exit code if the command is done, or `None`
/// if the stream ended.
fn follow(
    args: &WatchArgs,
    remote: &RemoteArgs,
    reported: &mut BTreeMap<String, Value>,
    silent_since: &mut Instant,
) -> Result<Option<Exit>, Failure> {
    let events = listen(Client::new(remote)?)?;
    // Use a timeout, because a partitioned node cannot even close the stream.
    while let Ok(Some((event, data))) = events.recv_timeout(SILENCE_MAX) {
        *silent_since = Instant::now();
        if event != "links" {
            continue;
        }
        let links: Value =
            serde_json::from_str(&data).map_err(|_| Failure::unexpected("/events"))?;
        if let Some(name) = &args.name
            && !items(&links).iter().any(|link| link["name"] == name.as_str())
            && !reported.contains_key(name)
        {
            return Err(Failure::new(Exit::NotFound, format!("link {name:?} does not exist")));
        }
        for change in changes(reported, items(&links), args.name.as_deref()) {
            if out::print(line(&change, remote.output)) != Exit::Ok {
                return Ok(Some(Exit::Failed));
            }
        }
        let is_reached = |until: WaitFor| {
            !reported.is_empty() && reported.values().all(|it| until.is_met_by(it))
        };
        if args.until.is_some_and(is_reached) {
            return Ok(Some(Exit::Ok));
        }
    }
    Ok(None)
}

/// Reads the event stream in a separate thread. `None` marks the end of the stream.
fn listen(client: Client) -> Result<Receiver<Option<Event>>, Failure> {
    let mut stream = BufReader::new(client.stream("/events")?);
    let (sender, receiver) = sync_channel(1);
    std::thread::spawn(move || {
        // The thread ends when the receiver is dropped or the process exits.
        while sender.send(next_event(&mut stream)).is_ok() {}
    });
    Ok(receiver)
}

/// Reads the next event's name and data. Both are empty for a comment. `None` at the end of the
/// stream.
fn next_event(stream: &mut impl BufRead) -> Option<Event> {
    let (mut event, mut data) = (String::new(), String::new());
    loop {
        let mut line = String::new();
        let read = stream.by_ref().take(LINE_BYTES_MAX).read_line(&mut line);
        if !matches!(read, Ok(1..)) {
            return None;
        }
        let line = line.trim_end_matches(['\r', '\n']);
        match line.split_once(": ") {
            Some(("event", name)) => event = name.to_owned(),
            Some(("data", text)) => data.push_str(text),
            _ if line.starts_with(':') => return Some(Event::default()),
            _ if line.is_empty() && !data.is_empty() => return Some((event, data)),
            _ => {}
        }
    }
}

/// Returns the links that differ from `reported`, and updates `reported`. A link that no longer
/// exists gets the status `deleted`.
fn changes(
    reported: &mut BTreeMap<String, Value>,
    links: &[Value],
    only: Option<&str>,
) -> Vec<Value> {
    let wanted = |name: &str| only.is_none_or(|only| only == name);
    let mut changed = Vec::new();
    let mut present = BTreeMap::new();
    for link in links {
        let name = link["name"].as_str().unwrap_or_default();
        if wanted(name) {
            if reported.get(name) != Some(link) {
                changed.push(link.clone());
            }
            present.insert(name.to_owned(), link.clone());
        }
    }
    let deleted = reported.keys().filter(|name| !present.contains_key(*name));
    changed.extend(deleted.map(|name| json!({ "name": name, "status": "deleted" })));
    *reported = present;
    changed
}

fn line(link: &Value, format: Format) -> String {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    if format != Format::Table {
        let mut link = link.clone();
        link["at"] = json!(now);
        return out::record(&link, format);
    }
    let mut text = format!("{now} {:<20} {}", cell(&link["name"]), status(link));
    let summary = LinkSummary::of(link);
    if let Some(reason) = summary.reason.and_then(LinkSummary::code) {
        text += &format!(" ({})", printable(reason));
    }
    for node in items(&link["node_status"]) {
        let word = LinkSummary::of_node(node);
        if word != summary.status {
            text += &format!("; {} {}", cell(&node["node"]), printable(word));
        }
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_parser_handles_comments_and_end_of_stream() {
        let mut text =
            &b":\n\nevent: links\ndata: [1]\n\n:\n\nevent: alarms\r\ndata: []\r\n\r\nevent: x\n"[..];
        assert_eq!(next_event(&mut text), Some(Event::default()), "a keep-alive comment");
        assert_eq!(next_event(&mut text), Some(("links".to_owned(), "[1]".to_owned())));
        assert_eq!(next_event(&mut text), Some(Event::default()));
        assert_eq!(next_event(&mut text), Some(("alarms".to_owned(), "[]".to_owned())));
        assert_eq!(next_event(&mut text), None);
    }

    #[test]
    fn link_watch_reports_each_status_change_and_deletion_once() {
        let mut reported = BTreeMap::new();
        let a = json!({ "name": "a", "status": "running" });
        let b = json!({ "name": "b", "status": "running" });
        assert_eq!(changes(&mut reported, &[a.clone(), b.clone()], None), [a.clone(), b.clone()]);
        assert_eq!(changes(&mut reported, &[a.clone(), b.clone()], None), [] as [Value; 0]);
        let deleted = changes(&mut reported, std::slice::from_ref(&b), None);
        assert_eq!(deleted, [json!({ "name": "a", "status": "deleted" })]);
        assert_eq!(changes(&mut BTreeMap::new(), &[a, b.clone()], Some("b")), [b]);
    }
}
