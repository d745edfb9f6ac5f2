//! Lists: pages of the management API put together, and tables for people.

use std::fmt::Write as _;

use comfy_table::{Table, presets::NOTHING};
use serde_json::{Value, json};

use crate::client::{Client, Failure};
use crate::out::{self, Format};
use crate::{Exit, remote::RemoteArgs};

/// Rows asked for at a time.
const PAGE_ROWS_MAX: usize = 1_000;

/// How much of a list to show.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct PagingArgs {
    /// Show at most so many rows
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    pub limit: usize,
    /// Show all rows
    #[arg(long, conflicts_with = "limit")]
    pub all: bool,
}

/// Query parameters; those without a value are left out.
pub(crate) type Query<'a> = [(&'static str, Option<&'a str>)];

/// Follows the cursor of a list until there are enough rows.
///
/// # Errors
/// When a page is refused or nobody answers.
pub(crate) fn fetch(
    client: &Client,
    path: &str,
    query: &Query<'_>,
    paging: PagingArgs,
) -> Result<Value, Failure> {
    let wanted = if paging.all { usize::MAX } else { paging.limit };
    let (mut data, mut cursor) = (Vec::new(), None::<String>);
    loop {
        let limit = (wanted - data.len()).min(PAGE_ROWS_MAX).to_string();
        let mut given = query.to_vec();
        given.extend([("limit", Some(limit.as_str())), ("cursor", cursor.as_deref())]);
        let mut page = client.get_query(path, &given)?;
        let rows = page["data"].take();
        let Value::Array(rows) = rows else { return Err(Failure::unexpected(path)) };
        let got = rows.len();
        data.extend(rows);
        data.truncate(wanted);
        let next = page["meta"]["cursor"].as_str().map(str::to_owned);
        let over = page["meta"]["hasnext"] != true || next.is_none() || next == cursor;
        if over || data.len() >= wanted {
            let mut meta = page["meta"].take();
            meta["limit"] = json!(data.len().max(got));
            return Ok(json!({ "data": data, "meta": meta }));
        }
        cursor = next;
    }
}

/// The arguments of one list, carried out and printed.
///
/// # Errors
/// As [`fetch`].
pub(crate) fn list(
    remote: &RemoteArgs,
    (path, query): (&str, &Query<'_>),
    paging: PagingArgs,
    header: &[&str],
    row: impl Fn(&Value) -> Vec<String>,
) -> Result<Exit, Failure> {
    let page = fetch(&Client::new(remote)?, path, query, paging)?;
    for node in items(&page["meta"]["unreachable"]) {
        out::warning(None, format!("node {} does not answer; its rows are missing", cell(node)));
    }
    if remote.output != Format::Table {
        return Ok(out::document(&page, remote.output));
    }
    let printed = table(header, items(&page["data"]).iter().map(row));
    if page["meta"]["hasnext"] == true {
        out::notice("there are more rows; --limit N or --all shows them, a filter finds one");
    }
    Ok(printed)
}

/// Prints a table.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Exit {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(header);
    table.add_rows(rows);
    out::print(format!("{}\n", table.trim_fmt()))
}

/// Prints the fields of one thing below each other: label and value.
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

/// A value in a table. Names are chosen by strangers: what would steer the terminal is escaped.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text),
        other => other.to_string(),
    }
}

/// `text` with its control characters escaped.
pub(crate) fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() {
            true => safe.extend(c.escape_default()),
            false => safe.push(c),
        }
    }
    safe
}

/// Several cells of an object.
pub(crate) fn cells(value: &Value, names: &[&str]) -> Vec<String> {
    names.iter().map(|name| cell(&value[*name])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_strangers_choose_cannot_steer_the_terminal() {
        assert_eq!(cell(&json!("a\u{1b}[2Jb\nü")), "a\\u{1b}[2Jb\\nü");
        assert_eq!(cell(&Value::Null), "-");
        assert_eq!(cell(&json!(7)), "7");
    }
}
