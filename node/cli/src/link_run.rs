//! Carries out `spanmq link …`.

use std::path::Path;
use std::time::Duration;

use clap::ValueEnum as _;
use comfy_table::{Table, presets::NOTHING};
use serde_json::{Map, Value, json};
use spanmq_link_protocol::config::{edit, merge};

use crate::Exit;
use crate::advice::for_link;
use crate::ask::confirmed;
use crate::client::{Client, Failure, segment, wait_for};
use crate::link::{AddArgs, Inbound, LinkArgs, LinkCommand, Settings, ShowArgs};
use crate::link_apply::run_apply;
use crate::link_both::run_both;
use crate::link_sites::{run_accept, run_invite, run_revoke, run_sites};
use crate::link_watch::run_watch;
use crate::out::{self, Format};
use crate::remote::{RemoteArgs, Target};
use crate::rows::{cell, items, printable};

/// The node gives a remote ten seconds to answer all steps of a test.
const TEST_LIMIT: Duration = Duration::from_secs(20);

pub(crate) fn run_link(args: &LinkArgs) -> Exit {
    run(args).unwrap_or_else(Failure::end)
}

fn run(args: &LinkArgs) -> Result<Exit, Failure> {
    let remote = &args.remote;
    let client = || Client::new(remote);
    let format = remote.output;
    match &args.command {
        LinkCommand::Ls(_) => Ok(list(&client()?.get("/cluster/links")?, format)),
        LinkCommand::Show(show) => run_show(show, remote),
        LinkCommand::Add(add) if !add.both.is_empty() => run_both(add, remote),
        LinkCommand::Watch(watch) => run_watch(watch, remote),
        LinkCommand::Apply(apply) => run_apply(apply, remote),
        LinkCommand::Invite(invite) => run_invite(invite, remote),
        LinkCommand::Accept(accept) => run_accept(accept, remote),
        LinkCommand::Sites(sites) => run_sites(sites, remote),
        LinkCommand::Revoke(revoke) => run_revoke(revoke, remote),
        LinkCommand::Add(add) => run_add(add, remote),
        LinkCommand::Edit(edit) => {
            let changes = [from_file(&edit.settings)?, from_flags(&edit.settings)?];
            if changes.iter().all(Map::is_empty) {
                return Err(Failure::new(Exit::Usage, "nothing to change was given"));
            }
            change_link(remote, &edit.name, &changes.map(Value::Object))
        }
        LinkCommand::Rm(rm) => run_rm(rm, remote),
        LinkCommand::Enable(link) => set_enabled(remote, &link.name, true),
        LinkCommand::Disable(link) => set_enabled(remote, &link.name, false),
        LinkCommand::Pause(link) => {
            Ok(shown(&client()?.post(&format!("{}/pause", one(&link.name)), &json!({}))?, remote))
        }
        LinkCommand::Resume(link) => {
            Ok(shown(&client()?.post(&format!("{}/resume", one(&link.name)), &json!({}))?, remote))
        }
        LinkCommand::Test(test) => run_test(remote, &test.name),
        LinkCommand::Explain(explain) => {
            let client = client()?;
            Ok(explained(
                &client.get_with("/cluster/links/explain", "topic", &explain.topic)?,
                format,
            ))
        }
    }
}

fn run_rm(rm: &super::link::RmArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let question = format!("Delete link {} with what its buffers hold?", rm.name);
    if !rm.yes && !confirmed(&question)? {
        return Err(Failure::new(Exit::Failed, "not deleted"));
    }
    let client = Client::new(remote)?;
    let is_mqtt = client.get(&one(&rm.name)).is_ok_and(|link| link["protocol"] == "mqtt");
    client.delete(&one(&rm.name))?;
    let rest = if is_mqtt { "" } else { "; delete it on the other side too" };
    out::notice(format!("link {} is deleted{rest}", rm.name));
    Ok(Exit::Ok)
}

fn run_add(add: &AddArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    let mut link = settings(&add.settings)?;
    if link.contains_key("send") {
        link.entry("topics").or_insert(json!([]));
    }
    if !link.contains_key("topics") || !link.contains_key("server") {
        let what = "a link needs --server HOST:PORT of the other cluster, and --topic FILTER for \
                            what this one wants from it (in a file also `\"topics\": []`: nothing)";
        return Err(Failure::new(Exit::Usage, what));
    }
    link.insert("name".to_owned(), json!(add.name));
    let made = Client::new(remote)?.post("/cluster/links", &link.into())?;
    Ok(shown(&made, remote))
}

/// EMQX's path of a link, which no name shadows.
fn one(name: &str) -> String {
    format!("/cluster/links/link/{}", segment(name))
}

/// The file, and the flags over it.
pub(crate) fn settings(given: &Settings) -> Result<Map<String, Value>, Failure> {
    let mut link = Value::Object(from_file(given)?);
    merge(&mut link, &Value::Object(from_flags(given)?));
    Ok(link.as_object().cloned().unwrap_or_default())
}

fn from_file(given: &Settings) -> Result<Map<String, Value>, Failure> {
    given.file.as_deref().map_or_else(|| Ok(Map::new()), object)
}

fn from_flags(given: &Settings) -> Result<Map<String, Value>, Failure> {
    let mut link = Map::new();
    let mut set = |field: &str, value: Value| link.insert(field.to_owned(), value);
    for (field, value) in [
        ("server", &given.server),
        ("clientid", &given.clientid),
        ("username", &given.username),
        ("protocol", &given.protocol),
        ("local_prefix", &given.local_prefix),
        ("remote_prefix", &given.remote_prefix),
        ("retained", &given.retained),
    ] {
        if let Some(value) = value {
            set(field, json!(value));
        }
    }
    if !given.topics.is_empty() {
        set("topics", json!(given.topics));
    }
    if !given.send.is_empty() {
        set("send", json!(given.send));
    }
    if let Some(transit) = given.transit {
        set("transit", json!(transit));
    }
    let mqtt =
        present(&[("version", &given.mqtt_version), ("websocket_path", &given.websocket_path)]);
    if !mqtt.is_empty() {
        set("mqtt", mqtt.into());
    }
    if let Some(path) = &given.password_file {
        set("password", json!(read(path)?.trim_end_matches(['\r', '\n'])));
    }
    let files = [
        ("cacertfile", &given.cacertfile),
        ("certfile", &given.certfile),
        ("keyfile", &given.keyfile),
    ];
    let mut ssl = present(&files);
    if !given.alpn.is_empty() {
        ssl.insert("alpn".to_owned(), json!(given.alpn));
    }
    if given.tls || !ssl.is_empty() {
        ssl.insert("enable".to_owned(), json!(true));
        set("ssl", ssl.into());
    }
    if !given.inbound.is_empty() {
        // The flags say the whole rule.
        let mut rule: Map<String, Value> =
            Inbound::FIELDS.iter().map(|field| ((*field).to_owned(), Value::Null)).collect();
        rule.extend(given.inbound.iter().map(|part| (part.field.to_owned(), json!(part.value))));
        set("inbound", rule.into());
    }
    Ok(link)
}

fn present<T: serde::Serialize>(flags: &[(&str, &Option<T>)]) -> Map<String, Value> {
    flags
        .iter()
        .filter_map(|(field, value)| Some(((*field).to_owned(), json!(value.as_ref()?))))
        .collect()
}

pub(crate) fn read(path: &Path) -> Result<String, Failure> {
    let got = match path.as_os_str() == "-" {
        true => spanmq_text::read_from(std::io::stdin(), u64::MAX),
        false => spanmq_text::read(path),
    };
    got.map_err(|error| Failure::new(Exit::Failed, format!("{}: {error}", path.display())))
}

fn object(path: &Path) -> Result<Map<String, Value>, Failure> {
    serde_json::from_str(&read(path)?).map_err(|error| {
        Failure::new(Exit::Failed, format!("{}: a JSON object is needed: {error}", path.display()))
    })
}

fn change_link(remote: &RemoteArgs, name: &str, changes: &[Value]) -> Result<Exit, Failure> {
    let client = Client::new(remote)?;
    let mut link = client.get(&one(name))?;
    for change in changes {
        edit(&mut link, change);
    }
    // What somebody else has changed meanwhile is not undone, nor what was changed since the file
    // was made, where that names its revision.
    let path = one(name);
    let revision = link["revision"].as_u64().ok_or_else(|| Failure::unexpected(&path))?;
    Ok(shown(&client.put_if(&path, &link, revision)?, remote))
}

fn set_enabled(remote: &RemoteArgs, name: &str, enable: bool) -> Result<Exit, Failure> {
    change_link(remote, name, &[json!({ "enable": enable })])
}

fn run_show(args: &ShowArgs, remote: &RemoteArgs) -> Result<Exit, Failure> {
    // The dialect whose status is one word: running, disconnected, …
    let look = |client: &Client| client.get(&format!("/cluster/links/{}", segment(&args.name)));
    let Some(wanted) = args.wait.and_then(|wait| wait.to_possible_value()) else {
        let client = Client::new(remote)?;
        let link = look(&client)?;
        let printed = shown(&link, remote);
        if remote.output == Format::Table && link["retained"] != "sync" {
            tell_stored(&client, &args.name);
        }
        return Ok(printed);
    };
    let (link, met) = wait_for(remote, look, |link| link["status"] == wanted.get_name())?;
    let printed = shown(&link, remote);
    let what = || format!("link {} is {}", args.name, cell(&link["status"]));
    if met { Ok(printed) } else { Err(Failure::new(Exit::ConditionNotMet, what())) }
}

/// Names retained values of the remote that version 0.1.0 has stored here. Nothing renews them.
fn tell_stored(client: &Client, link: &str) {
    let query = [("link", Some(link)), ("limit", Some("10"))];
    let Ok(found) = client.get_query("/retainer/messages", &query) else { return };
    let topics: Vec<_> = items(&found["data"]).iter().map(|one| cell(&one["topic"])).collect();
    if !topics.is_empty() {
        let more = if found["meta"]["hasnext"] == true || topics.len() > 10 { ", …" } else { "" };
        let topics = topics.into_iter().take(10).collect::<Vec<_>>().join(", ");
        out::warning(
            None,
            format!(
                "this cluster keeps old retained values of {link}, which nothing renews ({topics}{more}); \
                 `spanmq retained rm --link {link}` deletes them"
            ),
        );
    }
}

fn run_test(remote: &RemoteArgs, name: &str) -> Result<Exit, Failure> {
    let client = Client::at(&Target::of(remote)?, remote.timeout.max(TEST_LIMIT))?;
    let link = client.get(&one(name))?;
    let probe = client.post("/cluster/links/test", &link)?;
    let exit = if probe["ok"] == true { Exit::Ok } else { Exit::ConditionNotMet };
    if remote.output != Format::Table {
        out::document(&probe, remote.output);
        return Ok(exit);
    }
    for step in items(&probe["steps"]) {
        let word = if step["ok"] == true { "ok" } else { "failed" };
        out::print(format!("{:<10} {word} ({} ms)\n", cell(&step["step"]), step["took_ms"]));
    }
    for warning in items(&probe["warnings"]) {
        out::warning(None, warned(warning));
    }
    if exit != Exit::Ok {
        out::error(None, cell(&probe["message"]));
    }
    Ok(exit)
}

/// What is doubtful, and what to do about it.
fn warned(warning: &Value) -> String {
    let advice = warning["advice"].as_str().map(|advice| format!(" {}", printable(advice)));
    cell(&warning["message"]) + &advice.unwrap_or_default()
}

fn topics(link: &Value) -> String {
    let topics: Vec<_> = items(&link["topics"]).iter().map(cell).collect();
    topics.join(" ")
}

/// The one word of either dialect.
fn status(link: &Value) -> String {
    match (link["enable"] == false, link["paused"] == true) {
        (true, _) => "disabled".to_owned(),
        (false, true) => format!("{}, paused", cell(&link["status"])),
        (false, false) => cell(&link["status"]),
    }
}

fn list(links: &Value, format: Format) -> Exit {
    if format != Format::Table {
        return out::document(links, format);
    }
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["NAME", "STATUS", "SERVER", "TOPICS", "REASON"]);
    for link in items(links) {
        let reason = link["reason"]["code"].as_str().unwrap_or_default().to_owned();
        table.add_row([
            cell(&link["name"]),
            status(link),
            cell(&link["server"]),
            topics(link),
            reason,
        ]);
    }
    out::print(format!("{}\n", table.trim_fmt()))
}

pub(crate) fn shown(link: &Value, remote: &RemoteArgs) -> Exit {
    if remote.output != Format::Table {
        return out::document(link, remote.output);
    }
    let name = link["name"].as_str().unwrap_or_default();
    let remedy = |reason: &Value| {
        let text = |field: &str| reason[field].as_str().unwrap_or_default();
        let words = for_link(name, text("code"), text("advice"))?;
        Some(remote.command(&words.iter().map(String::as_str).collect::<Vec<_>>()))
    };
    let mut lines = format!(
        "Link {}: {}\n  server    {}\n  topics    {}\n  client id {}\n",
        cell(&link["name"]),
        status(link),
        cell(&link["server"]),
        topics(link),
        cell(&link["clientid"])
    );
    lines += &optional_lines(link);
    for node in items(&link["node_status"]) {
        lines += &format!("  {:<20} {}", cell(&node["node"]), cell(&node["status"]));
        if let Some(message) = node["reason"]["message"].as_str() {
            lines += &format!("\n    why:    {}", printable(message));
            if let Some(advice) = node["reason"]["advice"].as_str().filter(|a| !a.is_empty()) {
                lines += &format!("\n    advice: {}", printable(advice));
            }
            if let Some(remedy) = remedy(&node["reason"]) {
                lines += &format!("\n    run:    {remedy}");
            }
        }
        lines += "\n";
    }
    let printed = out::print(lines);
    for warning in items(&link["warnings"]) {
        let remedy = remedy(warning).map(|remedy| format!(" Run `{remedy}`"));
        out::warning(None, warned(warning) + &remedy.unwrap_or_default());
    }
    printed
}

/// Settings that most links do not have, and the session of an MQTT link.
fn optional_lines(link: &Value) -> String {
    let mut lines = String::new();
    for field in ["protocol", "send", "local_prefix", "remote_prefix", "retained", "transit"] {
        let text = match &link[field] {
            Value::Null => continue,
            Value::Array(filters) => filters.iter().map(cell).collect::<Vec<_>>().join(" "),
            value => cell(value),
        };
        lines += &format!("  {:<9} {text}\n", field.replace('_', " "));
    }
    if let Some(session) = link.get("session") {
        let [version, node, count] =
            ["version", "node", "subscriptions"].map(|field| cell(&session[field]));
        lines += &format!("  session   MQTT {version} from {node}, subscriptions: {count}\n");
    }
    lines
}

fn explained(answer: &Value, format: Format) -> Exit {
    if format != Format::Table {
        return out::document(answer, format);
    }
    let mut lines = format!("Topic {}\n", cell(&answer["topic"]));
    for link in items(&answer["links"]) {
        let word = if link["forwarded"] == true { "forwarded" } else { "not forwarded" };
        lines += &format!("  {}: {word}: {}\n", cell(&link["name"]), cell(&link["because"]));
    }
    if items(&answer["links"]).is_empty() {
        lines += "  there is no link\n";
    }
    out::print(lines)
}
