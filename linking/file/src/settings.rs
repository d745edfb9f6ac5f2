//! The JSON form of a link as a flat list of settings.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spanmq_link_protocol::config::{LinkConfig, Reveal, merge};

/// The settings of a link by dotted name, each with its path. A list is one setting.
#[derive(Clone, Default)]
pub(crate) struct Settings(BTreeMap<String, (Vec<String>, Value)>);

impl Settings {
    /// The settings that are written in `json`.
    pub(crate) fn written(json: &Value) -> Self {
        let mut settings = Self::default();
        settings.add(Vec::new(), json);
        settings
    }

    /// All settings of `link`, with their defaults and in their usual spelling.
    pub(crate) fn of(link: &LinkConfig) -> Self {
        Self::written(&link.to_json(Reveal::Stored))
    }

    fn add(&mut self, path: Vec<String>, json: &Value) {
        match json {
            Value::Null => {}
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.add(path.iter().chain([name]).cloned().collect(), field);
                }
            }
            value => drop(self.0.insert(path.join("."), (path, value.clone()))),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.0.iter().map(|(name, (_, value))| (name.as_str(), value))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name).map(|(_, value)| value)
    }

    /// Gives a setting the value that it has in `other`, or removes it if it has none there.
    pub(crate) fn take_from(&mut self, other: &Self, name: &str) {
        self.0.remove(name);
        self.0.extend(other.0.get(name).map(|setting| (name.to_owned(), setting.clone())));
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut link = json!({});
        for (path, value) in self.0.values() {
            let nested =
                path.iter().rev().fold(value.clone(), |inner, name| json!({ name: inner }));
            merge(&mut link, &nested);
        }
        link
    }
}
