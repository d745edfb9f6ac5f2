//! Tells a limit that a file has written from one that a link has kept as a former default.

use serde_json::{Value, json};
use spanmq_link_protocol::config::{FormerDefault, LinkConfig, Reveal, merge};
use spanmq_state::State;

use crate::merge::spellings;
use crate::record::Record;
use crate::settings::Settings;

/// Whether the file of any member has this limit for `link`, so that an operator has chosen it.
#[must_use]
pub fn is_in_a_file(state: &State, link: &str, limit: FormerDefault) -> bool {
    let (files, names) = (state.link_files(), spellings(&limit.setting()));
    let members = state.cluster().members();
    let mut records = members.filter_map(|it| Record::parse(files.record(it.id, link)?));
    records.any(|record| names.iter().any(|name| record.written.contains_key(name)))
}

/// Adds to a link of a file the former defaults that `stored` has and the file omits. They are no
/// difference between the two, because the file stood for them when the link was stored.
#[must_use]
pub fn with_former_defaults(written: &Value, stored: &LinkConfig) -> Value {
    let (settings, mut link) = (Settings::written(written), written.clone());
    let stored = stored.to_json(Reveal::Redacted);
    for limit in FormerDefault::stored_in(&stored) {
        if spellings(&limit.setting()).iter().all(|name| settings.get(name).is_none()) {
            // Take the stored notation, because links are compared as text.
            let value = &stored[limit.section][limit.name];
            merge(&mut link, &json!({ limit.section: { limit.name: value } }));
        }
    }
    link
}
