//! Decides whether an MQTT user is deleted, so that another login may take the client ID of its
//! session (A6).
//!
//! Absence alone proves nothing, because a user may be in a file that only some nodes have. So a
//! deletion leaves a [marker](crate::markers).

use std::sync::Arc;

use crate::access::{DELETED_USER as MARKER, USER};
use crate::command::{AccessCommand, Command};
use crate::markers;
pub use crate::markers::built_in_user;
use crate::state::State;
use crate::types::{AccessKind, Epoch, Revision, SecretText};

/// The text of a marker whose user has a namesake in the files of some node.
const IN_FILE: &str = r#"{"in_file":true}"#;

/// The commands that delete a user and leave its marker. Propose them together.
#[must_use]
pub fn delete(user: &str) -> Vec<Command> {
    markers::delete(AccessKind::User, &[USER, user].concat())
}

/// The Raft index of the user's last deletion. It may have been created again since.
#[must_use]
pub fn deleted_at(state: &State, user: &str) -> Option<Revision> {
    Some(state.access.get(AccessKind::User, &[MARKER, user].concat())?.revision)
}

/// Whether the user was deleted, has not been created again, and is not known to be in a file.
#[must_use]
pub fn is_deleted(state: &State, user: &str) -> bool {
    let get = |prefix| state.access.get(AccessKind::User, &[prefix, user].concat());
    get(MARKER).is_some_and(|marker| marker.record.reveal() != IN_FILE) && get(USER).is_none()
}

/// The user and the epoch of the session of `client_id`, if that session is offline, and its user
/// [`is_deleted`]. The caller checks the user files.
#[must_use]
pub fn abandoned_session(state: &State, client_id: &str) -> Option<(Arc<str>, Epoch)> {
    let session = state.sessions.get(client_id).filter(|it| it.detached_at_ms.is_some())?;
    let user = built_in_user(&session.principal)?;
    is_deleted(state, user).then(|| (user.into(), session.owner.epoch))
}

/// The commands that tell all nodes which deleted users have a namesake in a file.
#[must_use]
pub fn note_namesakes(state: &State, is_in_file: impl Fn(&str) -> bool) -> Vec<Command> {
    let markers = state.access.below(AccessKind::User, MARKER, "");
    let namesakes = markers.filter(|(user, _)| is_in_file(user) && is_deleted(state, user));
    let note = |user, revision| {
        Command::Access(AccessCommand::Put {
            kind: AccessKind::User,
            name: [MARKER, user].concat().into(),
            record: SecretText::new(IN_FILE),
            create_only: false,
            expected: Some(revision),
        })
    };
    namesakes.map(|(user, marker)| note(user, marker.revision)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{SessionCommand, WillAction};
    use crate::markers::tests::{apply, connect};

    fn create(state: &mut State, user: &str) {
        let put = AccessCommand::Put {
            kind: AccessKind::User,
            name: format!("{USER}{user}").into(),
            record: SecretText::new("{}"),
            create_only: true,
            expected: None,
        };
        apply(state, vec![Command::Access(put)]);
    }

    fn disconnect(state: &mut State, client_id: &str, expiry_s: u32) {
        let epoch = state.sessions().get(client_id).unwrap().owner.epoch;
        let (client_id, will) = (client_id.into(), WillAction::Discard);
        let detached = SessionCommand::Detached { client_id, epoch, at_ms: 0, expiry_s, will };
        apply(state, vec![Command::Session(detached)]);
    }

    #[test]
    fn session_is_abandoned_only_while_offline_and_its_user_is_deleted_a6() {
        let mut state = State::default();
        connect(&mut state, "c", "user:ann\0tenant/");
        apply(&mut state, delete("ann"));
        assert_eq!(abandoned_session(&state, "c"), None, "it is connected");
        disconnect(&mut state, "c", 60);
        assert_eq!(abandoned_session(&state, "c").unwrap().0, "ann".into());
        create(&mut state, "ann");
        assert_eq!(abandoned_session(&state, "c"), None, "the user is back");
    }

    #[test]
    fn sessions_of_other_logins_with_the_same_name_are_not_abandoned_a6() {
        let mut state = State::default();
        apply(&mut state, delete("ann"));
        for principal in ["jwt:user:ann", "http:user:ann", "cert:ann", "anonymous", "user:bob"] {
            connect(&mut state, principal, principal);
            disconnect(&mut state, principal, 60);
            assert_eq!(abandoned_session(&state, principal), None, "{principal}");
        }
    }

    #[test]
    fn namesake_in_a_file_keeps_its_session_but_the_deletion_stays_known() {
        let mut state = State::default();
        ["filed", "gone"].into_iter().for_each(|user| apply(&mut state, delete(user)));
        let commands = note_namesakes(&state, |user| user == "filed");
        apply(&mut state, commands);
        assert!(!is_deleted(&state, "filed") && is_deleted(&state, "gone"));
        assert!(deleted_at(&state, "filed").is_some());
        assert_eq!(note_namesakes(&state, |user| user == "filed"), []);
    }
}
