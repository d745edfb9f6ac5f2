//! The settings of a link, from flags and files.

use std::path::Path;

use serde_json::{Map, Value, json};
use spanmq_link_protocol::config::merge;

use super::{Inbound, Settings};
use crate::Exit;
use crate::terminal::failure::Failure;
use crate::terminal::yaml;

/// The link settings from the file, overridden by the flags.
pub(crate) fn settings(given: &Settings) -> Result<Map<String, Value>, Failure> {
    let mut link = Value::Object(from_file(given)?);
    merge(&mut link, &Value::Object(from_flags(given)?));
    Ok(link.as_object().cloned().unwrap_or_default())
}

pub(crate) fn from_file(given: &Settings) -> Result<Map<String, Value>, Failure> {
    given.file.as_deref().map_or_else(|| Ok(Map::new()), object)
}

pub(crate) fn from_flags(given: &Settings) -> Result<Map<String, Value>, Failure> {
    let mut link = given.budget.settings();
    link.extend(of_sink(given)?);
    link.extend(given.region.settings().map(|region| ("region".to_owned(), region)));
    let mut set = |field: &str, value: Value| link.insert(field.to_owned(), value);
    for (field, value) in [
        ("server", &given.server),
        ("clientid", &given.clientid),
        ("username", &given.username),
        ("protocol", &given.protocol),
        ("local_prefix", &given.local_prefix),
        ("remote_prefix", &given.remote_prefix),
        ("retained", &given.retained),
        ("compression", &given.compression),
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
    for (field, flag) in [("transit", given.transit), ("allow_trace", given.allow_trace)] {
        if let Some(flag) = flag {
            set(field, json!(flag));
        }
    }
    let mqtt = present(&[
        ("version", &given.mqtt_version),
        ("websocket_path", &given.websocket_path),
        ("state_topic", &given.state_topic),
    ]);
    if !mqtt.is_empty() {
        set("mqtt", mqtt.into());
    }
    if let Some(path) = &given.password_file {
        set("password", json!(read(path)?.trim_end_matches(['\r', '\n'])));
    }
    let mut ssl = of_ssl(given);
    if given.tls.is_some() || !ssl.is_empty() {
        ssl.insert("enable".to_owned(), json!(given.tls.unwrap_or(true)));
        set("ssl", ssl.into());
    }
    if !given.inbound.is_empty() {
        // The flags replace the whole inbound rule, so clear the fields that they do not set.
        let mut rule: Map<String, Value> =
            Inbound::FIELDS.iter().map(|field| ((*field).to_owned(), Value::Null)).collect();
        rule.extend(given.inbound.iter().map(|part| (part.field.to_owned(), json!(part.value))));
        set("inbound", rule.into());
    }
    Ok(link)
}

fn of_ssl(given: &Settings) -> Map<String, Value> {
    let files = [
        ("cacertfile", &given.cacertfile),
        ("certfile", &given.certfile),
        ("keyfile", &given.keyfile),
    ];
    let mut ssl = present(&files);
    if !given.alpn.is_empty() {
        ssl.insert("alpn".to_owned(), json!(given.alpn));
    }
    ssl
}

fn of_sink(given: &Settings) -> Result<Map<String, Value>, Failure> {
    if let Some(name) = given.sink.repeated_header() {
        let what = format!("--http-header: {name:?} is given twice; join its values with a comma");
        return Err(Failure::new(Exit::Usage, what));
    }
    let secret = given.sink.hmac_secret_file.as_deref().map(read).transpose()?;
    let patch = given.sink.settings(secret.as_deref().map(str::trim_end));
    Ok(patch.as_object().cloned().unwrap_or_default())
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
    let text = read(path)?;
    let parsed = match text.trim_start().starts_with('{') {
        true => serde_json::from_str(&text).map_err(Into::into),
        false => yaml::parse(&text),
    };
    let why = match parsed {
        Ok(Value::Object(settings)) => return Ok(settings),
        Ok(_) => String::new(),
        Err(error) => format!(": {error}"),
    };
    let what = format!("{}: a YAML or JSON object is needed{why}", path.display());
    Err(Failure::new(Exit::Failed, what))
}
