//! The copies of another region's MQTT users, access rules and bans.
//!
//! A copy is an ordinary access record whose text begins with a marker, so it is enforced and listed
//! like a local one. A local record of the same name takes precedence. Of the source's record only a
//! checksum is kept then, so that comparisons do not find it missing each time.

use std::sync::Arc;

use super::command::AccessCommand;
use super::{Access, AccessRecord, DELETED_USER, HIDDEN, RECORDS_MAX, USER};
use crate::changes::Changes;
use crate::old_forms::OldRules;
use crate::region::RegionReply;
use crate::region::logins::{LoginChange, LoginSource, table_of};
use crate::types::{AccessKind, Revision, SecretText};

/// The start of a copy's JSON text, in place of the original's `{`.
const MARKER: &str = r#"{"copy":true,"#;
/// Precedes the source's checksum, if any, for a local record that a former source has not shared with
/// its successor. That may have revoked the login, so it is a conflict until it is deleted or saved again.
const UNSHARED: &str = "unshared";

impl AccessRecord {
    /// Whether the record was copied from another region, and has not been changed here since.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.record.reveal().starts_with(MARKER)
    }

    /// The text as its author has stored it.
    #[must_use]
    pub fn original(&self) -> SecretText {
        let rest = self.record.reveal().strip_prefix(MARKER);
        rest.map_or_else(|| self.record.clone(), |rest| SecretText::new(format!("{{{rest}")))
    }

    /// The text of this local record as a copy.
    fn marked(&self) -> Option<SecretText> {
        let rest = self.record.reveal().strip_prefix('{').filter(|_| !self.is_copy())?;
        Some(SecretText::new(format!("{MARKER}{rest}")))
    }

    /// A checksum of [`Self::original`].
    #[must_use]
    pub fn checksum(&self) -> u32 {
        let text = self.record.reveal();
        checksum(text.strip_prefix(MARKER).or(text.strip_prefix('{')).unwrap_or(text))
    }
}

fn checksum(after_brace: &str) -> u32 {
    crc32fast::hash(after_brace.as_bytes())
}

impl Access {
    /// The MQTT users, access rules and bans, whether they are local or copies.
    pub fn logins(&self) -> impl Iterator<Item = (&Arc<str>, &AccessRecord)> {
        let logins = self.iter().filter(|((kind, name), _)| table_of(name) == Some(*kind));
        logins.map(|((_, name), record)| (name, record))
    }

    /// The MQTT user, access rules or ban with this record name.
    #[must_use]
    pub fn login(&self, name: &str) -> Option<&AccessRecord> {
        self.get(table_of(name)?, name)
    }

    /// The region that manages a record, which is therefore read-only here.
    #[must_use]
    pub fn copied_from(&self, record: &AccessRecord) -> Option<Arc<str>> {
        record.is_copy().then(|| LoginSource::find(self)).flatten().map(|source| source.region)
    }

    /// The names of the local records that hide one of the source or are [`UNSHARED`], and their number.
    pub fn conflicts(&self) -> (impl Iterator<Item = &str>, usize) {
        let names = self.below(AccessKind::User, HIDDEN, "").map(|(name, _)| name);
        (names, self.count(AccessKind::User, HIDDEN).unwrap_or(0))
    }

    /// The names and checksums of the source's records, as far as this cluster knows them. A record
    /// that nothing hides any more has a wrong checksum, so that the source sends it again.
    pub fn copied_checksums(&self) -> impl Iterator<Item = (Arc<str>, u32)> {
        let copies = self.logins().filter(|(_, record)| record.is_copy());
        let hidden = self.below(AccessKind::User, HIDDEN, "").filter_map(|(name, record)| {
            let text = record.record.reveal();
            let checksum = text.trim_start_matches(UNSHARED).parse::<u32>().ok();
            match self.login(name) {
                Some(found) if found.is_copy() => None,
                Some(_) if !text.starts_with(UNSHARED) || self.is_unshared(name) => {
                    Some((name.into(), checksum?))
                }
                _ => Some((name.into(), !checksum.unwrap_or(0))),
            }
        });
        copies.map(|(name, record)| (name.clone(), record.checksum())).chain(hidden)
    }

    fn is_unshared(&self, name: &str) -> bool {
        let hidden = self.get(AccessKind::User, &[HIDDEN, name].concat());
        hidden.zip(self.login(name)).is_some_and(|(hidden, local)| {
            hidden.record.reveal().starts_with(UNSHARED) && local.revision < hidden.revision
        })
    }

    /// The commands with which a former source makes a copy of its local login `name`, if it has shared
    /// that by the index `shared`, and otherwise lists it as a conflict. None if that is done.
    #[must_use]
    pub fn hand_over(&self, name: &Arc<str>, shared: Revision) -> Vec<AccessCommand> {
        let (Some(kind), Some(local)) = (table_of(name), self.login(name)) else { return vec![] };
        let Some(record) = local.marked() else { return vec![] };
        let (hidden, create_only) = (Arc::<str>::from([HIDDEN, name].concat()), false);
        let is_listed = self.get(AccessKind::User, &hidden).is_some();
        let mut commands = Vec::new();
        if local.revision <= shared {
            let (name, expected) = (name.clone(), Some(local.revision));
            commands.push(AccessCommand::Put { kind, name, record, create_only, expected });
            let (kind, name, expected) = (AccessKind::User, hidden, None);
            commands.extend(is_listed.then_some(AccessCommand::Delete { kind, name, expected }));
        } else if !self.is_unshared(name) {
            let (kind, name, record) = (AccessKind::User, hidden, SecretText::new(UNSHARED));
            commands.push(AccessCommand::Put { kind, name, record, create_only, expected: None });
        }
        commands
    }

    /// The command that makes the copy of an MQTT user a local user; `None` if there is no such copy.
    #[must_use]
    pub fn adopt_user(&self, user: &str) -> Option<AccessCommand> {
        let (kind, name) = (AccessKind::User, Arc::<str>::from([USER, user].concat()));
        let copy = self.get(kind, &name).filter(|it| it.is_copy())?;
        let (record, expected) = (copy.original(), Some(copy.revision));
        Some(AccessCommand::Put { kind, name, record, create_only: false, expected })
    }

    pub(crate) fn copy(
        &mut self,
        (index, old_rules): (u64, OldRules),
        source: &LoginSource,
        logins: &[LoginChange],
        changes: &mut Changes,
    ) -> RegionReply {
        if let Err(known) = self.pin(index, source) {
            return RegionReply::Refused(known);
        }
        let fitting = logins.iter().map(|login| self.copy_one((index, old_rules), login, changes));
        RegionReply::Copied { omitted: fitting.filter(|fits| !fits).count() as u32 }
    }

    /// Returns false if the record is new, and the tables are full.
    fn copy_one(
        &mut self,
        (index, old_rules): (u64, OldRules),
        login: &LoginChange,
        changes: &mut Changes,
    ) -> bool {
        let LoginChange { name, record } = login;
        let Some(kind) = table_of(name) else { return true };
        let rest = record.as_ref().and_then(|it| it.reveal().strip_prefix('{'));
        let (present, hidden) = (self.get(kind, name), format!("{HIDDEN}{name}"));
        let hidden = (AccessKind::User, hidden.as_str());
        match (present.map(AccessRecord::is_copy), rest) {
            (Some(false), _) => {
                let mut text = rest.map(|it| checksum(it).to_string());
                if self.is_unshared(name) {
                    text = Some([UNSHARED, &text.unwrap_or_default()].concat());
                }
                self.write(index, hidden, text, changes);
                return true;
            }
            (None, Some(_)) if self.iter().len() >= RECORDS_MAX => return false,
            (Some(true), None) => {
                if let Some(marker) = name.strip_prefix(USER).map(|it| [DELETED_USER, it].concat())
                {
                    // The marker's revision must be that of the last deletion.
                    if !old_rules.keeps_first_marker {
                        self.write(index, (AccessKind::User, &marker), None, changes);
                    }
                    self.write(index, (AccessKind::User, &marker), Some("{}".into()), changes);
                }
            }
            _ => {}
        }
        self.write(index, hidden, None, changes);
        self.write(index, (kind, name), rest.map(|rest| format!("{MARKER}{rest}")), changes);
        true
    }

    /// Stores or deletes a record, unless that would change nothing.
    fn write(
        &mut self,
        index: u64,
        (kind, name): (AccessKind, &str),
        text: Option<String>,
        changes: &mut Changes,
    ) {
        if self.get(kind, name).map(|it| it.record.reveal()) == text.as_deref() {
            return;
        }
        let (name, expected) = (name.into(), None);
        let command = match text.map(SecretText::new) {
            Some(record) => AccessCommand::Put { kind, name, record, create_only: false, expected },
            None => AccessCommand::Delete { kind, name, expected },
        };
        changes.events.extend(self.events_of(&command));
        self.apply(index, &command);
    }
}
