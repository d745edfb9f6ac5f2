//! The result of an import before it is written: settings, files, and the notes of the report.

use std::collections::BTreeMap;

use serde_json::{Value, json};

pub(super) const CONFIG: &str = "spanmq.conf";
pub(super) const REPORT: &str = "report.md";
const DENY_ALL: &str =
    "%% Stands in for rules that could not be imported; see report.md.\n{deny, all}.\n";
/// Maximum number of lines of rule files that one note of the report lists.
pub(super) const LINES_LISTED: usize = 20;

/// The sections of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Action,
    Differs,
    Dropped,
}

pub(super) struct Draft {
    pub(super) config: Value,
    pub(super) closes_listeners: bool,
    /// Whether EMQX ran with its hardened security profile.
    pub(super) is_hardened: bool,
    files: BTreeMap<String, Vec<u8>>,
    /// Level, subjects and advice of each report line. Subjects with the same advice share a line.
    /// Notes never include setting values, which may be secrets.
    notes: Vec<(Level, Vec<String>, String)>,
}

impl Draft {
    pub(super) fn new() -> Self {
        Self {
            config: json!({}),
            closes_listeners: false,
            is_hardened: false,
            files: BTreeMap::new(),
            notes: Vec::new(),
        }
    }

    pub(super) fn note(&mut self, level: Level, subject: impl ToString, advice: &str) {
        let subject = format!("`{}`", subject.to_string());
        match self.notes.iter_mut().find(|note| note.0 == level && note.2 == advice) {
            Some((_, subjects, _)) if subjects.contains(&subject) => {}
            Some((_, subjects, _)) => subjects.push(subject),
            None => self.notes.push((level, vec![subject], advice.to_owned())),
        }
    }

    /// Sets the value of a dotted key; sections are merged.
    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        merge(
            &mut self.config,
            key.rsplit('.').fold(value.into(), |value, key| json!({ key: value })),
        );
    }

    /// The draft's configuration value at a key path. List indexes in the path start at 1.
    pub(super) fn at(&mut self, path: &[String]) -> Option<&mut Value> {
        path.iter().try_fold(&mut self.config, |value, key| match value {
            Value::Array(items) => items.get_mut(key.parse::<usize>().ok()?.checked_sub(1)?),
            value => value.get_mut(key),
        })
    }

    /// Adds a file and returns its name, which gets a numeric prefix if the name is taken.
    pub(super) fn add_file(&mut self, name: &str, content: impl Into<Vec<u8>>) -> String {
        let (content, mut unique) = (content.into(), name.to_owned());
        while self.files.get(&unique).is_some_and(|other| *other != content)
            || [CONFIG, REPORT].contains(&&*unique)
        {
            unique = format!("{}-{unique}", self.files.len());
        }
        self.files.insert(unique.clone(), content);
        unique
    }

    pub(super) fn has_file(&self, name: &str) -> bool {
        self.files.contains_key(name)
    }

    /// Adds report notes for the imported rules that have no effect: those with the condition
    /// `{security_profile, legacy}`, and those for a shared subscription.
    pub(super) fn note_ineffective_rules(&mut self) {
        let is_legacy = |rule: &str| rule.contains("security_profile") && rule.contains("legacy");
        for place in self.places(|rule| !self.is_hardened && is_legacy(rule)) {
            let advice = "`{security_profile, legacy}` matches no client in SpanMQ, so EMQX's default \
                 rules deny everything to remote clients; replace it with `all` if EMQX ran with \
                 that profile, which is its default";
            self.note(Level::Action, place, advice);
        }
        let starts = ["\"$share/", "\"$queue/", "\"eq $share/", "\"eq $queue/"];
        let shared = self.places(|rule| starts.iter().any(|start| rule.contains(start)));
        for place in shared.into_iter().take(LINES_LISTED) {
            let advice = "a rule for $share/GROUP/FILTER or $queue/FILTER is kept, but neither allows \
                 nor denies a subscription; the rules for FILTER decide";
            self.note(Level::Differs, place, advice);
        }
    }

    /// The lines of the imported files for which `is_wanted` holds without their comment.
    fn places(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
        let mut places = Vec::new();
        for (name, content) in &self.files {
            let text = String::from_utf8_lossy(content);
            let lines = (1_usize..).zip(text.lines());
            let found = lines.filter(|(_, line)| line.split('%').next().is_some_and(&is_wanted));
            places.extend(found.map(|(number, _)| format!("{name}:{number}")));
        }
        places
    }

    /// Adds a rule file and returns the `authorization.sources` entry for it.
    pub(super) fn rule_file(&mut self, name: &str, rules: &str) -> Value {
        json!({ "type": "file", "path": self.add_file(name, rules) })
    }

    /// Calls `convert` with the name and text of each rule file that a source refers to. It may
    /// return another source. `finish` reports the files that `read` does not find.
    pub(super) fn convert_rule_files(
        &mut self,
        read: impl Fn(&str) -> Option<Vec<u8>>,
        convert: impl Fn(&mut Self, &str, &str) -> Option<Value>,
    ) {
        let sources = self.config["authorization"]["sources"].as_array();
        let mut sources = sources.cloned().unwrap_or_default();
        for source in &mut sources {
            let Some(path) = source["path"].as_str().filter(|path| !self.has_file(path)) else {
                continue;
            };
            let bytes = read(path.trim_start_matches("file://"));
            let rules = bytes.and_then(|bytes| spanmq_text::decode(&bytes).ok());
            let name = path.rsplit(['/', '\\']).next().unwrap_or(path);
            if let Some(converted) = rules.and_then(|rules| convert(self, name, &rules)) {
                source["path"] = converted["path"].clone();
            }
        }
        self.set("authorization.sources", sources);
    }

    /// Returns an authorization source that denies everything, to replace one that cannot be
    /// imported. Without it, the later sources might allow too much.
    pub(super) fn deny_all(&mut self, subject: impl ToString) -> Value {
        self.note(
            Level::Action,
            subject,
            "replaced by deny-all.conf, which denies everything until you put your rules there",
        );
        self.rule_file("deny-all.conf", DENY_ALL)
    }

    /// Makes `finish` disable all listeners in the generated configuration. Used when an access
    /// restriction that applies to all clients cannot be imported.
    pub(super) fn close_listeners(&mut self, subject: impl ToString, advice: &str) {
        self.note(Level::Action, subject, advice);
        self.closes_listeners = true;
    }

    /// Writes the ban file. The columns are `as`, `who`, `by`, `reason`, `at` and `until`.
    pub(super) fn add_bans(&mut self, bans: &[[String; 6]]) -> anyhow::Result<()> {
        // Quotes keep the spaces around a name.
        let mut file =
            csv::WriterBuilder::new().quote_style(csv::QuoteStyle::Always).from_writer(Vec::new());
        file.write_record(["as", "who", "by", "reason", "at", "until"])?;
        bans.iter().try_for_each(|ban| file.write_record(ban))?;
        if !bans.is_empty() {
            let name = self.add_file("banned.csv", file.into_inner()?);
            self.set("banned.bootstrap_file", name);
        }
        Ok(())
    }

    pub(super) fn report(&self) -> String {
        let mut text = String::new();
        for (level, title) in [
            (Level::Action, "Needs your action"),
            (Level::Differs, "Works differently"),
            (Level::Dropped, "Not needed"),
        ] {
            let notes = self.notes.iter().filter(|note| note.0 == level);
            let lines: String = notes
                .map(|(_, subjects, advice)| format!("- {}: {advice}\n", subjects.join(", ")))
                .collect();
            if !lines.is_empty() {
                text += &format!("## {title}\n{lines}\n");
            }
        }
        text
    }

    pub(super) fn config_text(&self) -> String {
        format!(
            "# Written by `spanmq config import FILE`; report.md lists what was left out.\n{}",
            fields(&self.config, "")
        )
    }

    pub(super) fn take_files(&mut self) -> BTreeMap<String, Vec<u8>> {
        self.files.insert(CONFIG.into(), self.config_text().into());
        std::mem::take(&mut self.files)
    }
}

/// Merges like HOCON: sections field by field, while all other values are replaced.
pub(super) fn merge(base: &mut Value, over: Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            over.into_iter()
                .for_each(|(key, value)| merge(base.entry(key).or_insert(Value::Null), value));
        }
        (base, over) => *base = over,
    }
}

/// Quotes a string in the syntax of rule files.
pub(super) fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Whether a setting was removed: it is null, or a section whose fields were all removed.
fn is_removed(value: &Value) -> bool {
    value.is_null()
        || value
            .as_object()
            .is_some_and(|fields| !fields.is_empty() && fields.values().all(is_removed))
}

fn fields(section: &Value, indent: &str) -> String {
    let fields = section.as_object().into_iter().flatten().filter(|(_, value)| !is_removed(value));
    let lines = fields.map(|(key, value)| {
        let is_bare = !["", "include"].contains(&&**key)
            && key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let key = if is_bare { key.clone() } else { json!(key).to_string() };
        format!(
            "{indent}{key}{}{}\n",
            if value.is_object() { " " } else { " = " },
            hocon(value, indent)
        )
    });
    lines.collect()
}

fn hocon(value: &Value, indent: &str) -> String {
    match value {
        Value::Object(_) => format!("{{\n{}{indent}}}", fields(value, &format!("{indent}  "))),
        Value::Array(items) => {
            let items = items.iter().filter(|item| !item.is_null()).map(|item| hocon(item, indent));
            format!("[{}]", items.collect::<Vec<_>>().join(", "))
        }
        scalar => scalar.to_string(),
    }
}
