//! The three-way merge of one link: its recorded file, its file now, and the stored link.

use std::collections::BTreeSet;

use spanmq_link_protocol::config::{
    ALIASES, LinkConfig, ParseContext, Receiver, ValidationError, parse_file, parse_stored,
};

use crate::record::Record;
use crate::settings::Settings;

/// The result of a merge.
pub(crate) struct Merged {
    pub(crate) link: LinkConfig,
    pub(crate) record: Record,
    /// The settings that get the file's values.
    pub(crate) applied: Vec<String>,
    /// The edited settings that keep their stored values, because those were changed too.
    pub(crate) kept: Vec<String>,
}

/// Applies to `stored` what was edited since `before`. `file` is the parsed form of `written`.
///
/// # Errors
/// The edited settings do not fit those that are kept.
pub(crate) fn merge(
    before: &Record,
    (written, file): (&Settings, &LinkConfig),
    stored: &LinkConfig,
    context: ParseContext<'_>,
) -> Result<Merged, Vec<ValidationError>> {
    let (wanted, present) = (Settings::of(file), Settings::of(stored));
    let mut record = before.clone();
    record.written = before.digests(written);
    let names = before.written.keys().chain(record.written.keys());
    let edited = names.filter(|name| before.written.get(*name) != record.written.get(*name));
    let mut edited = BTreeSet::from_iter(edited.cloned());
    let former = former_file(before, &edited, written, &present).to_json();
    if let Ok(former) = parse_file(&former, context) {
        edited.extend(changed_defaults(&former, file, written));
    }
    // TLS ends only by a written `false`, or by the scheme of a URL. Otherwise the link's password would
    // travel in clear text after an edit of its port, its CA or its whole `ssl` section.
    let is_url = file.sink.as_ref().is_some_and(|it| matches!(it.receiver, Receiver::Http(_)));
    if !file.ssl.enable && !is_url && written.get("ssl.enable").is_none() {
        edited.remove("ssl.enable");
    }
    let edited = BTreeSet::from_iter(edited.iter().flat_map(|name| spellings(name)));
    // The link may be older than its record, and have a default that new links no longer get.
    let defaults = parse_stored(&former, context).map(|link| Settings::of(&link)).ok();
    let is_default = |name: &str| {
        spellings(name).iter().all(|it| !before.written.contains_key(it))
            && defaults.as_ref().is_some_and(|it| it.get(name) == present.get(name))
    };
    let (mut merged, mut applied, mut kept) = (present.clone(), Vec::new(), Vec::new());
    for name in edited {
        record.set_value(&name, wanted.get(&name));
        if wanted.get(&name) == present.get(&name) {
            continue;
        }
        if before.has_value(&name, present.get(&name)) || is_default(&name) {
            merged.take_from(&wanted, &name);
            applied.push(name);
        } else {
            kept.push(name);
        }
    }
    let link =
        if applied.is_empty() { stored.clone() } else { parse_file(&merged.to_json(), context)? };
    Ok(Merged { link, record, applied, kept })
}

/// The file before the edit. The record has no values, so the stored ones stand in for those.
fn former_file(
    before: &Record,
    edited: &BTreeSet<String>,
    written: &Settings,
    present: &Settings,
) -> Settings {
    let (mut former, absent) = (written.clone(), Settings::default());
    for name in edited {
        former.take_from(if before.written.contains_key(name) { present } else { &absent }, name);
    }
    former
}

/// The unwritten settings whose default follows from an edited one, as `http.batch_format` does from
/// `http.batch_size`. This release has parsed both links, so its own new defaults cancel out.
fn changed_defaults(former: &LinkConfig, file: &LinkConfig, written: &Settings) -> Vec<String> {
    let [former, now] = [former, file].map(Settings::of);
    let names = former.iter().chain(now.iter()).map(|(name, _)| name);
    let is_unwritten = |name: &str| spellings(name).iter().all(|it| written.get(it).is_none());
    let changed = names.filter(|name| former.get(name) != now.get(name) && is_unwritten(name));
    changed.map(str::to_owned).collect()
}

/// All names of a setting.
pub(crate) fn spellings(name: &str) -> Vec<String> {
    let of_setting = |names: &[(&str, &str)]| {
        let names = Vec::from_iter(names.iter().map(|(section, it)| format!("{section}.{it}")));
        names.iter().any(|it| it == name).then_some(names)
    };
    ALIASES.into_iter().find_map(of_setting).unwrap_or_else(|| vec![name.to_owned()])
}
