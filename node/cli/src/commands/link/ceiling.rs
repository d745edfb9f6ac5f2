//! Prints a site's ceiling, and the edit that awaits approval.

use serde_json::Value;

use crate::api::remote::RemoteArgs;
use crate::terminal::table::{cell, items};

/// Each direction's field, flag and verb.
const DIRECTIONS: [(&str, &str, &str); 2] =
    [("to_site", "--to-site", "receive"), ("from_site", "--from-site", "send")];

/// The command that approves exactly what is pending on `link`.
pub(super) fn command(link: &Value, remote: &RemoteArgs) -> Option<String> {
    let pending = link.get("pending_edit")?;
    let mut words = Vec::from(["link", "approve", link["name"].as_str()?].map(str::to_owned));
    for (field, flag, _) in DIRECTIONS {
        for filter in items(&pending[field]).iter().filter_map(Value::as_str) {
            // A filter that looks like a flag must not become one.
            match filter.starts_with('-') {
                true => words.push(format!("{flag}={filter}")),
                false => words.extend([flag, filter].map(str::to_owned)),
            }
        }
    }
    Some(remote.command(&Vec::from_iter(words.iter().map(String::as_str))))
}

/// Such as `receive orders/#, and send data/#`.
pub(super) fn wishes(filters: &Value) -> String {
    let one = |(field, _, verb): &(&str, &str, &str)| {
        let all = Vec::from_iter(items(&filters[*field]).iter().map(cell));
        (!all.is_empty()).then(|| format!("{verb} {}", all.join(" ")))
    };
    Vec::from_iter(DIRECTIONS.iter().filter_map(one)).join(", and ")
}

pub(super) fn lines(link: &Value) -> String {
    let line = |label: &str, filters: Option<&Value>| {
        filters.map(|it| format!("  {label:<9} {}\n", wishes(it))).unwrap_or_default()
    };
    line("ceiling", link["mqtt"].get("ceiling")) + &line("pending", link.get("pending_edit"))
}
