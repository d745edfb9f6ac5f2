//! Keeps the latest warnings and errors in memory for the support bundle, whatever the log level.

use std::collections::VecDeque;
use std::fmt;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

const WARNINGS_MAX: usize = 500;
/// The share of one log statement, so that a frequent warning does not evict the rare ones.
const PER_STATEMENT_MAX: usize = 25;
const FIELD_BYTES_MAX: usize = 1_024;

/// The event name of a warning whose fields may quote a file with secrets. Only its message is kept.
pub(crate) const QUOTES_FILE: &str = "quotes a file";

static RING: Mutex<Ring> = Mutex::new(Ring::new());

/// The kept warnings, oldest first, and the number of those that were evicted.
pub(crate) fn warnings() -> Value {
    RING.lock().to_json()
}

/// The layer that records warnings. Its filter chooses the levels.
pub(super) struct Recorder;

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        // Format before taking the lock, because a field's `Debug` may log.
        let line = line(event);
        RING.lock().push(event.metadata().callsite(), line);
    }
}

fn line(event: &Event<'_>) -> String {
    let (metadata, mut fields) = (event.metadata(), Fields(Map::new()));
    event.record(&mut fields);
    if metadata.name() == QUOTES_FILE {
        fields.0.retain(|name, _| name == "message");
    }
    let at = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    let (level, target) = (metadata.level().as_str(), metadata.target());
    json!({ "at": at, "level": level, "target": target, "fields": fields.0 }).to_string()
}

struct Fields(Map<String, Value>);

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().to_owned(), shortened(value).into());
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.record_str(field, &spanmq_text::with_causes(value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

/// Cuts between words, because a part of a URL or token could no longer be recognised as a secret.
fn shortened(text: &str) -> String {
    if text.len() <= FIELD_BYTES_MAX {
        return text.to_owned();
    }
    let start = &text[..text.floor_char_boundary(FIELD_BYTES_MAX)];
    format!("{} …", start.rsplit_once(' ').map_or("", |(words, _)| words))
}

struct Ring<K = Identifier> {
    /// Each warning as JSON, with its log statement.
    lines: VecDeque<(K, String)>,
    evicted: u64,
}

impl<K: PartialEq> Ring<K> {
    const fn new() -> Self {
        Self { lines: VecDeque::new(), evicted: 0 }
    }

    fn push(&mut self, statement: K, line: String) {
        let is_same = |(other, _): &(K, String)| *other == statement;
        let oldest = match self.lines.iter().filter(|it| is_same(it)).count() {
            PER_STATEMENT_MAX.. => self.lines.iter().position(is_same),
            _ => (self.lines.len() >= WARNINGS_MAX).then_some(0),
        };
        if let Some(position) = oldest {
            self.lines.remove(position);
            self.evicted += 1;
        }
        self.lines.push_back((statement, line));
    }

    fn to_json(&self) -> Value {
        let lines = self.lines.iter().filter_map(|(_, line)| serde_json::from_str(line).ok());
        json!({ "evicted": self.evicted, "data": lines.collect::<Vec<Value>>() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_warning_does_not_evict_a_rare_one() {
        let mut ring = Ring::<u8>::new();
        ring.push(0, "true".to_owned());
        (0..1_000).for_each(|number| ring.push(1, format!("{number}")));
        let kept = ring.to_json();
        assert_eq!((&kept["data"][0], &kept["data"][25]), (&json!(true), &json!(999)));
        assert_eq!(kept["evicted"], 975);
    }

    #[test]
    fn full_ring_evicts_its_oldest_warning() {
        let mut ring = Ring::<usize>::new();
        (0..=WARNINGS_MAX).for_each(|number| ring.push(number, format!("{number}")));
        assert_eq!((ring.lines.len(), ring.lines[0].0), (WARNINGS_MAX, 1));
    }

    #[test]
    fn long_field_is_cut_between_words() {
        assert_eq!(
            shortened(&format!("cannot use http://ann:{}@h", "ü".repeat(999))),
            "cannot use …"
        );
    }
}
