//! Stores bans in the replicated state, and parses them from REST bodies and EMQX's CSV format.

use serde_json::Value;
use spanmq_access::{Ban, BanKind, PATTERN_BANS_MAX};
use spanmq_api_model::NewBan;
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, Command, Revision, State};

use crate::records::put_command;
use crate::time::parse_unix_s;

/// Finds a ban, even an expired one, by the name of its record in the replicated state.
#[must_use]
pub fn find(state: &State, name: &str) -> Option<(Ban, Revision)> {
    let record = state.access().get(AccessKind::User, name)?;
    Some((Ban::from_record(record.record.reveal())?, record.revision))
}

/// All bans whose record name sorts after `after`, in name order.
pub fn all<'a>(state: &'a State, after: &'a str) -> impl Iterator<Item = Ban> + 'a {
    let records = state.access().below(AccessKind::User, Ban::RECORD_PREFIX, after);
    records.filter_map(|(_, record)| Ban::from_record(record.record.reveal()))
}

/// The command that adds a ban or replaces an expired one. Returns `None` if the same ban is still
/// active.
#[must_use]
pub fn add(state: &State, ban: &Ban, now_s: u64) -> Option<Command> {
    let known = find(state, &ban.name());
    if known.as_ref().is_some_and(|(known, _)| known.holds(now_s)) {
        return None;
    }
    Some(Command::Access(put_command(
        AccessKind::User,
        ban.name(),
        ban.to_record(),
        known.is_none(),
        None,
    )))
}

/// The command that deletes an expired ban. It has no effect if the ban is renewed before the
/// command is applied.
#[must_use]
pub fn delete_if_ended(state: &State, name: &str, now_s: u64) -> Option<Command> {
    let (_, revision) = find(state, name).filter(|(ban, _)| !ban.holds(now_s))?;
    let (kind, name, expected) = (AccessKind::User, name.into(), Some(revision));
    Some(Command::Access(AccessCommand::Delete { kind, name, expected }))
}

/// The commands that lift a ban, so that a restore does not bring it back.
pub(crate) fn lift(name: &str) -> Vec<Command> {
    spanmq_state::markers::delete(AccessKind::User, name)
}

/// Validates a REST request for a new ban and converts it to a ban.
///
/// # Errors
/// A message that names the invalid field and the values that it accepts.
pub(crate) fn parse(new: NewBan, by: &str, now_s: u64) -> Result<Ban, String> {
    let time = |field: &str, value: Option<Value>| match value {
        None => Ok(None),
        Some(Value::String(word)) if word == "infinity" && field == "until" => Ok(None),
        Some(value) => {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let advice = || {
                format!("{field}: use seconds since 1970, or RFC 3339 such as 2030-01-31T00:00:00Z")
            };
            parse_unix_s(&text).map(Some).ok_or_else(advice)
        }
    };
    let ban = Ban {
        kind: BanKind::parse(&new.kind).map_err(|bad| bad.to_string())?,
        who: new.who,
        by: new.by.unwrap_or_else(|| by.to_owned()),
        reason: new.reason.unwrap_or_default(),
        at_s: time("at", new.at)?.unwrap_or(now_s),
        until_s: time("until", new.until)?,
    };
    ban.checked().map_err(|bad| bad.to_string())
}

/// Parses bans from CSV text with a header row.
///
/// # Errors
/// A message with the line number and the problem.
pub fn from_csv(text: &str, now_s: u64) -> Result<Vec<Ban>, String> {
    let mut reader = csv::ReaderBuilder::new().flexible(true).from_reader(text.as_bytes());
    let header = reader.headers().map_err(|error| error.to_string())?.clone();
    let mut bans = Vec::new();
    for row in reader.records() {
        let row = row.map_err(|error| error.to_string())?;
        let cells = header.iter().zip(&row).filter(|(_, cell)| !cell.is_empty());
        let fields = cells.map(|(name, cell)| (name.trim().to_owned(), cell.into())).collect();
        let new = serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string());
        let line = row.position().map_or(0, csv::Position::line);
        bans.push(
            new.and_then(|new| parse(new, "file", now_s))
                .map_err(|why| format!("line {line}: {why}"))?,
        );
    }
    if bans.iter().filter(|ban| BanKind::PATTERNS.contains(&ban.kind)).count() > PATTERN_BANS_MAX {
        return Err(format!("it has more than {PATTERN_BANS_MAX} patterns and networks"));
    }
    Ok(bans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_import_accepts_empty_cells_but_rejects_bad_rows_by_line_number() {
        let text = "as,who,by,reason,at,until\nclientid,c1,,,,\npeerhost,10.0.0.1,ann,\"a, b\",5,2030-01-01T08:00:00+08:00\n";
        let bans = from_csv(text, 9).unwrap();
        assert_eq!((bans[0].at_s, bans[0].until_s, &*bans[0].by), (9, None, "file"));
        assert_eq!(
            (bans[1].at_s, bans[1].until_s, &*bans[1].reason),
            (5, Some(1_893_456_000), "a, b")
        );
        assert!(
            from_csv("as,who\nclientid,a\npeerhost,b\n", 9).unwrap_err().starts_with("line 3: who")
        );
    }
}
