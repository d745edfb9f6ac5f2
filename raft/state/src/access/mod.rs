//! Users, API keys and ACL overrides: three tables of text records, each record with a revision.

pub(crate) mod command;
mod copies;
mod source;

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::changes::Event;
use crate::digest::EntryHash;
use crate::types::{AccessKind, Revision, SecretText};
use command::{AccessCommand, AccessReply};

/// A stored user, API key or ACL override.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRecord {
    /// The user, API key or ACL override as JSON text, which only `spanmq-access` interprets.
    pub record: SecretText,
    /// Raft index of the last change.
    pub revision: Revision,
}

/// New bans, rule sets, imported users and copies are refused once the cluster has this many records.
pub const RECORDS_MAX: usize = 2_000_000;

/// The name prefix of MQTT users, and of the markers that their deletions leave.
pub(crate) const USER: &str = "mqtt/";
pub(crate) const DELETED_USER: &str = "mqtt_deleted/";
/// The name prefix of the markers of users that a node's files have lost or demoted.
pub(crate) const FILE_USER: &str = "file_user/";
/// The name prefix of the checksums of source records that local ones hide.
const HIDDEN: &str = "region/hidden/";

type Key = (AccessKind, Arc<str>);

/// The name prefixes whose records are counted, because REST reports their totals.
const COUNTED: [(AccessKind, &str); 4] = [
    (AccessKind::User, USER),
    (AccessKind::Acl, "built_in_database/users/"),
    (AccessKind::Acl, "built_in_database/clients/"),
    (AccessKind::User, HIDDEN),
];

/// The tables of users, API keys and ACL overrides. The digest is updated incrementally, because
/// there may be 100,000 users.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Access {
    records: Arc<BTreeMap<Key, AccessRecord>>,
    digest: u64,
    /// The number of records below each prefix of [`COUNTED`].
    counts: [usize; COUNTED.len()],
    copies: usize,
}

impl Access {
    /// Looks up a record by table and name.
    #[must_use]
    pub fn get(&self, kind: AccessKind, name: &str) -> Option<&AccessRecord> {
        self.records.get(&(kind, Arc::from(name)))
    }

    /// All records, ordered by table and name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&(AccessKind, Arc<str>), &AccessRecord)> {
        self.records.iter()
    }

    /// The rest of [`iter`](Self::iter) after the record with the key `last`, or all of it.
    pub fn iter_after(
        &self,
        last: Option<(AccessKind, Arc<str>)>,
    ) -> impl Iterator<Item = (&(AccessKind, Arc<str>), &AccessRecord)> {
        self.records.range((last.map_or(Unbounded, Excluded), Unbounded))
    }

    /// The records whose name starts with `prefix` and sorts after `after`. Names are returned
    /// without the prefix.
    pub fn below<'a>(
        &'a self,
        kind: AccessKind,
        prefix: &str,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, &'a AccessRecord)> + use<'a> {
        let prefix = Arc::<str>::from(prefix);
        let from = if after < &*prefix {
            Included((kind, prefix.clone()))
        } else {
            Excluded((kind, after.into()))
        };
        self.records.range((from, Unbounded)).map_while(move |((of, name), record)| {
            Some((name.strip_prefix(&*prefix).filter(|_| *of == kind)?, record))
        })
    }

    /// The number of records whose name starts with `prefix`, in constant time. `None` unless the
    /// prefix is that of MQTT users, or of the rule sets of users or of clients.
    #[must_use]
    pub fn count(&self, kind: AccessKind, prefix: &str) -> Option<usize> {
        COUNTED.iter().position(|it| *it == (kind, prefix)).map(|index| self.counts[index])
    }

    /// The number of records that were copied from another region.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// A hash of all records, which changes whenever a record changes.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn put(&mut self, key: Key, record: AccessRecord) {
        self.digest = self.digest.wrapping_add(hash(&key, &record));
        self.copies += usize::from(record.is_copy());
        if let Some(old) = Arc::make_mut(&mut self.records).insert(key.clone(), record) {
            self.digest = self.digest.wrapping_sub(hash(&key, &old));
            self.copies -= usize::from(old.is_copy());
        } else if let Some(index) = counter_of(&key) {
            self.counts[index] += 1;
        }
    }

    fn remove(&mut self, key: &Key) {
        let Some(old) = Arc::make_mut(&mut self.records).remove(key) else { return };
        self.digest = self.digest.wrapping_sub(hash(key, &old));
        self.copies -= usize::from(old.is_copy());
        if let Some(index) = counter_of(key) {
            self.counts[index] -= 1;
        }
    }

    /// The events that announce a command. Call it before the command is applied.
    pub(crate) fn events_of(&self, command: &AccessCommand) -> impl Iterator<Item = Event> + use<> {
        let revoked = self.revoked_by(command).map(|user| Event::Revoked { user: user.into() });
        command.event().into_iter().chain(revoked)
    }

    /// The built-in user that may lose rights. Each such user costs a pass over the sessions, so a new
    /// user or an ordinary user's new password does not count.
    fn revoked_by<'a>(&self, command: &'a AccessCommand) -> Option<&'a str> {
        let AccessCommand::Put { kind: AccessKind::User, name, .. } = command else { return None };
        let Some(user) = name.strip_prefix(USER) else { return user_of_marker(name) };
        let replaced = self.get(AccessKind::User, name)?.record.reveal();
        (!replaced.contains(r#""is_superuser":false"#)).then_some(user)
    }

    pub(crate) fn apply(&mut self, index: u64, command: &AccessCommand) -> AccessReply {
        let (AccessCommand::Put { kind, name, expected, .. }
        | AccessCommand::Delete { kind, name, expected }) = command;
        let key = (*kind, name.clone());
        let present = self.records.get(&key).map(|record| record.revision);
        match (expected, present) {
            (Some(_), None) => return AccessReply::NotFound,
            (Some(expected), Some(revision)) if *expected != revision => {
                return AccessReply::Conflict { revision };
            }
            _ => {}
        }
        match command {
            AccessCommand::Put { create_only: true, .. } if present.is_some() => {
                return AccessReply::AlreadyExists;
            }
            AccessCommand::Put { record, .. } => {
                self.put(key, AccessRecord { record: record.clone(), revision: index });
            }
            AccessCommand::Delete { .. } if present.is_none() => return AccessReply::NotFound,
            AccessCommand::Delete { .. } => self.remove(&key),
        }
        AccessReply::Done { revision: index }
    }
}

/// The built-in user that the marker with this record name is about.
pub(crate) fn user_of_marker(name: &str) -> Option<&str> {
    let of_file = || Some(name.strip_prefix(FILE_USER)?.split_once('/')?.1);
    name.strip_prefix(DELETED_USER).or_else(of_file)
}

fn counter_of((kind, name): &Key) -> Option<usize> {
    COUNTED.iter().position(|(of, prefix)| of == kind && name.starts_with(prefix))
}

fn hash(key: &Key, record: &AccessRecord) -> u64 {
    EntryHash::new(7).value(key).value(record).finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(name: &str, record: &str, create_only: bool, expected: Option<u64>) -> AccessCommand {
        AccessCommand::Put {
            kind: AccessKind::User,
            name: name.into(),
            record: SecretText::new(record),
            create_only,
            expected,
        }
    }

    #[test]
    fn access_record_is_written_only_if_it_has_the_expected_revision() {
        let mut access = Access::default();
        let mut apply = |index, command| access.apply(index, &command);
        assert_eq!(apply(1, put("u", "a", true, None)), AccessReply::Done { revision: 1 });
        assert_eq!(apply(2, put("u", "b", true, None)), AccessReply::AlreadyExists);
        assert_eq!(apply(3, put("u", "b", false, Some(2))), AccessReply::Conflict { revision: 1 });
        assert_eq!(apply(4, put("u", "b", false, Some(1))), AccessReply::Done { revision: 4 });
        assert_eq!(apply(5, put("x", "b", false, Some(1))), AccessReply::NotFound);
    }

    #[test]
    fn only_a_marker_or_a_change_of_a_superuser_revokes() {
        let mut access = Access::default();
        access.apply(1, &put("mqtt/root", r#"{"is_superuser":true}"#, true, None));
        access.apply(2, &put("mqtt/ann", r#"{"is_superuser":false}"#, true, None));
        for (name, user) in [
            ("mqtt/new", None),
            ("mqtt/ann", None),
            ("mqtt/root", Some("root")),
            ("mqtt_deleted/ann", Some("ann")),
            ("file_user/7.removed/a/b", Some("a/b")),
        ] {
            assert_eq!(access.revoked_by(&put(name, "{}", false, None)), user, "{name}");
        }
    }

    #[test]
    fn digest_is_zero_after_deleting_the_last_access_record() {
        let mut access = Access::default();
        let delete =
            AccessCommand::Delete { kind: AccessKind::User, name: "u".into(), expected: None };
        access.apply(1, &put("u", "a", false, None));
        access.apply(2, &put("u", "b", false, None));
        assert_ne!(access.digest(), 0);
        access.apply(3, &delete);
        assert_eq!(access.digest(), 0);
        assert_eq!(access.apply(4, &delete), AccessReply::NotFound);
    }

    #[test]
    fn counts_equal_a_pass_after_puts_replacements_and_deletions() {
        let mut access = Access::default();
        for step in 0..1_000_usize {
            let kind = [AccessKind::User, AccessKind::Acl][step / 4 % 2];
            let name = format!("{}{}", COUNTED[step % 4].1, step % 11).into();
            let (record, create_only) = (SecretText::new("a"), step % 7 == 0);
            let command = match step % 5 {
                0 | 1 => AccessCommand::Delete { kind, name, expected: None },
                _ => AccessCommand::Put { kind, name, record, create_only, expected: None },
            };
            access.apply(step as u64, &command);
            for (kind, prefix) in COUNTED {
                let found = access.below(kind, prefix, "").count();
                assert_eq!(access.count(kind, prefix), Some(found), "{prefix} at {step}");
            }
        }
        assert!(access.counts.iter().all(|count| *count > 0));
        assert_eq!(access.count(AccessKind::Acl, "mqtt/"), None);
    }

    #[test]
    fn password_hashes_are_redacted_in_debug_output_security_a9() {
        assert!(!format!("{:?}", put("u", "argon2", false, None)).contains("argon2"));
    }
}
