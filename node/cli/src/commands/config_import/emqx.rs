//! Imports the configuration of EMQX 5 and 6. Most keys are the same in SpanMQ, so this merges
//! EMQX's files and variables, sets the defaults that differ, and adds the exported users and rules.

use std::path::Path;

use anyhow::anyhow;
use serde_json::{Value, json};
use spanmq_config::{Environment, KeyPath, emqx_rules};

use super::draft::{Draft, LINES_LISTED, Level, merge};
use super::export::Export;
use super::{locate, variables};

pub(super) const NO_EXPORT: &str = "the built-in database is not imported; run `emqx ctl data export` and pass the file with --export";
const BUILT_IN: &str = "built_in_database";
const REWRITTEN: &str = "rewritten in a copy, because a literal %u or %c, or a security profile, \
    would mean something else here; it allows no more than in EMQX";
const UNFILLED: &str = "a rule does not match if the client's value for a placeholder is missing or \
    has `/`, `+` or `#`, while EMQX's hardened profile denied the request; check the later rules";
/// Keys that are specific to the old installation and are not imported, with their report notes.
const NOT_IMPORTED: [(&str, Level, &str); 6] = [
    (
        "cluster.links",
        Level::Action,
        "add each link with `spanmq link add NAME --server HOST:PORT`, and configure the new \
         cluster's name at the remote",
    ),
    ("cluster", Level::Dropped, "set by the flags of `spanmq start` on each node"),
    ("node.name", Level::Dropped, "set by the flags of `spanmq start` on each node"),
    ("node.data_dir", Level::Dropped, "set by the flags of `spanmq start` on each node"),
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
    let mut environment = variables::environment(folder)?;
    if export.as_ref().map(Export::is_hardened).transpose()? == Some(true) {
        environment.harden();
    }
    read_layers(&mut draft, file, folder, export.as_ref(), &environment)?;
    let files = draft.config.take();
    draft.config = variables::apply(&mut draft, files, &environment)?;
    draft.is_hardened = environment.is_hardened();
    for (key, level, advice) in NOT_IMPORTED {
        let value = draft.at(KeyPath::of(key).segments()).map(Value::take);
        if value.is_some_and(|value| !value.is_null() && value != json!([])) {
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
    let exported = |path: &str| export.as_ref()?.file(path);
    let original = |path: &str| std::fs::read(locate(folder, path)?).ok();
    rule_files(&mut draft, |path| match keep_paths {
        true => original(path).or_else(|| exported(path)),
        false => exported(path).or_else(|| original(path)),
    });
    Ok(draft.finish(folder, keep_paths, exported))
}

/// Sets the options that make a node behave like EMQX, and reports the remaining differences.
pub(super) fn same_behaviour(draft: &mut Draft) {
    draft.set("authorization.denied_will", "drop");
    draft.set("mqtt.cert_subject_format", "emqx");
    // A written `mqtt.max_session_expiry_interval` replaces the first later, when it is renamed.
    for key in ["session_expiry", "message_expiry"] {
        if draft.config["limits"][key].is_null() {
            draft.set(&format!("limits.{key}"), "infinity");
        }
    }
    if draft.config["mqtt"]["session_expiry_interval"].is_null() {
        draft.note(
            Level::Differs,
            "mqtt.session_expiry_interval",
            "not set, so the session of an MQTT 3.1.1 client lasts 30 days instead of 2 hours",
        );
    }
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
    environment: &Environment,
) -> anyhow::Result<()> {
    let parse = |file: &Path, text: Option<&str>| {
        let read = |path: &Path| {
            text.filter(|_| path == file)
                .map_or_else(|| spanmq_text::read(path), |text| Ok(text.to_owned()))
        };
        spanmq_config::document(file, environment.variables(), read)
            .map_err(|error| anyhow!("{error}"))
    };
    let main = parse(file, None)?;
    if let Some(base) = locate(folder, "base.hocon") {
        merge(&mut draft.config, parse(&base, None)?);
    }
    let of_variable = environment.keys().into_iter().rfind(|(key, _)| key == "node.data_dir");
    let data_dir = of_variable.as_ref().map(|(_, text)| text.trim_matches('"'));
    let data_dir = data_dir.or(main["node"]["data_dir"].as_str()).unwrap_or("data");
    let stored = format!("{data_dir}/configs/cluster.hocon");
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
        draft.note(Level::Action, "authentication", "none is enabled, so allow_anonymous = true lets everyone connect; check that you want this, and that the import had all of EMQX's variables");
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
    set_chain(draft, chain);
    Ok(())
}

const LENIENT_CLIENT_IDS: &str = "users by client ID have `strict_claims = false`, so that, as in EMQX, \
     each may send any username and gets its rights; set it to true unless rules grant by username";

/// Sets the authenticators, so that they admit the same clients as in EMQX.
pub(super) fn set_chain(draft: &mut Draft, mut chain: Vec<Value>) {
    let is_by_client_id =
        |entry: &Value| entry["user_id_type"] == "clientid" && entry["bootstrap_file"].is_string();
    for entry in chain.iter_mut().filter(|entry| is_by_client_id(entry)) {
        entry["strict_claims"] = false.into();
        draft.note(Level::Action, "authentication", LENIENT_CLIENT_IDS);
    }
    // EMQX takes only the name from a certificate, and still asks its authenticators.
    let name_from = draft.config["mqtt"]["peer_cert_as_username"].as_str();
    if !chain.is_empty() && name_from.is_some_and(|it| it != "disabled") {
        draft.set("mqtt.peer_cert_as_login", false);
    }
    draft.set("authentication", chain);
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
            let rules = same_rules(draft, "acl.conf", rules).unwrap_or_else(|| rules.to_owned());
            entry = draft.rule_file("acl.conf", &rules);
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

/// Replaces each rule file that SpanMQ would read differently by a converted copy.
fn rule_files(draft: &mut Draft, read: impl Fn(&str) -> Option<Vec<u8>>) {
    draft.convert_rule_files(read, |draft, name, rules| {
        let rules = same_rules(draft, name, rules)?;
        Some(draft.rule_file(name, &rules))
    });
}

/// Rewrites the rules so that they mean what they meant in EMQX. Returns `None` if they already do.
fn same_rules(draft: &mut Draft, name: &str, rules: &str) -> Option<String> {
    if draft.is_hardened && emqx_rules::topics(rules).iter().any(|it| it.contains("${")) {
        draft.note(Level::Action, name, UNFILLED);
    }
    let differences = emqx_rules::differences(rules, draft.is_hardened);
    for difference in differences.iter().take(LINES_LISTED) {
        draft.note(Level::Differs, format!("{name}:{}", difference.line), REWRITTEN);
    }
    (!differences.is_empty()).then(|| emqx_rules::rewritten(rules, &differences))
}
