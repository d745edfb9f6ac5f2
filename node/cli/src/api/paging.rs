//! Fetches the pages of a list.

use serde_json::{Value, json};

use super::client::{Client, Query};
use super::remote::RemoteArgs;
use crate::Exit;
use crate::terminal::failure::Failure;
use crate::terminal::out;
use crate::terminal::out::Format;
use crate::terminal::table::{cell, items, table};

/// Maximum number of rows per request.
const PAGE_ROWS_MAX: usize = 1_000;

/// How much of a list to show.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct PagingArgs {
    /// Maximum number of rows to show
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    pub limit: usize,
    /// Show all rows
    #[arg(long, conflicts_with = "limit")]
    pub all: bool,
}

/// Follows the cursor of a list until there are enough rows.
///
/// # Errors
/// If a request is refused or the node is unreachable.
pub(crate) fn fetch(
    client: &Client,
    path: &str,
    query: &Query<'_>,
    paging: PagingArgs,
) -> Result<Value, Failure> {
    fetch_after(client, (path, query), paging, None)
}

/// Like [`fetch`], for the rows that follow `cursor`.
///
/// # Errors
/// As [`fetch`].
pub(crate) fn fetch_after(
    client: &Client,
    (path, query): (&str, &Query<'_>),
    paging: PagingArgs,
    mut cursor: Option<String>,
) -> Result<Value, Failure> {
    let wanted = if paging.all { usize::MAX } else { paging.limit };
    let mut data = Vec::new();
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

/// Fetches a list and prints it in the requested output format.
///
/// # Errors
/// As [`fetch`].
pub(crate) fn list(
    remote: &RemoteArgs,
    request: (&str, &Query<'_>),
    paging: PagingArgs,
    header: &[&str],
    row: impl Fn(&Value) -> Vec<String>,
) -> Result<Exit, Failure> {
    list_rows(remote, request, paging, header, |item| vec![row(item)])
}

/// Like [`list`], for items that take several rows of the table. If any item is a copy from another
/// cluster, the table gets a column with its source.
///
/// # Errors
/// As [`fetch`].
pub(crate) fn list_rows(
    remote: &RemoteArgs,
    (path, query): (&str, &Query<'_>),
    paging: PagingArgs,
    header: &[&str],
    rows: impl Fn(&Value) -> Vec<Vec<String>>,
) -> Result<Exit, Failure> {
    let page = fetch(&Client::new(remote)?, path, query, paging)?;
    if remote.output != Format::Table {
        return Ok(out::document(&page, remote.output));
    }
    let has_copies = items(&page["data"]).iter().any(|item| item.get("copied_from").is_some());
    let header = Vec::from_iter(header.iter().copied().chain(has_copies.then_some("COPIED FROM")));
    let marked = |item: &Value| {
        let source = Vec::from_iter(has_copies.then(|| cell(&item["copied_from"])));
        rows(item).into_iter().map(move |row| [row, source.clone()].concat())
    };
    let printed = table(&header, items(&page["data"]).iter().flat_map(marked));
    if page["meta"]["hasnext"] == true {
        out::notice(
            "there are more rows; use --limit N or --all to see them, or narrow the list with a \
             filter",
        );
    }
    Ok(printed)
}
