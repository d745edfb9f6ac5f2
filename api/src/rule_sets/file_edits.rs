//! Decides how an edit of the rules' `bootstrap_file` changes the stored sets. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use spanmq_state::command::AccessCommand;
use spanmq_state::{Access, AccessKind, Command};

use super::{Checked, Record, VERSION, read};
use crate::records::put_command;

/// What follows from the differences between two versions of the file.
#[derive(Debug, Default)]
pub struct FileEdits {
    pub commands: Vec<Command>,
    /// The edited sets that stay as they are stored, because they were also changed by other means.
    pub conflicts: Vec<String>,
}

impl FileEdits {
    /// A set that has left the file keeps its denials, so that a shorter file opens nothing.
    #[must_use]
    pub fn new(before: &[Checked], now: &[Checked], stored: &Access) -> Self {
        let [before, now] = [before, now]
            .map(|sets| BTreeMap::from_iter(sets.iter().map(|it| (&*it.name, &*it.record))));
        let mut edits = Self::default();
        for &name in BTreeSet::from_iter(before.keys().chain(now.keys())) {
            let (old, new) = (before.get(name).copied(), now.get(name).copied());
            if old == new {
                continue;
            }
            let wanted = new.map(str::to_owned).or_else(|| denials(old?));
            let found = stored.get(AccessKind::Acl, name);
            let text = found.map(|it| it.record.reveal());
            if text == wanted.as_deref() {
                continue;
            }
            let is_returning = || old.is_none() && text == new.and_then(denials).as_deref();
            if found.is_some_and(|it| it.is_copy()) || text != old && !is_returning() {
                edits.conflicts.push(name.to_owned());
                continue;
            }
            let (kind, expected) = (AccessKind::Acl, found.map(|it| it.revision));
            edits.commands.push(Command::Access(match wanted {
                Some(record) => put_command(kind, name.into(), record, found.is_none(), expected),
                None => AccessCommand::Delete { kind, name: name.into(), expected },
            }));
        }
        edits
    }
}

/// The stored form of a set without its `allow` rules, if any rule remains.
fn denials(record: &str) -> Option<String> {
    let mut rules = read::<Value>(record)?;
    rules.retain(|rule| rule["permission"] == "deny");
    let rules = Some(rules).filter(|rules| !rules.is_empty())?;
    serde_json::to_string(&Record { v: VERSION, rules }).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spanmq_state::{Batch, Changes, State};

    use super::super::{from_file, rules};
    use super::*;

    /// A file in which `ann` has one rule for each of these permissions, if there are any.
    fn file(permissions: &str) -> Vec<Checked> {
        let rule = |permission| json!({ "permission": permission, "action": "all", "topic": "t" });
        let rules = Vec::from_iter(permissions.split_whitespace().map(rule));
        let users = (!rules.is_empty()).then(|| json!({ "username": "ann", "rules": rules }));
        from_file(&json!({ "users": Vec::from_iter(users) }).to_string()).unwrap()
    }

    #[test]
    fn edit_applies_unless_the_set_was_also_changed_otherwise() {
        for (stored, before, now, after, has_conflict) in [
            ("", "", "allow", "allow", false),
            ("allow", "allow", "deny", "deny", false),
            ("deny", "allow", "deny", "deny", false),
            ("allow", "allow", "", "", false),
            ("allow deny", "allow deny", "", "deny", false),
            ("deny", "", "allow deny", "allow deny", false),
            ("", "allow", "allow", "", false),
            ("", "allow", "allow allow", "", true),
            ("deny", "allow", "allow allow", "deny", true),
            ("allow", "", "deny", "allow", true),
        ] {
            let mut state = State::default();
            let puts = file(stored).into_iter().map(|set| set.put(true)).collect();
            state.apply(1, &Batch::new(puts), &mut Changes::default());
            let edits = FileEdits::new(&file(before), &file(now), state.access());
            state.apply(2, &Batch::new(edits.commands), &mut Changes::default());
            let set = state.access().get(AccessKind::Acl, "built_in_database/users/ann");
            let found = set.and_then(|it| rules(it.record.reveal())).unwrap_or_default();
            let found = Vec::from_iter(found.into_iter().map(|rule| rule.permission)).join(" ");
            let case = format!("stored {stored:?}, file from {before:?} to {now:?}");
            assert_eq!((&*found, !edits.conflicts.is_empty()), (after, has_conflict), "{case}");
        }
    }
}
