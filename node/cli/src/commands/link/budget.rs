//! Traffic classes and the traffic cap: their flags, and their output in `link show`.

use serde_json::{Map, Value, json};
use spanmq_link_protocol::config::DEFAULT_CLASS;
use spanmq_link_protocol::line::{size, time};

use crate::terminal::out;
use crate::terminal::table::{cell, items, table};

const FLAGS: [&str; 3] = ["latest", "live_first", "exempt"];

#[derive(Debug, Default, clap::Args)]
pub(crate) struct BudgetArgs {
    /// A traffic class: NAME,topic=FILTER with any of topic=FILTER, priority=0..9, max_age=TIME,
    /// buffer_share=N%, latest, live_first, exempt. May be repeated; a message belongs to the first
    /// class that matches. Replaces all existing classes
    #[arg(long = "class", value_name = "CLASS", value_parser = class)]
    classes: Vec<Value>,
    /// Remove all classes; their messages are still sent
    #[arg(long, conflicts_with = "classes")]
    no_classes: bool,
    /// Maximum send rate of all nodes together, such as 50KB/s; or `off`
    #[arg(long, value_name = "RATE")]
    cap_rate: Option<String>,
    /// Data volume after which only exempt classes are sent, such as 20MB/day or 500MB/month; or
    /// `off`
    #[arg(long, value_name = "VOLUME")]
    cap_volume: Option<String>,
    /// Day of the month (UTC) on which a monthly volume is reset [default: 1]
    #[arg(long, value_name = "DAY", value_parser = clap::value_parser!(u8).range(1..=28))]
    cap_reset_day: Option<u8>,
}

impl BudgetArgs {
    /// The flags as fields of a JSON merge patch for the link.
    pub(super) fn settings(&self) -> Map<String, Value> {
        let mut cap = Map::new();
        for (field, text) in [("rate", &self.cap_rate), ("volume", &self.cap_volume)] {
            let value = text.as_ref().map(|text| json!(Some(text).filter(|it| *it != "off")));
            cap.extend(value.map(|value| (field.to_owned(), value)));
        }
        let is_not_monthly = self.cap_volume.as_ref().is_some_and(|it| !it.ends_with("/month"));
        if self.cap_reset_day.is_some() || is_not_monthly {
            cap.insert("reset_day".to_owned(), json!(self.cap_reset_day));
        }
        let classes = (self.no_classes || !self.classes.is_empty()).then(|| json!(self.classes));
        let all = [("classes", classes), ("cap", (!cap.is_empty()).then(|| cap.into()))];
        all.into_iter().filter_map(|(field, value)| Some((field.to_owned(), value?))).collect()
    }
}

/// Parses the syntax of `--class`. The node validates the values.
fn class(text: &str) -> Result<Value, String> {
    let mut parts = text.split(',').map(str::trim);
    let (name, mut topics) = (parts.next().filter(|name| !name.contains('=')), Vec::new());
    let mut class = json!({ "name": name });
    for part in parts {
        let (key, value) = part.split_once('=').map_or((part, None), |(key, it)| (key, Some(it)));
        match (key.replace('-', "_").as_str(), value) {
            ("topic", Some(filter)) => topics.push(filter),
            (key @ ("priority" | "max_age" | "buffer_share"), Some(value)) => {
                class[key] = json!(value)
            }
            (key, None) if FLAGS.contains(&key) => class[key] = json!(true),
            _ => {
                return Err(format!(
                    "{part:?} is not one of topic=FILTER, priority=N, max_age=TIME, \
                     buffer_share=N%, {}",
                    FLAGS.join(", ")
                ));
            }
        }
    }
    if name.is_none() || topics.is_empty() {
        return Err(
            "begin with the name and a filter, as in alarms,topic=alarm/#,priority=9".into()
        );
    }
    class["topics"] = json!(topics);
    Ok(class)
}

/// Formats a class in the syntax of `--class`.
pub(super) fn described(class: &Value) -> String {
    let topics = items(&class["topics"]).iter().map(|filter| format!("topic={}", cell(filter)));
    let values = ["priority", "max_age", "buffer_share"].into_iter();
    let values = values.filter_map(|key| Some(format!("{key}={}", cell(class.get(key)?))));
    let flags = FLAGS.into_iter().filter(|flag| class[flag] == true).map(str::to_owned);
    Vec::from_iter([cell(&class["name"])].into_iter().chain(topics).chain(values).chain(flags))
        .join(",")
}

/// The `class` and `cap` lines of `link show`.
pub(super) fn setting_lines(link: &Value) -> String {
    let classes =
        items(&link["classes"]).iter().map(|it| format!("  class     {}\n", described(it)));
    let cap = ["rate", "volume"].into_iter().filter_map(|field| link["cap"].get(field).map(cell));
    let cap = Some(Vec::from_iter(cap).join(", ")).filter(|text| !text.is_empty());
    classes.chain(cap.map(|text| format!("  cap       {text}\n"))).collect()
}

/// Prints the backlog and traffic counters of the link and of each of its classes.
pub(super) fn print_traffic(metrics: &Value) {
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let row = |name: String, buffer: &Value, counts: [u64; 3], ratio: &Value| {
        let ([sent, dropped, line_bytes], waiting) = (counts, number(&buffer["messages"]));
        let drains = buffer["drain_s"].as_u64().map_or_else(|| "not shrinking".to_owned(), time);
        let if_waiting = |text| if waiting > 0 { text } else { "-".to_owned() };
        vec![
            name,
            format!("{waiting} ({})", size(number(&buffer["bytes"]))),
            if_waiting(time(number(&buffer["lag_ms"]) / 1_000)),
            if_waiting(drains),
            sent.to_string(),
            dropped.to_string(),
            size(line_bytes),
            ratio.as_f64().map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.1}:1")),
        ]
    };
    let classes = items(&metrics["classes"]).iter().map(|class| {
        let dropped = ["dropped_expired", "dropped_queue_full", "dropped_replaced"];
        let dropped = dropped.iter().map(|field| number(&class[field])).sum();
        let counts = [number(&class["sent"]), dropped, number(&class["line_bytes"])];
        row(cell(&class["name"]), &class["buffer"], counts, &class["compression_ratio"])
    });
    let (forwarding, line) = (&metrics["forwarding"], &metrics["line"]);
    let dropped = number(&forwarding["dropped"]) + number(&forwarding["failed"]);
    let counts = [number(&forwarding["success"]), dropped, number(&line["sent"])];
    let name = if classes.len() == 0 { DEFAULT_CLASS } else { "(link)" };
    let all = row(name.to_owned(), &metrics["buffer"], counts, &line["compression_ratio"]);
    out::print("\n");
    let header = [
        "CLASS",
        "WAITING",
        "OLDEST",
        "DRAINS IN",
        "SENT",
        "DROPPED",
        "ON THE LINE",
        "COMPRESSION",
    ];
    table(&header, classes.chain([all]));
    if let Some(line) = buffer_line(&metrics["buffer"]) {
        out::print(format!("\n{line}\n"));
    }
    if let Some(volume) = metrics.get("volume") {
        let [used, limit] = ["used", "limit"].map(|field| number(&volume[field]));
        let resets_at = std::time::Duration::from_millis(number(&volume["resets_at_ms"]));
        let resets_at = humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + resets_at);
        let (percent, used) = (used.saturating_mul(100) / limit.max(1), size(used));
        out::print(format!("\nVolume: {percent} % used ({used}); resets at {resets_at}\n"));
    }
}

/// The buffer's size, limit and memory, and when it is full.
fn buffer_line(buffer: &Value) -> Option<String> {
    let bytes = |field: &str| buffer[field].as_u64().map(size);
    let limit = bytes("limit_bytes").map(|it| format!(" of {it}")).unwrap_or_default();
    let full = match buffer["full_in_s"].as_u64() {
        None => String::new(),
        Some(0) => "; full".to_owned(),
        Some(seconds) => format!("; full in about {}", time(seconds)),
    };
    let (used, memory) = (bytes("bytes")?, bytes("memory_bytes")?);
    Some(format!("Buffer: {used}{limit}, using {memory} of memory{full}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_line_shows_the_limit_and_when_it_is_reached() {
        let mut buffer = json!({ "bytes": 500, "memory_bytes": 20 });
        assert_eq!(buffer_line(&buffer).unwrap(), "Buffer: 500 B, using 20 B of memory");
        (buffer["limit_bytes"], buffer["full_in_s"]) = (json!(900), json!(600));
        let line = "Buffer: 500 B of 900 B, using 20 B of memory; full in about 10 min";
        assert_eq!(buffer_line(&buffer).unwrap(), line);
        buffer["full_in_s"] = json!(0);
        assert!(buffer_line(&buffer).unwrap().ends_with("; full"));
    }

    #[test]
    fn class_flag_round_trips_and_bad_syntax_is_rejected() {
        let text = "data,topic=a/#,topic=b/+,priority=2,max_age=6h,buffer_share=50%,live_first";
        assert_eq!(class(text).map(|class| described(&class)).as_deref(), Ok(text));
        for wrong in ["topic=a/#", "data", "data,a/#", "data,topic=a,latest=false"] {
            assert!(class(wrong).is_err(), "{wrong}");
        }
    }
}
