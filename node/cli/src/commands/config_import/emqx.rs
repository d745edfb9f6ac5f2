//! Imports the configuration of EMQX 5 and 6. Most keys are the same in SpanMQ, so this merges
//! EMQX's files, sets the defaults that differ, and adds the exported users and rules.

use std::path::Path;

use anyhow::anyhow;
use serde_json::{Value, json};
use spanmq_config::KeyPath;

use super::draft::{Draft, Level, merge};
use super::export::Export;
use super::locate;

pub(super) const NO_EXPORT: &str = "the built-in database is not imported; run `emqx ctl data export` and pass the file with --export";
const BUILT_IN: &str = "built_in_database";
/// Keys that are specific to the old installation and are not imported, with their report notes.
const NOT_IMPORTED: [(&str, Level, &str); 5] = [
    (
        "cluster.links",
        Level::Action,
        "add each link with `spanmq link add NAME --server HOST:PORT`, and configure the new \
         cluster's name at the remote",
    ),
    ("cluster", Level::Dropped, "set by the flags of `spanmq start` on each node"),
    ("node", Level::Dropped, "set by the flags of `spanmq start` on each node"),
    (
        "dashboard.default_password",
        Level::Differs,
        "the first start prints a random password for admin",
    ),
    (
        "dashboard.listeners.http",
        Level::Differs,
        "the API listens on 127.0.0.1:18083; expose it with dashboard.listeners.https",
    ),
];

pub(super) fn convert(
    file: &Path,
    folder: &Path,
    export: Option<&Path>,
    keep_paths: bool,
) -> anyhow::Result<Draft> {
    let export = export.map(Export::read).transpose()?;
    let mut draft = Draft::new();
    read_layers(&mut draft, file, folder, export.as_ref())?;
    for (key, level, advice) in NOT_IMPORTED {
        let value = draft.at(KeyPath::of(key).segments()).map(Value::take);
        if value.is_some_and(|value| value != json!([])) {
            draft.note(level, key, advice);
        }
    }
    super::emqx_sinks::convert(&mut draft);
    listeners(&mut draft);
    same_behaviour(&mut draft);
    authentication(&mut draft, export.as_ref())?;
    authorization(&mut draft, export.as_ref())?;
    if let Some(export) = &export {
        export.bans(&mut draft)?;
        export.note_other_tables(&mut draft);
    }
    draft.note(
        Level::Differs,
        "EMQX_*",
        "environment variables are not imported; a node reads them under the same names",
    );
    let exported = |path: &str| export.as_ref()?.file(path);
    Ok(draft.finish(folder, keep_paths, exported))
}

/// Sets the options that make a node behave like EMQX, and reports the remaining differences.
pub(super) fn same_behaviour(draft: &mut Draft) {
    draft.set("authorization.denied_will", "drop");
    draft.set("mqtt.cert_subject_format", "emqx");
    draft.note(
        Level::Differs,
        "$delayed/SECONDS/TOPIC",
        "is an ordinary topic, so such messages never arrive at TOPIC; clients that use it are \
         logged",
    );
    draft.note(
        Level::Differs,
        "$exclusive/FILTER",
        "is a plain subscription, which other clients can have too",
    );
    draft.note(
        Level::Differs,
        "$queue/NAME/FILTER",
        "is a shared subscription to NAME/FILTER, as in EMQX 5, not a message queue as in EMQX 6",
    );
}

/// Merges `base.hocon`, the dashboard's `cluster.hocon` and `emqx.conf`; later files take
/// precedence.
fn read_layers(
    draft: &mut Draft,
    file: &Path,
    folder: &Path,
    export: Option<&Export>,
) -> anyhow::Result<()> {
    let env = crate::commands::start::environment();
    let parse = |file: &Path, text: Option<&str>| {
        let read = |path: &Path| {
            text.filter(|_| path == file)
                .map_or_else(|| spanmq_text::read(path), |text| Ok(text.to_owned()))
        };
        spanmq_config::document(file, &env, read).map_err(|error| anyhow!("{error}"))
    };
    let main = parse(file, None)?;
    if let Some(base) = locate(folder, "base.hocon") {
        merge(&mut draft.config, parse(&base, None)?);
    }
    let stored =
        format!("{}/configs/cluster.hocon", main["node"]["data_dir"].as_str().unwrap_or("data"));
    match (export.and_then(|export| export.file("cluster.hocon")), locate(folder, &stored)) {
        (Some(bytes), _) => merge(
            &mut draft.config,
            parse(Path::new("cluster.hocon"), Some(&spanmq_text::decode(&bytes)?))?,
        ),
        (None, Some(path)) => merge(&mut draft.config, parse(&path, None)?),
        (None, None) => {
            draft.note(
                Level::Action,
                "cluster.hocon",
                "not found, so settings made in the dashboard are missing; pass --export",
            );
            // The missing `cluster.hocon` may define authenticators, so refuse anonymous clients.
            draft.set("allow_anonymous", false);
        }
    }
    merge(&mut draft.config, main);
    Ok(())
}

fn listeners(draft: &mut Draft) {
    for (kind, port) in [("ssl", 8883), ("ws", 8083), ("wss", 8084)] {
        let at = format!("listeners.{kind}.default");
        if draft.config["listeners"][kind]["default"].is_null() {
            draft.note(
                Level::Differs,
                at,
                "EMQX opens this listener by default, but SpanMQ does not; add it if clients use \
                 it",
            );
        } else if let Some(Value::Object(listener)) = draft.at(KeyPath::of(&at).segments()) {
            listener.entry("bind").or_insert(port.into());
        }
    }
}

/// The enabled entries of a list in EMQX's configuration, which may be written without brackets.
fn enabled(list: &Value) -> Vec<Value> {
    let mut entries = match list {
        Value::Array(entries) => entries.clone(),
        Value::Object(map) if map.keys().all(|key| key.parse::<u32>().is_ok()) => {
            map.values().cloned().collect()
        }
        single => vec![single.clone()],
    };
    entries.retain(|entry| {
        entry.is_object() && entry["enable"] != false && entry["enable"] != "false"
    });
    entries
}

fn service(draft: &mut Draft, entry: &mut Value) {
    let Some(url) = entry["url"].as_str().or(entry["endpoint"].as_str()) else { return };
    if !url.starts_with("https") {
        entry["ssl"].take();
    } else if entry["ssl"]["verify"].is_null() {
        draft.note(
            Level::Differs,
            "ssl.verify",
            "the certificate of an HTTPS service is verified; set ssl.cacertfile for a private CA",
        );
    }
    if let Some(tls) = entry["ssl"].as_object_mut() {
        tls.retain(|_, value| value != "");
    }
    if entry["url"].is_string() {
        draft.note(
            Level::Differs,
            "pool_size",
            "requests are not pipelined; size the pool as requests per second times response time",
        );
    }
}

const LENIENT_TOKENS: &str = "JWT logins have `strict_claims = false`, so that, as in EMQX, a token \
     logs in under any username and for any audience unless `verify_claims` prevents it; set it to \
     true once each token proves its username, and `verify_claims` has its `aud`";

fn authentication(draft: &mut Draft, export: Option<&Export>) -> anyhow::Result<()> {
    let mut chain = enabled(&draft.config["authentication"]);
    if chain.is_empty() && draft.config["allow_anonymous"].is_null() {
        draft.set("allow_anonymous", true);
        draft.note(Level::Action, "authentication", "none is enabled, so allow_anonymous = true lets everyone connect; check that you want this");
    } else if chain.is_empty() {
        draft.note(
            Level::Action,
            "authentication",
            "none was found; add users, or set allow_anonymous = true",
        );
    }
    for entry in &mut chain {
        service(draft, entry);
        if entry["mechanism"] == "jwt" {
            entry["deny_after_expire"] = true.into();
            entry["strict_claims"] = false.into();
            draft.note(Level::Action, "authentication", LENIENT_TOKENS);
        }
        match export {
            _ if entry["backend"] != BUILT_IN || entry["mechanism"] == "scram" => {}
            Some(export) => {
                let users = export.users(draft, &entry["password_hash_algorithm"])?;
                entry["bootstrap_file"] =
                    draft.add_file("users.json", format!("{users:#}\n")).into();
                entry["bootstrap_type"] = "hash".into();
            }
            None => draft.note(Level::Action, "authentication", NO_EXPORT),
        }
    }
    draft.set("authentication", chain);
    Ok(())
}

fn authorization(draft: &mut Draft, export: Option<&Export>) -> anyhow::Result<()> {
    let given = match &draft.config["authorization"]["sources"] {
        Value::Null => vec![json!({ "type": "file", "path": "${EMQX_ETC_DIR}/acl.conf" })],
        list => enabled(list),
    };
    let mut sources = Vec::new();
    for mut entry in given {
        service(draft, &mut entry);
        if let Some(rules) = entry["rules"].as_str().filter(|_| entry["type"] == "file") {
            entry = draft.rule_file("acl.conf", rules);
        }
        match export {
            _ if entry["type"] != BUILT_IN => sources.push(entry),
            Some(export) => {
                entry["bootstrap_file"] = export.rules()?.write(draft).into();
                sources.push(entry);
            }
            None => {
                draft.note(Level::Action, "authorization.sources", NO_EXPORT);
                sources.push(draft.deny_all("type = built_in_database"));
            }
        }
    }
    draft.set("authorization.sources", sources);
    if draft.config["authorization"]["no_match"].is_null() {
        draft.note(
            Level::Action,
            "authorization.no_match",
            "not set, which means deny here and allow in EMQX 5; set it if your rules rely on that",
        );
    }
    Ok(())
}
