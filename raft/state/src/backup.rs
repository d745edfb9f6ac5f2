//! Decides for each kind of replicated data whether a backup holds it.
//!
//! Settings and access records have free-form names, so the compiler cannot notice a new kind.
//! Instead, a debug build refuses to propose one that is not listed here, which fails every test
//! that writes it.

use crate::command::{AccessCommand, ClusterCommand, Command, RegionCommand};
use crate::types::AccessKind;

/// The part of a backup that holds a kind of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// The access record is copied as it is.
    Record,
    /// Part of [`Tokens`](crate::joining::Tokens).
    JoinTokens,
    /// The backup has a field for it.
    Field,
    /// Left out on purpose, for this reason.
    Omitted(&'static str),
}

const OF_MEMBERS: Coverage = Coverage::Omitted("a new cluster has other members and homes");
const OF_FILES: Coverage = Coverage::Omitted("nodes derive it from their own files");
const OF_REMOTES: Coverage = Coverage::Omitted("links establish it when they connect");
const OF_SESSIONS: Coverage =
    Coverage::Omitted("of a session, a backup holds only the subscriptions");
const OF_THE_PAST: Coverage = Coverage::Omitted("a backup lacks the deleted record itself");

/// The kinds of access records. A `*` stands for any text.
pub const RECORDS: &[(AccessKind, &str, Coverage)] = &[
    (AccessKind::User, "mqtt/*", Coverage::Record),
    (AccessKind::User, "mqtt_deleted/*", OF_THE_PAST),
    (AccessKind::User, "deleted/*", OF_THE_PAST),
    (AccessKind::User, "file_user/*", OF_SESSIONS),
    (AccessKind::User, "dashboard/*", Coverage::Record),
    (AccessKind::User, "site/*", Coverage::Record),
    (AccessKind::User, "link/*", Coverage::Record),
    (AccessKind::User, "tls/self_signed", Coverage::Record),
    (AccessKind::User, "ban/*", Coverage::Record),
    (AccessKind::User, "token/*", Coverage::Omitted("users log in again")),
    (AccessKind::User, "key_file/*", OF_FILES),
    (AccessKind::User, "link_file/*", OF_FILES),
    (AccessKind::User, "cluster/secret", OF_MEMBERS),
    // A backup has the present and the former sources in records of their own.
    (AccessKind::User, "region/*", OF_REMOTES),
    (AccessKind::ApiKey, "*", Coverage::Record),
    (AccessKind::Acl, "rules", Coverage::Record),
    (AccessKind::Acl, "built_in_database/*", Coverage::Record),
];

/// The kinds of settings. A `*` stands for any text.
pub const SETTINGS: &[(&str, Coverage)] = &[
    ("cluster.description", Coverage::Field),
    ("join.token.*", Coverage::JoinTokens),
    ("join.only_recorded", Coverage::JoinTokens),
    ("join.secret.step_done.*", OF_MEMBERS),
    ("banned.added.*", OF_FILES),
    ("rules.added.*", OF_FILES),
    ("lenient.*", Coverage::Omitted("a restore must not loosen the checks of logins")),
    ("homes.balancing", OF_MEMBERS),
    ("homes.copies", OF_MEMBERS),
    ("homes.*.left_on.*", OF_MEMBERS),
    ("homes.*.leftovers", OF_MEMBERS),
    ("node.*.failures", OF_MEMBERS),
    ("node.*.zone", OF_FILES),
    ("links.owner/*", OF_MEMBERS),
    ("links.stand_in/*", OF_MEMBERS),
    ("links.leaving/*", OF_MEMBERS),
    ("links.volume/*", OF_MEMBERS),
    ("links.backlog/*", OF_MEMBERS),
    ("links.newest_mark/*", OF_MEMBERS),
    ("links.recovered/*", OF_MEMBERS),
    ("links.subscribed/*", OF_REMOTES),
    ("links.demand/*", OF_REMOTES),
    ("links.edited/*", OF_REMOTES),
    ("links.pending/*", OF_REMOTES),
    ("links.limits/*", Coverage::Omitted("a site derives it from its link at the next edit")),
    ("links.invited/*", OF_REMOTES),
    ("traces/*", Coverage::Omitted("a trace ends within an hour")),
    ("links.initial/*", Coverage::Omitted("a restored site is not new")),
];

impl Coverage {
    /// The coverage of an access record, or `None` if its kind is not listed.
    #[must_use]
    pub fn of_record(kind: AccessKind, name: &str) -> Option<Self> {
        RECORDS.iter().find(|(of, pattern, _)| *of == kind && fits(pattern, name)).map(|it| it.2)
    }

    /// The coverage of the data that a command writes, or `None` if its kind is not listed.
    #[must_use]
    pub fn of(command: &Command) -> Option<Self> {
        Some(match command {
            Command::Cluster(ClusterCommand::PutSetting { key, .. }) => {
                SETTINGS.iter().find(|(pattern, _)| fits(pattern, key))?.1
            }
            Command::Access(
                AccessCommand::Put { kind, name, .. } | AccessCommand::Delete { kind, name, .. },
            ) => Self::of_record(*kind, name)?,
            Command::Link(_) | Command::Retained(_) | Command::Session(_) => Self::Field,
            Command::Cluster(ClusterCommand::PutLimits(_)) | Command::LinkFile(_) => OF_FILES,
            Command::Cluster(_) | Command::Alarm(_) | Command::Numbered(_) => OF_MEMBERS,
            Command::Require(_) => Self::Omitted("it writes nothing"),
            Command::Route(_) => OF_SESSIONS,
            Command::Region(RegionCommand::Copy { .. }) => Self::Record,
            Command::Remote(_) | Command::Region(_) => OF_REMOTES,
        })
    }
}

fn fits(pattern: &str, name: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else { return pattern == name };
    name.strip_prefix(start).is_some_and(|rest| {
        pattern.is_empty() || rest.char_indices().any(|(at, _)| fits(pattern, &rest[at..]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_kinds_of_settings_and_records_have_no_coverage() {
        let of = |key: &str| {
            Coverage::of(&Command::Cluster(ClusterCommand::PutSetting {
                key: key.into(),
                value: None,
            }))
        };
        assert_eq!(of("join.token.0000002a"), Some(Coverage::JoinTokens));
        assert_eq!(of("homes.7.left_on.2.9"), Some(OF_MEMBERS));
        assert_eq!([of("join.new"), of("node.1.new"), of("homes.copies.new")], [None; 3]);
        assert_eq!(Coverage::of_record(AccessKind::Acl, "mqtt/ann"), None);
    }
}
