//! The stored form of the rules per user and client: one access record for each rule set
//! (decision 45).

mod file_edits;

use std::collections::HashSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spanmq_access::{RuleOwner, RuleSet};
use spanmq_api_model::{DatabaseRule, OwnedRules};
use spanmq_state::{AccessKind, Command};

pub use self::file_edits::FileEdits;
use crate::records::put_command;

const VERSION: u8 = 1;
/// Maximum length of a client ID or username, as for MQTT users.
const NAME_BYTES_MAX: usize = 1_024;
/// Maximum size of a stored rule set, so that it fits into one request of a restore.
const RECORD_BYTES_MAX: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
struct Record<T> {
    v: u8,
    rules: T,
}

/// The three tables of the built-in database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Users,
    Clients,
    All,
}

impl Scope {
    pub(crate) fn owner(self, name: &str) -> RuleOwner<'_> {
        match self {
            Self::Users => RuleOwner::User(name),
            Self::Clients => RuleOwner::Client(name),
            Self::All => RuleOwner::All,
        }
    }

    /// The owner of a set, which the set or else the request's path must name.
    fn owner_of<'a>(
        self,
        set: &'a OwnedRules,
        in_path: Option<&'a str>,
    ) -> Result<RuleOwner<'a>, String> {
        let (field, name) = match (self, &set.username, &set.clientid) {
            (Self::All, None, None) => return Ok(RuleOwner::All),
            (Self::Users, name, None) => ("username", name),
            (Self::Clients, None, name) => ("clientid", name),
            (Self::Users | Self::All, _, Some(_)) => {
                return Err(
                    "clientid: it belongs to `clients`; to narrow a rule, use clientid_re".into()
                );
            }
            _ => {
                return Err(
                    "username: it belongs to `users`; to narrow a rule, use username_re".into()
                );
            }
        };
        match name.as_deref().or(in_path) {
            None => Err(format!("{field}: it is missing")),
            Some(name) if in_path.is_some_and(|it| it != name) => {
                Err(format!("{field}: it differs from the name in the path"))
            }
            Some(name) if (1..=NAME_BYTES_MAX).contains(&name.len()) => Ok(self.owner(name)),
            Some(_) => Err(format!("{field}: use 1 to {NAME_BYTES_MAX} bytes")),
        }
    }
}

/// A rule set that is valid, in its stored form.
#[derive(Debug)]
pub struct Checked {
    pub(crate) name: String,
    record: String,
    /// Likely mistakes in the rules.
    pub warnings: Vec<String>,
}

impl Checked {
    /// # Errors
    /// The path of the invalid field, and its problem.
    pub(crate) fn one(
        scope: Scope,
        set: &OwnedRules,
        in_path: Option<&str>,
        rules_max: u32,
    ) -> Result<Self, String> {
        let owner = scope.owner_of(set, in_path)?;
        if set.rules.len() > rules_max as usize {
            return Err(format!(
                "rules: the limit is {rules_max}; use wildcards, or raise `max_rules` of the source built_in_database"
            ));
        }
        let rules = Vec::from_iter(set.rules.iter().map(|rule| json!(rule)));
        let record = serde_json::to_string(&Record { v: VERSION, rules: &rules })
            .expect("the record has string keys only");
        if record.len() > RECORD_BYTES_MAX {
            return Err(format!("rules: the limit is {RECORD_BYTES_MAX} bytes; use wildcards"));
        }
        let compiled = RuleSet::compile(owner, &rules).map_err(|bad| bad.to_string())?;
        Ok(Self { name: owner.to_string(), record, warnings: compiled.warnings(owner) })
    }

    /// # Errors
    /// As [`Self::one`], or an owner appears twice.
    pub(crate) fn list(
        scope: Scope,
        sets: &[OwnedRules],
        rules_max: u32,
    ) -> Result<Vec<Self>, String> {
        let mut seen = HashSet::new();
        let check = |(index, set)| {
            let checked =
                Self::one(scope, set, None, rules_max).map_err(|why| format!("[{index}].{why}"))?;
            match seen.insert(checked.name.clone()) {
                true => Ok(checked),
                false => {
                    Err(format!("[{index}]: an earlier entry has the same name; merge the two"))
                }
            }
        };
        sets.iter().enumerate().map(check).collect()
    }

    /// The command that stores the set. With `create_only`, it leaves an existing set unchanged.
    #[must_use]
    pub fn put(self, create_only: bool) -> Command {
        Command::Access(put_command(AccessKind::Acl, self.name, self.record, create_only, None))
    }
}

fn read<T: DeserializeOwned>(record: &str) -> Option<Vec<T>> {
    let Record { v, rules } = serde_json::from_str(record).ok()?;
    (v == VERSION).then_some(rules)
}

/// The rules of a stored set, or `None` if this version cannot read it.
pub(crate) fn rules(record: &str) -> Option<Vec<DatabaseRule>> {
    read(record)
}

/// Compiles a stored set. Returns `None` if this version cannot read it.
#[must_use]
pub fn compile(owner: RuleOwner<'_>, record: &str) -> Option<RuleSet> {
    RuleSet::compile(owner, &read::<Value>(record)?).ok()
}

/// Reads a `bootstrap_file`, which has the bodies of the three POST requests. `max_rules` does not
/// apply, because an import must not lose rules.
///
/// # Errors
/// The place of the first problem, and the problem.
pub fn from_file(text: &str) -> Result<Vec<Checked>, String> {
    #[derive(Default, Deserialize)]
    #[serde(default, deny_unknown_fields, expecting = "an object with users, clients and all")]
    struct File {
        users: Vec<OwnedRules>,
        clients: Vec<OwnedRules>,
        all: Option<OwnedRules>,
    }
    let File { users, clients, all } =
        serde_json::from_str(text).map_err(|error| error.to_string())?;
    let mut sets =
        Checked::list(Scope::Clients, &clients, u32::MAX).map_err(|why| format!("clients{why}"))?;
    sets.extend(
        Checked::list(Scope::Users, &users, u32::MAX).map_err(|why| format!("users{why}"))?,
    );
    let all = all.map(|all| Checked::one(Scope::All, &all, None, u32::MAX));
    sets.extend(all.transpose().map_err(|why| format!("all.{why}"))?);
    Ok(sets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable_and_newer_versions_are_unreadable() {
        let rules = r#"[{"permission":"deny","action":"all","topic":"a"}]"#;
        let sets = from_file(&format!(r#"{{"users":[{{"username":"ann","rules":{rules}}}]}}"#));
        let Checked { name, record, .. } = &sets.unwrap()[0];
        assert_eq!(name, "built_in_database/users/ann");
        assert_eq!(*record, format!(r#"{{"v":1,"rules":{rules}}}"#));
        assert!(compile(RuleOwner::All, record).is_some());
        assert!(compile(RuleOwner::All, &record.replace('1', "2")).is_none());
    }

    #[test]
    fn missing_misplaced_and_repeated_owners_are_refused() {
        let ann = json!({ "username": "ann", "rules": [] });
        for (file, place) in [
            (json!({ "users": [{ "rules": [] }] }), "users[0].username: it is missing"),
            (json!({ "users": [{ "username": "", "rules": [] }] }), "users[0].username: use 1"),
            (json!({ "users": [ann, ann] }), "users[1]: an earlier"),
            (json!({ "clients": [ann] }), "clients[0].username"),
            (json!({ "all": ann }), "all.username"),
        ] {
            let error = from_file(&file.to_string()).unwrap_err();
            assert!(error.starts_with(place), "{error}");
        }
    }
}
