//! Stores bans in the replicated state, and parses them from REST bodies and EMQX's CSV format.

use serde_json::Value;
use spanmq_access::{Ban, BanKind, PATTERN_BANS_MAX, Table};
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

/// Like [`add`], and also replaces an active ban that would end earlier.
#[must_use]
pub fn add_or_extend(state: &State, ban: &Ban, now_s: u64) -> Option<Command> {
    let end = |ban: &Ban| ban.until_s.unwrap_or(u64::MAX);
    match find(state, &ban.name()).filter(|(known, _)| end(known) < end(ban)) {
        Some((_, revision)) => {
            let put =
                put_command(AccessKind::User, ban.name(), ban.to_record(), false, Some(revision));
            Some(Command::Access(put))
        }
        None => add(state, ban, now_s),
    }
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

/// The columns of a ban file. The first two are required.
pub const COLUMNS: [&str; 6] = ["as", "who", "by", "reason", "at", "until"];

/// Parses the bans of a CSV file.
///
/// # Errors
/// A message with the line number and the problem.
pub fn from_table(table: &Table, now_s: u64) -> Result<Vec<Ban>, String> {
    let is_empty = table.columns().next().is_none();
    if let Some(column) = COLUMNS[..2].iter().find(|it| !is_empty && table.find(it).is_none()) {
        return Err(format!("it has no header line with the column {column:?}; begin with as,who"));
    }
    let mut bans = Vec::new();
    for row in table.rows() {
        let row = row.map_err(|bad| bad.to_string())?;
        let cell = |name| row.get(name).filter(|cell| !cell.is_empty());
        let fields = table.columns().filter_map(|it| Some((it.to_lowercase(), cell(it)?.into())));
        let new = serde_json::from_value(Value::Object(fields.collect()));
        let ban = new.map_err(|error| error.to_string()).and_then(|new| parse(new, "file", now_s));
        bans.push(ban.map_err(|why| format!("line {}: {why}", row.line))?);
    }
    if bans.iter().filter(|ban| BanKind::PATTERNS.contains(&ban.kind)).count() > PATTERN_BANS_MAX {
        return Err(format!("it has more than {PATTERN_BANS_MAX} patterns and networks"));
    }
    Ok(bans)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_csv(text: &str, now_s: u64) -> Result<Vec<Ban>, String> {
        from_table(&Table::new(text, &COLUMNS), now_s)
    }

    #[test]
    fn file_as_people_write_it_gives_the_bans_of_a_clean_one() {
        let clean = from_csv("as,who,reason\nclientid,c1,\"a, b\"\nusername,ann,\n", 9).unwrap();
        assert_eq!(Vec::from_iter(clean.iter().map(|ban| &*ban.who)), ["c1", "ann"]);
        for text in [
            "as, who, reason\nclientid, c1, \"a, b\"\nusername, ann \n",
            "sep=;\nAs;Who;Reason\nclientid;c1;a, b\n;;\nusername;ann;\n",
            "# lost devices\n\nwho\tas\treason\nc1\tclientid\ta, b\nann\tusername\n",
        ] {
            assert_eq!(from_csv(text, 9).as_ref(), Ok(&clean), "{text:?}");
        }
    }

    #[test]
    fn file_that_would_lose_a_ban_is_refused() {
        for (text, error) in [
            ("clientid,c1\n", "no header line"),
            ("as,who\n\nclientid,c1,c2\n", "line 3: the number of fields"),
            ("as,who\nclientid,\"c1\nclientid,c2\n", "line 2: the number of fields"),
        ] {
            assert!(from_csv(text, 9).unwrap_err().contains(error), "{text:?}");
        }
        assert_eq!(from_csv("# none yet\n", 9), Ok(Vec::new()));
    }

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
