//! Removes the settings that the configuration loader would reject or ignore from a draft, and
//! reports the loader's explanations. Copies the files that the remaining settings reference.

use std::path::{Path, absolute};

use serde_json::{Value, json};
use spanmq_config::{Inputs, KeyPath, Problem, Warning, load};

use super::draft::{CONFIG, Draft, Level};
use super::locate;

/// How often the imported configuration is checked for settings to remove. One pass is not enough,
/// because a section that a pass renames must be checked again.
const PASSES: usize = 3;
/// Listener settings that can be dropped without admitting more clients. Dropping any other setting
/// disables the listener.
const HARMLESS_OF_LISTENER: &str = "compress enable_ocsp_stapling partial_chain tcp_options handshake_timeout proxy_protocol_timeout versions";
/// Sections and keys that do not restrict MQTT clients. Dropping any other disables all listeners.
/// A dropped zone disables only the listeners that use it.
const HARMLESS: &str = "actions ai a2a_registry api api_key auto_subscribe backend bridge bridges broker cluster connectors dashboard \
    delayed event_message exproto file_transfer gateway limits log management mq opentelemetry prometheus psk_authentication \
    resource_opts retainer rule_engine schema_registry sources statsd streams sys_topics zone zones listeners.quic \
    mqtt.exclusive_subscription mqtt.keepalive_backoff mqtt.mqueue_priorities mqtt.subscription_message_filter mqtt.upgrade_qos";
const FILE_KEYS: [&str; 7] =
    ["crlfile", "cacertfile", "certfile", "keyfile", "path", "bootstrap_file", "public_key"];
pub(super) const DISABLED: &str =
    "disabled because of a setting that is listed here; review it, then set enable = true";
const COPY: &str = "copied, so later renewals, revocations and other changes of the original have no \
    effect; keep the copy up to date, or import again with --keep-paths";
const EXTRACTED: &str = "copied out of EMQX's export or settings, so later renewals, revocations and \
    other changes have no effect; keep the copy up to date";
const ORIGINAL: &str =
    "used in place; it must exist on every node, and the node's user must be able to read it";

impl Draft {
    /// Prunes the draft, and copies its files or, with `keep_paths`, refers to the originals.
    /// `exported` reads a file from EMQX's export.
    pub(super) fn finish(
        mut self,
        folder: &Path,
        keep_paths: bool,
        exported: impl Fn(&str) -> Option<Vec<u8>>,
    ) -> Self {
        self.extract_files();
        self.close_zones();
        self.note_listener_ciphers();
        (0..PASSES).for_each(|_| self.prune());
        let mut named = Vec::new();
        named_files(&self.config, &KeyPath::root(), &mut named);
        named.retain(|(_, path)| !self.has_file(path));
        for (key, value) in named {
            let path = value.trim_start_matches("file://");
            // Do not resolve symbolic links: tools such as certbot renew by changing their target.
            let original = locate(folder, path).and_then(|found| absolute(found).ok());
            let name = match original.as_ref().filter(|it| keep_paths && it.is_file()) {
                Some(original) => {
                    self.note(Level::Differs, original.display(), ORIGINAL);
                    Some(original.display().to_string())
                }
                None => exported(path)
                    .or_else(|| std::fs::read(original.as_ref()?).ok())
                    .map(|content| self.add_copy(path, content, original.is_some())),
            };
            let Some(name) = name else {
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
            if let Some(slot) = self.at(key.segments()) {
                *slot = format!("{}{name}", &value[..value.len() - path.len()]).into();
            }
        }
        if self.closes_listeners {
            self.disable_listeners(|_| true);
        }
        self.note_ineffective_rules();
        self
    }

    /// Adds a copy of the file at `path`, reports it, and returns its name.
    fn add_copy(&mut self, path: &str, content: Vec<u8>, has_original: bool) -> String {
        let name = self.add_file(path.rsplit(['/', '\\']).next().unwrap_or(path), content);
        self.note(Level::Action, &name, if has_original { COPY } else { EXTRACTED });
        name
    }

    /// Moves inline PEM text into files. EMQX's export has a file's contents in place of its path.
    fn extract_files(&mut self) {
        let mut named = Vec::new();
        named_files(&self.config, &KeyPath::root(), &mut named);
        for (key, text) in named.into_iter().filter(|(_, value)| spanmq_config::is_content(value)) {
            let parts = key
                .segments()
                .iter()
                .map(|part| part.replace(|c: char| !c.is_ascii_alphanumeric(), "_"));
            let name = self.add_file(&format!("{}.pem", Vec::from_iter(parts).join("-")), text);
            self.note(Level::Action, &name, EXTRACTED);
            if let Some(slot) = self.at(key.segments()) {
                *slot = name.into();
            }
        }
    }

    /// Disables listeners whose zone has settings, which are not imported and may restrict clients.
    fn close_zones(&mut self) {
        let zones = ["zones", "zone"].map(|section| self.config[section].clone());
        let has_settings = |name: &str| {
            zones.iter().any(|all| all[name].as_object().is_some_and(|it| !it.is_empty()))
        };
        self.disable_listeners(|listener| {
            has_settings(listener["zone"].as_str().unwrap_or("default"))
        });
    }

    fn disable_listeners(&mut self, is_affected: impl Fn(&Value) -> bool) {
        let kinds = self.config["listeners"].as_object().into_iter().flatten();
        let of_kind = |(kind, all): (&String, &Value)| {
            let names = all
                .as_object()
                .into_iter()
                .flatten()
                .filter(|(_, it)| it.is_object() && is_affected(it));
            Vec::from_iter(names.map(|(name, _)| format!("listeners.{kind}.{name}")))
        };
        let mut all: Vec<_> = kinds.flat_map(of_kind).collect();
        let has_default =
            self.config["listeners"]["tcp"]["default"].is_null() && is_affected(&Value::Null);
        all.extend(has_default.then(|| "listeners.tcp.default".to_owned()));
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
                    let advice = format!("left out, because the value is not {expected}");
                    // Drop an invalid `mqtt` setting without disabling listeners: except for
                    // `peer_cert_as_username`, these are limits with safe defaults.
                    if key.segments()[0] == "mqtt"
                        && key != KeyPath::of("mqtt.peer_cert_as_username")
                    {
                        self.at(key.segments()).map(Value::take);
                        self.note(Level::Action, &key, &advice);
                        continue;
                    }
                    (vec![key], advice)
                }
                // Skip other problems here; they are reported when the written files are checked.
                _ => continue,
            };
            for key in keys {
                self.note(Level::Action, &key, &advice);
                self.remove(&key);
            }
        }
    }

    /// Removes a setting that had an effect, and disables the listener, authenticator or rule
    /// source that it protected.
    fn remove(&mut self, key: &KeyPath) {
        self.at(key.segments()).map(Value::take);
        let path = key.segments();
        let (length, replacement) = match path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["authentication", .., "bootstrap_file"] | [.., "versions", _] => return,
            ["authorization", "sources", _, _, ..] => (3, Some(self.deny_all(path[..3].join(".")))),
            ["authentication", _, "mechanism" | "backend"] => (2, Some(json!({ "enable": false }))),
            ["authentication", _, _, ..] => (2, None),
            ["listeners", _, _, ref rest @ ..] | ["dashboard", "listeners", _, ref rest @ ..]
                if !rest.is_empty() =>
            {
                if rest.iter().any(|part| HARMLESS_OF_LISTENER.split(' ').any(|it| it == *part)) {
                    return;
                }
                (3, None)
            }
            _ => {
                if !HARMLESS.split(' ').any(|it| key.starts_with(&KeyPath::of(it))) {
                    self.close_listeners(
                        key,
                        "may restrict clients, so all listeners are disabled",
                    );
                }
                return;
            }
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
        // Skip a link's `file://` secrets, whose paths are not relative to the configuration
        // folder.
        Value::String(text)
            if text.starts_with("file://") && at.starts_with(&KeyPath::of("cluster.links")) => {}
        Value::Object(fields) => {
            fields.iter().for_each(|(key, value)| named_files(value, &at.child(key), found))
        }
        Value::Array(items) => (1..)
            .zip(items)
            .for_each(|(n, item)| named_files(item, &at.child(format!("{n}")), found)),
        Value::String(text) if FILE_KEYS.contains(&last) || text.starts_with("file://") => {
            found.push((at.clone(), text.clone()))
        }
        _ => {}
    }
}
