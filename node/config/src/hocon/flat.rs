//! Parses EMQX 4.x files: one `key = value` per line, where the value runs to the line end and
//! needs no quotes.

use super::cursor::Place;
use super::parse::{DEPTH_MAX, Entry, Part, PartKind, Section, Value};

/// Key prefixes that identify an EMQX 4.x file. Every such file has at least one of them.
const EMQX4_PREFIXES: [&str; 9] = [
    "listener.",
    "zone.",
    "acl_nomatch",
    "acl_file",
    "auth.",
    "backend.",
    "bridge.",
    "dashboard.listener.",
    "exproto.",
];

/// Parses an EMQX 4.x file. Returns `None` if the text is not in that format.
pub(super) fn parse(text: &str) -> Option<Section> {
    let lines = (1..).zip(text.lines()).filter(|(_, line)| {
        let line = line.trim();
        !line.is_empty() && !line.starts_with('#')
    });
    let mut is_emqx4 = false;
    let mut entries = vec![];
    for (number, line) in lines {
        let (key, value) = line.split_once('=')?;
        let (key, value) = (key.trim(), value.trim());
        if key.contains(['"', '{', '}', '[', ' '])
            || (value.starts_with(['{', '[']) && !value.starts_with("{{"))
        {
            return None;
        }
        is_emqx4 |= EMQX4_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
        let place = Place { line: number, column: 1 };
        let kind = PartKind::Bare { text: value.trim_matches('"').to_owned(), cut: false };
        let value = Value { place, parts: vec![Part { gap: String::new(), kind }] };
        let path: Vec<_> = key.split('.').take(DEPTH_MAX + 1).map(str::to_owned).collect();
        if path.len() > DEPTH_MAX {
            return None;
        }
        entries.push(Entry::Field { path, place, value, adds: false });
    }
    is_emqx4.then_some(entries)
}
