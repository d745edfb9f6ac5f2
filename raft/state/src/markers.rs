//! Markers remember what was revoked: a deleted user, key, invitation or ban, and a user that a node's
//! file has lost or demoted (decision 84).
//!
//! A marker is an ordinary access record, and its revision dates the revocation. Connections from before
//! it end, and a restore does not undo it.

use std::collections::BTreeMap;

use crate::access::{Access, DELETED_USER, FILE_USER, USER, user_of_marker};
use crate::command::{AccessCommand, Command};
use crate::state::State;
use crate::types::{AccessKind, NodeId, Revision, SecretText};

/// The name prefix of the markers of all deleted records but MQTT users.
const DELETED: &str = "deleted/";

/// The name prefixes of markers, and how many of each are kept. Each kind has its own limit, so that
/// lifting many bans does not displace a revoked site.
const LIMITS: [(&str, usize); 7] = [
    (DELETED_USER, 100_000),
    (FILE_USER, 0),
    ("deleted/site/", 10_000),
    ("deleted/link/", 10_000),
    ("deleted/dashboard/", 10_000),
    ("deleted/api_key/", 10_000),
    ("deleted/ban/", 10_000),
];

/// The built-in user of a principal. `None` for every other kind of login.
#[must_use]
pub fn built_in_user(principal: &str) -> Option<&str> {
    principal.split('\0').next()?.strip_prefix("user:")
}

/// What a reload has taken from a user of a node's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileChange {
    Removed,
    /// It is no longer a superuser.
    Demoted,
}

impl FileChange {
    /// The command that records this change in the files of `node`.
    #[must_use]
    pub fn record(self, node: NodeId, user: &str) -> Command {
        put(self.marker(node, user))
    }

    /// The Raft index of the last such change, if its marker still exists.
    #[must_use]
    pub fn recorded_at(self, access: &Access, node: NodeId, user: &str) -> Option<Revision> {
        Some(access.get(AccessKind::User, &self.marker(node, user))?.revision)
    }

    fn marker(self, node: NodeId, user: &str) -> String {
        let change = match self {
            Self::Removed => "removed",
            Self::Demoted => "demoted",
        };
        format!("{FILE_USER}{node}.{change}/{user}")
    }
}

/// The commands that delete a record and leave its marker. Propose them together.
#[must_use]
pub fn delete(kind: AccessKind, name: &str) -> Vec<Command> {
    let delete = AccessCommand::Delete { kind, name: name.into(), expected: None };
    vec![Command::Access(delete), put(marker_of(kind, name))]
}

/// The Raft index of a record's last deletion, if its marker still exists. The record may have been
/// created again since.
#[must_use]
pub fn deleted_at(access: &Access, kind: AccessKind, name: &str) -> Option<Revision> {
    Some(access.get(AccessKind::User, &marker_of(kind, name))?.revision)
}

fn marker_of(kind: AccessKind, name: &str) -> String {
    match (kind, name.strip_prefix(USER)) {
        (AccessKind::ApiKey, _) => format!("{DELETED}api_key/{name}"),
        (_, Some(user)) => format!("{DELETED_USER}{user}"),
        (_, None) => format!("{DELETED}{name}"),
    }
}

fn put(name: String) -> Command {
    let (kind, name, record) = (AccessKind::User, name.into(), SecretText::new("{}"));
    Command::Access(AccessCommand::Put { kind, name, record, create_only: false, expected: None })
}

/// The commands that remove the oldest markers beyond each limit. Those of users with a session stay.
/// So do those after the log index `settled`, because an earlier login may still claim a session.
/// Scans the whole directory if there are too many markers.
#[must_use]
pub fn forget_oldest(state: &State, settled: Revision) -> Vec<Command> {
    forget_beyond(&LIMITS, state, settled)
}

fn forget_beyond(limits: &[(&str, usize)], state: &State, settled: Revision) -> Vec<Command> {
    let mut surplus = Vec::new();
    for (prefix, limit) in limits {
        let markers = state.access.below(AccessKind::User, prefix, "");
        let mut markers = Vec::from_iter(markers.map(|(rest, it)| (it.revision, rest)));
        let count = markers.len().saturating_sub(*limit);
        if count > 0 {
            markers.sort_unstable();
        }
        let oldest = markers.into_iter().take(count).filter(|(revision, _)| *revision <= settled);
        surplus.extend(oldest.map(|(revision, rest)| (format!("{prefix}{rest}"), revision)));
    }
    let users = surplus.iter().filter_map(|(name, _)| user_of_marker(name));
    let mut has_session = BTreeMap::from_iter(users.map(|user| (user, false)));
    if !has_session.is_empty() {
        for (_, session) in state.sessions.shards.iter().flat_map(|shard| shard.sessions.iter()) {
            if let Some(it) =
                built_in_user(&session.principal).and_then(|it| has_session.get_mut(it))
            {
                *it = true;
            }
        }
    }
    let unused =
        surplus.iter().filter(|(name, _)| !user_of_marker(name).is_some_and(|it| has_session[it]));
    let delete = |(name, revision): &(String, Revision)| {
        let (kind, name, expected) = (AccessKind::User, name.as_str().into(), Some(*revision));
        Command::Access(AccessCommand::Delete { kind, name, expected })
    };
    unused.map(delete).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::changes::Changes;
    use crate::command::{Batch, SessionCommand};

    pub(crate) fn apply(state: &mut State, commands: Vec<Command>) {
        state.apply(state.applied() + 1, &Batch::new(commands), &mut Changes::default());
    }

    pub(crate) fn connect(state: &mut State, client_id: &str, principal: &str) {
        let claim = SessionCommand::Claim {
            client_id: client_id.into(),
            node: 1,
            clean_start: false,
            principal: principal.into(),
            expiry_s: 60,
            persistent: true,
            will: None,
            at_ms: 0,
        };
        apply(state, vec![Command::Session(claim)]);
    }

    fn is_marked(state: &State, name: &str) -> bool {
        deleted_at(state.access(), AccessKind::User, name).is_some()
    }

    #[test]
    fn each_kind_forgets_its_oldest_markers_unless_they_are_needed() {
        let mut state = State::default();
        connect(&mut state, "c", "user:held");
        let names = ["site/a", "mqtt/held", "mqtt/old", "mqtt/recent", "mqtt/newest"];
        names.iter().for_each(|name| apply(&mut state, delete(AccessKind::User, name)));
        let limits = [(DELETED_USER, 1), ("deleted/site/", 1)];
        let commands = forget_beyond(&limits, &state, state.applied() - 2);
        apply(&mut state, commands);
        assert_eq!(names.map(|name| is_marked(&state, name)), [true, true, false, true, true]);
    }

    #[test]
    fn marker_of_a_file_user_lasts_as_long_as_its_sessions() {
        let mut state = State::default();
        connect(&mut state, "c", "user:a/b");
        apply(&mut state, ["a/b", "b"].map(|user| FileChange::Removed.record(7, user)).into());
        let commands = forget_oldest(&state, state.applied());
        apply(&mut state, commands);
        let at = |user| FileChange::Removed.recorded_at(state.access(), 7, user);
        assert_eq!((at("a/b"), at("b")), (Some(2), None));
    }

    #[test]
    fn outdated_cleanup_keeps_the_marker_of_a_second_deletion() {
        let mut state = State::default();
        apply(&mut state, delete(AccessKind::User, "mqtt/ann"));
        let outdated = forget_beyond(&[(DELETED_USER, 0)], &state, state.applied());
        assert_eq!(outdated.len(), 1);
        apply(&mut state, delete(AccessKind::User, "mqtt/ann"));
        apply(&mut state, outdated);
        assert!(is_marked(&state, "mqtt/ann"));
    }

    #[test]
    fn marker_of_every_kind_of_record_has_a_limit() {
        let users = ["mqtt/a", "site/a", "link/a", "dashboard/a", "ban/clientid/a"];
        let keys = [(AccessKind::ApiKey, "mqtt/a")];
        for (kind, name) in users.map(|name| (AccessKind::User, name)).into_iter().chain(keys) {
            let marker = marker_of(kind, name);
            assert!(LIMITS.iter().any(|(prefix, _)| marker.starts_with(prefix)), "{marker}");
        }
    }
}
