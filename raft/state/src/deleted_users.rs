//! Remembers deleted MQTT users for as long as they have sessions, so that another login may take
//! the client ID of such a session (A6).
//!
//! Absence alone proves nothing, because a user may be in a file that only some nodes have. So a
//! deletion leaves a marker, which is an ordinary access record.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::{DELETED_USER as MARKER, USER};
use crate::command::{AccessCommand, Command};
use crate::state::State;
use crate::types::{AccessKind, Epoch, Revision, SecretText};

/// The built-in user of a principal. `None` for every other kind of login.
#[must_use]
pub fn built_in_user(principal: &str) -> Option<&str> {
    principal.split('\0').next()?.strip_prefix("user:")
}

/// The commands that delete a user and leave its marker. Propose them together.
#[must_use]
pub fn delete(user: &str) -> Vec<Command> {
    let marker = AccessCommand::Put {
        kind: AccessKind::User,
        name: format!("{MARKER}{user}").into(),
        record: SecretText::new("{}"),
        create_only: false,
        expected: None,
    };
    vec![delete_record(USER, user, None), Command::Access(marker)]
}

fn delete_record(prefix: &str, user: &str, expected: Option<Revision>) -> Command {
    let name = format!("{prefix}{user}").into();
    Command::Access(AccessCommand::Delete { kind: AccessKind::User, name, expected })
}

fn has_record(state: &State, prefix: &str, user: &str) -> bool {
    state.access.get(AccessKind::User, &format!("{prefix}{user}")).is_some()
}

/// The user and the epoch of the session of `client_id`, if that session is offline, and its user
/// was deleted and has not been created again. The caller checks the user files.
#[must_use]
pub fn abandoned_session(state: &State, client_id: &str) -> Option<(Arc<str>, Epoch)> {
    let session = state.sessions.get(client_id).filter(|it| it.detached_at_ms.is_some())?;
    let user = built_in_user(&session.principal)?;
    (has_record(state, MARKER, user) && !has_record(state, USER, user))
        .then(|| (user.into(), session.owner.epoch))
}

/// The commands that remove the markers of the users for which `exists` holds.
#[must_use]
pub fn forget_existing(state: &State, exists: impl Fn(&str) -> bool) -> Vec<Command> {
    let markers = state.access.below(AccessKind::User, MARKER, "").filter(|(user, _)| exists(user));
    markers.map(|(user, marker)| delete_record(MARKER, user, Some(marker.revision))).collect()
}

/// The commands that remove the markers up to the log index `settled` whose users have no session or
/// were created again. A later marker stays, because a login from before its deletion may still claim
/// a session. Scans the whole directory if there are such markers.
#[must_use]
pub fn forget_unused(state: &State, settled: Revision) -> Vec<Command> {
    let markers = state.access.below(AccessKind::User, MARKER, "");
    let markers = markers.map(|(user, marker)| (user, marker.revision));
    let mut unused = BTreeMap::from_iter(markers.filter(|(_, revision)| *revision <= settled));
    for (_, session) in state.sessions.shards.iter().flat_map(|shard| shard.sessions.iter()) {
        if unused.is_empty() {
            break;
        }
        if let Some(user) = built_in_user(&session.principal)
            && unused.contains_key(user)
            && !has_record(state, USER, user)
        {
            unused.remove(user);
        }
    }
    unused.into_iter().map(|(user, revision)| delete_record(MARKER, user, Some(revision))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::Changes;
    use crate::command::{Batch, SessionCommand, WillAction};

    fn apply(state: &mut State, commands: Vec<Command>) {
        state.apply(state.applied() + 1, &Batch::new(commands), &mut Changes::default());
    }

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

    fn connect(state: &mut State, client_id: &str, principal: &str) {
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
    fn marker_lasts_until_the_last_session_ends_or_the_user_returns() {
        let mut state = State::default();
        for user in ["held", "ended", "back", "filed", "recent"] {
            connect(&mut state, user, &format!("user:{user}"));
            apply(&mut state, delete(user));
        }
        let settled = state.applied() - 1;
        disconnect(&mut state, "ended", 0);
        disconnect(&mut state, "recent", 0);
        create(&mut state, "back");
        let mut commands = forget_unused(&state, settled);
        commands.extend(forget_existing(&state, |user| user == "filed"));
        apply(&mut state, commands);
        let left = state.access().below(AccessKind::User, MARKER, "").map(|(user, _)| user);
        assert_eq!(Vec::from_iter(left), ["held", "recent"]);
    }

    #[test]
    fn outdated_cleanup_keeps_the_marker_of_a_second_deletion() {
        let mut state = State::default();
        apply(&mut state, delete("ann"));
        let outdated = forget_unused(&state, state.applied());
        assert_eq!(outdated.len(), 1);
        apply(&mut state, delete("ann"));
        apply(&mut state, outdated);
        assert!(has_record(&state, MARKER, "ann"));
    }
}
