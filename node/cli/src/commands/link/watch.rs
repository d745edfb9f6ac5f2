//! Carries out `spanmq link watch`: follows the events of a node.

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

/// Pause before a stream that ended is opened again; nodes end them every 15 minutes.
const AGAIN: Duration = Duration::from_millis(500);
/// Nodes say something every five seconds, if only that they are there.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Longest line of a stream.
const LINE_BYTES_MAX: u64 = 64 * 1_024 * 1_024;

/// Its name and its data.
type Event = (String, String);

pub(crate) fn run_watch(args: &WatchArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    out::end_when_unread();
    let mut told = BTreeMap::new();
    let mut silent_since = Instant::now();
    loop {
        let ended = follow(args, remote, &mut told, &mut silent_since);
        match ended {
            Ok(Some(exit)) => return Ok(exit),
            Ok(None) => {}
            Err(failure) if failure.exit != Exit::Unreachable => return Err(failure),
            Err(failure) if silent_since.elapsed() >= remote.timeout => return Err(failure),
            Err(_) => {}
        }
        std::thread::sleep(AGAIN);
    }
}

/// One stream, until it ends or there is nothing more to wait for.
fn follow(
    args: &WatchArgs,
    remote: &RemoteArgs,
    told: &mut BTreeMap<String, Value>,
    silent_since: &mut Instant,
) -> Result<Option<Exit>, Failure> {
    let events = listen(Client::new(remote)?)?;
    // A node that is cut off sends nothing, not even the end.
    while let Ok(Some((event, data))) = events.recv_timeout(SILENCE_MAX) {
        *silent_since = Instant::now();
        if event != "links" {
            continue;
        }
        let links: Value =
            serde_json::from_str(&data).map_err(|_| Failure::unexpected("/events"))?;
        if let Some(name) = &args.name
            && !items(&links).iter().any(|link| link["name"] == name.as_str())
            && !told.contains_key(name)
        {
            return Err(Failure::new(Exit::NotFound, format!("link {name:?} does not exist")));
        }
        for change in changes(told, items(&links), args.name.as_deref()) {
            if out::print(line(&change, remote.output)) != Exit::Ok {
                return Ok(Some(Exit::Failed));
            }
        }
        let so = |until: WaitFor| !told.is_empty() && told.values().all(|it| until.is_met_by(it));
        if args.until.is_some_and(so) {
            return Ok(Some(Exit::Ok));
        }
    }
    Ok(None)
}

/// Reads a stream in a thread of its own; none is its end.
fn listen(client: Client) -> Result<Receiver<Option<Event>>, Failure> {
    let mut stream = BufReader::new(client.stream("/events")?);
    let (sender, receiver) = sync_channel(1);
    std::thread::spawn(move || {
        // Ends when nobody listens any more, or with the process.
        while sender.send(next_event(&mut stream)).is_ok() {}
    });
    Ok(receiver)
}

/// Name and data of the next event, both empty for a comment; none at the end of the stream.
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

/// The links that differ from what was told, which is brought up to date; `status` of one that has
/// gone is `deleted`.
fn changes(told: &mut BTreeMap<String, Value>, links: &[Value], only: Option<&str>) -> Vec<Value> {
    let wanted = |name: &str| only.is_none_or(|only| only == name);
    let mut changed = Vec::new();
    let mut present = BTreeMap::new();
    for link in links {
        let name = link["name"].as_str().unwrap_or_default();
        if wanted(name) {
            if told.get(name) != Some(link) {
                changed.push(link.clone());
            }
            present.insert(name.to_owned(), link.clone());
        }
    }
    let gone = told.keys().filter(|name| !present.contains_key(*name));
    changed.extend(gone.map(|name| json!({ "name": name, "status": "deleted" })));
    *told = present;
    changed
}

fn line(link: &Value, format: Format) -> String {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    if format != Format::Table {
        let mut link = link.clone();
        link["at"] = json!(now);
        return match format {
            Format::Yaml => format!("---\n{}", crate::terminal::yaml::render(&link)),
            _ => format!("{link}\n"),
        };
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
    fn events_are_read_across_comments_and_the_end() {
        let mut text =
            &b":\n\nevent: links\ndata: [1]\n\n:\n\nevent: alarms\r\ndata: []\r\n\r\nevent: x\n"[..];
        assert_eq!(next_event(&mut text), Some(Event::default()), "it is there");
        assert_eq!(next_event(&mut text), Some(("links".to_owned(), "[1]".to_owned())));
        assert_eq!(next_event(&mut text), Some(Event::default()));
        assert_eq!(next_event(&mut text), Some(("alarms".to_owned(), "[]".to_owned())));
        assert_eq!(next_event(&mut text), None);
    }

    #[test]
    fn a_change_is_told_once_and_a_deletion_too() {
        let mut told = BTreeMap::new();
        let a = json!({ "name": "a", "status": "running" });
        let b = json!({ "name": "b", "status": "running" });
        assert_eq!(changes(&mut told, &[a.clone(), b.clone()], None), [a.clone(), b.clone()]);
        assert_eq!(changes(&mut told, &[a.clone(), b.clone()], None), [] as [Value; 0]);
        let gone = changes(&mut told, std::slice::from_ref(&b), None);
        assert_eq!(gone, [json!({ "name": "a", "status": "deleted" })]);
        assert_eq!(changes(&mut BTreeMap::new(), &[a, b.clone()], Some("b")), [b]);
    }
}
