//! Imports mosquitto's plugins. Password file and ACL file plugins become the equivalent options.

use std::collections::BTreeMap;

use super::draft::{Draft, Level};
use super::first_word;

/// The key in a listener's security options that marks a plugin that cannot be converted.
pub(super) const LOST: &str = "plugin";

/// Each plugin's name and equivalent security option, if any, keyed by the index of the option that
/// loads it.
pub(super) struct Plugins(BTreeMap<usize, (String, Option<(String, String)>)>);

impl Plugins {
    pub(super) fn read(draft: &mut Draft, options: &[(String, String)]) -> Self {
        let loads =
            |key: &str| ["plugin", "auth_plugin", "global_plugin", "plugin_load"].contains(&key);
        let mut all = BTreeMap::new();
        for (place, (key, value)) in options.iter().enumerate().filter(|(_, (key, _))| loads(key)) {
            let (name, path) =
                if key == "plugin_load" { first_word(value) } else { ("", &**value) };
            let file = path.rsplit(['/', '\\']).next().unwrap_or(path);
            let own = || options[place + 1..].iter().take_while(|(key, _)| !loads(key));
            let converted = ["acl_file", "password_file"].into_iter().find_map(|option| {
                let (_, path) =
                    own().find(|(key, _)| key.strip_prefix("plugin_opt_") == Some(option))?;
                file.starts_with(&format!("mosquitto_{option}."))
                    .then(|| (option.to_owned(), path.clone()))
            });
            let is_store = file.starts_with("mosquitto_persist_sqlite.");
            if is_store {
                draft.note(Level::Differs, file, "sessions and retained messages are stored in node.data_dir; the old ones are not imported");
            } else if converted.is_none() {
                draft.note(
                    Level::Action,
                    file,
                    "plugins are not supported; use HTTP or JWT authentication, `spanmq users` \
                     and rule files",
                );
            }
            all.insert(
                place,
                (
                    name.to_owned(),
                    converted.or_else(|| (!is_store).then(|| (LOST.to_owned(), path.to_owned()))),
                ),
            );
        }
        Self(all)
    }

    /// Adds the option that is equivalent to a plugin to `security`, or marks the plugin as not
    /// convertible. The plugin is the one loaded by the option at index `place`, or else the one
    /// called `name`.
    pub(super) fn apply(&self, place: usize, name: &str, security: &mut BTreeMap<String, String>) {
        let found = self.0.get(&place).or_else(|| self.0.values().find(|(known, _)| known == name));
        let lost = || (LOST.to_owned(), name.to_owned());
        match found.map_or_else(|| Some(lost()), |(_, option)| option.clone()) {
            // Mark the plugin as not convertible: two password or ACL files cannot be merged.
            Some((key, value)) if security.get(&key).is_some_and(|other| *other != value) => {
                security.extend([lost()])
            }
            option => security.extend(option),
        }
    }
}
