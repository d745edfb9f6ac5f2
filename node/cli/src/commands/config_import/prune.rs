//! Removes from a draft what the configuration loader would refuse or ignore, with the loader's own
//! explanations, and copies the files that the rest names.

use serde_json::{Value, json};
use spanmq_config::{Inputs, KeyPath, Problem, Warning, load};

use super::draft::{CONFIG, Draft, Level};

/// A renamed section is looked at again, so it takes more than one pass.
const PASSES: usize = 3;
/// Without these a listener would admit more than it did, or could not start.
const LISTENER_GUARDS: [&str; 13] = [
    "bind",
    "crlfile",
    "mountpoint",
    "access_rules",
    "authentication",
    "enable_crl_check",
    "verify",
    "fail_if_no_peer_cert",
    "verify_peer_ext_key_usage",
    "check_origin_enable",
    "cacertfile",
    "certfile",
    "keyfile",
];
const FILE_KEYS: [&str; 7] =
    ["crlfile", "cacertfile", "certfile", "keyfile", "path", "bootstrap_file", "public_key"];
pub(super) const DISABLED: &str =
    "disabled because of a setting that is listed here; review it, then set enable = true";

impl Draft {
    /// `fetch` returns the content of a file that the old configuration names.
    pub(super) fn finish(mut self, fetch: impl Fn(&str) -> Option<Vec<u8>>) -> Self {
        (0..PASSES).for_each(|_| self.prune());
        let mut named = Vec::new();
        named_files(&self.config, &KeyPath::root(), &mut named);
        named.retain(|(_, path)| !self.has_file(path));
        for (key, value) in named {
            let path = value.trim_start_matches("file://");
            let Some(content) = fetch(path) else {
                self.note(
                    Level::Action,
                    &key,
                    &format!(
                        "cannot read {path}; put it next to the imported file and import again"
                    ),
                );
                self.remove(&key);
                continue;
            };
            let name = self.add_file(path.rsplit(['/', '\\']).next().unwrap_or(path), content);
            if let Some(slot) = self.at(key.segments()) {
                *slot = format!("{}{name}", &value[..value.len() - path.len()]).into();
            }
        }
        if self.closes_listeners {
            self.disable_listeners();
        }
        self
    }

    fn disable_listeners(&mut self) {
        let kinds = self.config["listeners"].as_object().into_iter().flatten();
        let of_kind = |(kind, all): (&String, &Value)| {
            let names = all.as_object().into_iter().flatten().filter(|(_, it)| it.is_object());
            Vec::from_iter(names.map(|(name, _)| format!("listeners.{kind}.{name}")))
        };
        let mut all: Vec<_> = kinds.flat_map(of_kind).collect();
        all.extend(
            self.config["listeners"]["tcp"].is_null().then(|| "listeners.tcp.default".to_owned()),
        );
        for at in all {
            self.set(&format!("{at}.enable"), false);
            self.note(Level::Action, at, DISABLED);
        }
    }

    fn prune(&mut self) {
        let (inputs, text) =
            (Inputs { file: Some(CONFIG.into()), ..Inputs::default() }, self.config_text());
        let (errors, warnings) = match load(&inputs, |_| Ok(text.clone())) {
            Ok(loaded) => (Vec::new(), loaded.warnings),
            Err(found) => (found.errors, found.warnings),
        };
        for warning in warnings {
            let Warning::Ignored { keys, reason, .. } = warning else { continue };
            for key in keys {
                self.at(key.segments()).map(Value::take);
                self.note(Level::Dropped, key, reason);
            }
        }
        for error in errors {
            let (keys, advice) = match error.problem {
                Problem::Moved { key, ours } => {
                    let value = self.at(key.segments()).map(Value::take);
                    self.set(ours, value);
                    continue;
                }
                Problem::Absent { keys, reason } => (keys, reason.to_owned()),
                Problem::Unusable { key, reason } => (vec![key], reason),
                Problem::Missing { key, why } => (vec![key], format!("missing: {why}")),
                Problem::UnknownKey { key, .. } => {
                    (vec![key], "no such setting; see docs/configuration.md".into())
                }
                Problem::BadValue { key, expected, .. } => {
                    (vec![key], format!("left out, because the value is not {expected}"))
                }
                // The check of the written files reports the rest.
                _ => continue,
            };
            for key in keys {
                self.note(Level::Action, &key, &advice);
                self.remove(&key);
            }
        }
    }

    /// Removes a setting that had an effect, and closes whatever it guarded.
    fn remove(&mut self, key: &KeyPath) {
        self.at(key.segments()).map(Value::take);
        let path = key.segments();
        let (length, replacement) = match path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [.., "versions", _] | [.., "bootstrap_file"] => return,
            ["authorization", "sources", _, _, ..] => (3, Some(self.deny_all(path[..3].join(".")))),
            ["authentication", _, "mechanism" | "backend"] => (2, Some(json!({ "enable": false }))),
            ["authentication", _, _, ..] => (2, None),
            ["listeners", _, _, .., last] | ["dashboard", "listeners", _, .., last]
                if LISTENER_GUARDS.contains(&last) =>
            {
                (3, None)
            }
            _ => return,
        };
        match (self.at(&path[..length]), replacement) {
            (Some(entry), Some(replacement)) => *entry = replacement,
            (Some(Value::Object(entry)), None) => {
                entry.insert("enable".into(), false.into());
                self.note(Level::Action, path[..length].join("."), DISABLED);
            }
            _ => {}
        }
    }
}

fn named_files(value: &Value, at: &KeyPath, found: &mut Vec<(KeyPath, String)>) {
    let last = at.segments().last().map_or("", String::as_str);
    match value {
        _ if ["body", "verify_claims"].contains(&last) => {}
        Value::Object(fields) => {
            fields.iter().for_each(|(key, value)| named_files(value, &at.child(key), found))
        }
        Value::Array(items) => (1..)
            .zip(items)
            .for_each(|(n, item)| named_files(item, &at.child(format!("{n}")), found)),
        Value::String(text) if text.contains("-----BEGIN") => {}
        Value::String(text) if FILE_KEYS.contains(&last) || text.starts_with("file://") => {
            found.push((at.clone(), text.clone()))
        }
        _ => {}
    }
}
