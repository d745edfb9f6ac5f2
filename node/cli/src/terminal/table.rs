//! Formats API responses as human-readable tables.

use std::fmt::Write as _;

use comfy_table::{Table, presets::NOTHING};
use serde_json::Value;

use super::out::{self, printable};
use crate::Exit;

/// Prints a table.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Exit {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(header);
    table.add_rows(rows);
    out::print(format!("{}\n", table.trim_fmt()))
}

/// Prints the fields of one object, with one label and value per line.
pub(crate) fn fields<'a>(fields: impl IntoIterator<Item = (&'a str, String)>) -> Exit {
    let mut lines = String::new();
    for (label, value) in fields {
        let _ = writeln!(lines, "{label:<14} {value}");
    }
    out::print(lines)
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Formats a table cell. Control characters are escaped, because names come from untrusted clients.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text),
        other => super::escape::json(&other.to_string()),
    }
}

/// Formats the named fields of an object as table cells.
pub(crate) fn cells(value: &Value, names: &[&str]) -> Vec<String> {
    names.iter().map(|name| cell(&value[*name])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn cells_escape_terminal_control_characters() {
        assert_eq!(cell(&json!("a\u{1b}[2Jb\nü")), "a\\u{1b}[2Jb\\nü");
        assert_eq!(cell(&json!("a\u{202e}b")), "a\\u{202e}b");
        assert_eq!(cell(&json!(["a\u{202e}b"])), r#"["a\u202eb"]"#);
        assert_eq!(cell(&Value::Null), "-");
        assert_eq!(cell(&json!(7)), "7");
    }
}
