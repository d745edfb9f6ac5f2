//! Links to HTTP and Kafka: their flags, and their output in `link show`.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::terminal::table::cell;

#[derive(Debug, Default, clap::Args)]
pub(crate) struct SinkArgs {
    /// Topic for messages that an HTTP or Kafka link cannot deliver
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<String>,
    /// HTTP method [default: POST]
    #[arg(long, value_name = "METHOD")]
    http_method: Option<String>,
    /// HTTP header; the value may have placeholders, or be file://PATH on every node. May be repeated;
    /// an empty value removes the header
    #[arg(long, value_name = "NAME: VALUE", value_parser = header)]
    http_header: Vec<(String, String)>,
    /// Request body: ${payload}, or JSON with placeholders [default: all fields as JSON]
    #[arg(long, value_name = "TEMPLATE")]
    http_body: Option<String>,
    /// Maximum number of messages per request
    #[arg(long, value_name = "COUNT")]
    http_batch_size: Option<u32>,
    /// How the messages of a request are joined: as a JSON array, or one on each line
    /// [default: lines for batches of raw payloads, otherwise array]
    #[arg(long, value_name = "FORMAT", value_parser = ["array", "lines"])]
    http_batch_format: Option<String>,
    /// File with the secret for signing each request (HMAC); `-` reads standard input
    #[arg(long, value_name = "FILE")]
    pub(super) hmac_secret_file: Option<PathBuf>,
    /// Kafka topic; may have placeholders
    #[arg(long, value_name = "TEMPLATE")]
    kafka_topic: Option<String>,
    /// Key of each record [default: ${clientid}]
    #[arg(long, value_name = "TEMPLATE")]
    kafka_key: Option<String>,
    /// Value of each record: ${.} for all fields, or JSON with placeholders [default: ${payload}]
    #[arg(long, value_name = "TEMPLATE")]
    kafka_value: Option<String>,
    /// Compression of Kafka's record batches [default: none]
    #[arg(long, value_name = "CODEC", value_parser = ["none", "gzip", "snappy", "lz4"])]
    kafka_compression: Option<String>,
    /// SASL mechanism for logging in to Kafka with --username and the password [default: plain]
    #[arg(long, value_name = "MECHANISM", value_parser = ["plain", "scram-sha-256", "scram-sha-512"])]
    kafka_sasl: Option<String>,
}

impl SinkArgs {
    /// The name of a header that has two values. A link keeps one value for each name.
    pub(super) fn repeated_header(&self) -> Option<&str> {
        let mut seen = std::collections::HashSet::new();
        let mut names = self.http_header.iter().filter(|(_, value)| !value.is_empty());
        names.find(|(name, _)| !seen.insert(name)).map(|(name, _)| name.as_str())
    }

    /// The flags as a JSON merge patch for the link.
    pub(super) fn settings(&self, hmac_secret: Option<&str>) -> Value {
        let mut patch = json!({});
        let given = [
            ("http", "method", json!(self.http_method)),
            ("http", "body", json!(self.http_body)),
            ("http", "batch_size", json!(self.http_batch_size)),
            ("http", "batch_format", json!(self.http_batch_format)),
            ("http", "hmac_secret", json!(hmac_secret)),
            ("kafka", "topic", json!(self.kafka_topic)),
            ("kafka", "key", json!(self.kafka_key)),
            ("kafka", "value", json!(self.kafka_value)),
            ("kafka", "compression", json!(self.kafka_compression)),
            ("kafka", "sasl", json!(self.kafka_sasl)),
        ];
        for (section, field, value) in given.into_iter().filter(|(.., value)| !value.is_null()) {
            patch[section][field] = value;
        }
        for (name, value) in &self.http_header {
            patch["http"]["headers"][name] = json!(Some(value).filter(|value| !value.is_empty()));
        }
        if let Some(topic) = &self.dead_letter_topic {
            patch["dead_letter_topic"] = json!(Some(topic).filter(|topic| !topic.is_empty()));
        }
        patch
    }
}

fn header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once(':').ok_or("expected NAME: VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

pub(super) fn setting_lines(link: &Value) -> String {
    let (http, kafka) = (&link["http"], &link["kafka"]);
    let mut lines = String::new();
    if http.is_object() {
        let [method, body, batch] =
            ["method", "body", "batch_size"].map(|field| cell(&http[field]));
        let format = if http["batch_format"] == "lines" { ", one on each line" } else { "" };
        lines += &format!("  request   {method}, body {body}, messages at most: {batch}{format}\n");
    }
    if kafka.is_object() {
        let [topic, key, value] = ["topic", "key", "value"].map(|field| cell(&kafka[field]));
        lines += &format!("  record    topic {topic}, key {key}, value {value}\n");
    }
    if let Some(topic) = link.get("dead_letter_topic") {
        lines += &format!("  refused   published to {}\n", cell(topic));
    }
    lines
}
