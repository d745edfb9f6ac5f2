//! Ends the connections of a removed built-in user, and the rights of a former superuser (decision 84).
//!
//! A login notes the Raft index at which it has read its user, and a later marker revokes it. So each
//! node can judge a session at any time, even if another node has checked the password.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::{Client, Standing, UserLogin};
use spanmq_raft::{RaftNode, StateNotification};
use spanmq_state::deleted_users::{self, built_in_user};
use spanmq_state::markers::FileChange;
use spanmq_state::{Event, NodeId, Revision, State, portions};

use super::access::{Access, AccessPort};

/// Pause after each pass over the sessions, so that further changes share the next one.
const PASS_PAUSE: Duration = Duration::from_millis(100);
/// Delay before the changes of a file are proposed again while the cluster has no quorum.
const RECORD_RETRY: Duration = Duration::from_secs(1);

/// A built-in user as one node sees it.
struct Evidence<'a> {
    state: &'a State,
    node: NodeId,
    user: &'a str,
    /// Whether the files of `node` make the user a superuser; `None` if they do not list it.
    in_files: Option<bool>,
}

impl Evidence<'_> {
    fn standing(&self, login: Option<UserLogin>, is_superuser: bool) -> Standing {
        if self.is_removed(login) {
            Standing::Removed
        } else if is_superuser && self.is_demoted(login) {
            Standing::Demoted
        } else {
            Standing::Unchanged
        }
    }

    fn is_removed(&self, login: Option<UserLogin>) -> bool {
        match login {
            Some(UserLogin { file_of: None, read_at }) => {
                deleted_users::deleted_at(self.state, self.user) > Some(read_at)
            }
            // A node needs no quorum to apply its own files.
            Some(UserLogin { file_of: Some(node), read_at }) => {
                node == self.node && self.in_files.is_none()
                    || self.changed_at(FileChange::Removed, node) > Some(read_at)
            }
            // Absence alone proves nothing, because the user may be in the files of another node.
            None => {
                (deleted_users::is_deleted(self.state, self.user)
                    || self.has_changed_anywhere(FileChange::Removed))
                    && self.in_files.or_else(|| self.in_cluster()).is_none()
            }
        }
    }

    fn is_demoted(&self, login: Option<UserLogin>) -> bool {
        match login {
            // This node may lag behind the one that has relayed the client.
            Some(UserLogin { file_of: None, read_at }) => {
                self.state.applied() >= read_at && self.in_cluster() != Some(true)
            }
            Some(UserLogin { file_of: Some(node), read_at }) => {
                node == self.node && self.in_files != Some(true)
                    || self.changed_at(FileChange::Demoted, node) > Some(read_at)
            }
            None => match self.in_files.or_else(|| self.in_cluster()) {
                Some(is_superuser) => !is_superuser,
                None => self.has_changed_anywhere(FileChange::Demoted),
            },
        }
    }

    /// Like `in_files`, for the users of the cluster.
    fn in_cluster(&self) -> Option<bool> {
        spanmq_api::mqtt_user(self.state, self.user).map(|user| user.is_superuser)
    }

    fn changed_at(&self, change: FileChange, node: NodeId) -> Option<Revision> {
        change.recorded_at(self.state.access(), node, self.user)
    }

    fn has_changed_anywhere(&self, change: FileChange) -> bool {
        self.state.cluster().members().any(|member| self.changed_at(change, member.id).is_some())
    }
}

impl AccessPort {
    /// What has become of a principal's built-in user since `login`. That is `None` for a session or a
    /// will from a journal or the directory.
    pub(crate) fn standing_of(
        &self,
        principal: &str,
        login: Option<UserLogin>,
        is_superuser: bool,
    ) -> Standing {
        let Some(user) = built_in_user(principal) else { return Standing::Unchanged };
        let (node, in_files) = (self.raft.id(), self.access.file_user_is_superuser(user));
        Evidence { state: &self.raft.state(), node, user, in_files }.standing(login, is_superuser)
    }
}

/// Applies removals and demotions to this node's sessions, until the node stops. One pass serves all
/// users that have changed since the last.
pub(crate) async fn enforce(raft: RaftNode, access: Arc<Access>, broker: BrokerHandle) {
    let mut events = raft.events(|event| matches!(event, Event::Revoked { .. }));
    // `None` stands for all users.
    let (mut users, mut is_current) = (None::<HashSet<Arc<str>>>, false);
    loop {
        // A starting node replays outdated changes, which must not suspend any subscription.
        is_current = is_current || raft.read_barrier().await.is_ok();
        std::iter::from_fn(|| events.try_next()).for_each(|next| add(&mut users, next));
        let changed = users.replace(HashSet::new());
        let is_affected = move |client: &Client| {
            (is_current || client.login.is_some())
                && built_in_user(&client.principal)
                    .is_some_and(|user| changed.as_ref().is_none_or(|it| it.contains(user)))
        };
        broker.recheck_logins(Arc::new(is_affected)).await;
        tokio::time::sleep(PASS_PAUSE).await;
        tokio::select! {
            next = events.next() => add(&mut users, next),
            changes = access.file_changes.unapplied.take() => {
                users = Some(changes.into_iter().map(|(_, user)| user.into()).collect());
            }
        }
    }
}

fn add(users: &mut Option<HashSet<Arc<str>>>, notification: StateNotification) {
    match (notification, users.as_mut()) {
        (StateNotification::Events(events), Some(users)) => {
            users.extend(events.into_iter().filter_map(|event| match event {
                Event::Revoked { user } => Some(user),
                _ => None,
            }));
        }
        _ => *users = None,
    }
}

/// Stores the changes of this node's files as markers, until the node stops. Other nodes have the
/// sessions of the clients that this one relays, and publish their wills.
pub(crate) async fn record(raft: RaftNode, access: Arc<Access>) {
    loop {
        let changes = access.file_changes.unrecorded.take().await;
        let commands = changes.iter().map(|(change, user)| change.record(raft.id(), user));
        for commands in portions(commands.collect()) {
            while raft.propose(commands.clone()).await.is_err() {
                tokio::time::sleep(RECORD_RETRY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use spanmq_access::{HashScheme, User};
    use spanmq_state::command::AccessCommand;
    use spanmq_state::{AccessKind, Batch, Changes, Command, SecretText};

    use super::*;

    const HERE: NodeId = 1;
    const THERE: NodeId = 2;

    fn apply(state: &mut State, commands: Vec<Command>) {
        state.apply(state.applied() + 1, &Batch::new(commands), &mut Changes::default());
    }

    fn put(state: &mut State, is_superuser: bool) {
        let password = HashScheme::Plain.decoy();
        let user = User { user_id: "ann".into(), password, is_superuser, namespace: None };
        let (kind, name) = (AccessKind::User, "mqtt/ann".into());
        let record = SecretText::new(user.to_record());
        let put = AccessCommand::Put { kind, name, record, create_only: false, expected: None };
        apply(state, vec![Command::Access(put)]);
    }

    fn standing(
        state: &State,
        in_files: Option<bool>,
        (file_of, read_at): (Option<NodeId>, Revision),
    ) -> Standing {
        let evidence = Evidence { state, node: HERE, user: "ann", in_files };
        evidence.standing(Some(UserLogin { file_of, read_at }), true)
    }

    #[test]
    fn deletion_revokes_only_earlier_logins_of_the_clusters_user() {
        let mut state = State::default();
        put(&mut state, true);
        apply(&mut state, deleted_users::delete("ann"));
        put(&mut state, true);
        assert_eq!(standing(&state, None, (None, 1)), Standing::Removed);
        assert_eq!(standing(&state, None, (None, 3)), Standing::Unchanged);
        assert_eq!(standing(&state, Some(true), (Some(HERE), 1)), Standing::Unchanged);
    }

    #[test]
    fn lagging_node_does_not_judge_a_later_login() {
        let mut state = State::default();
        assert_eq!(standing(&state, None, (None, 2)), Standing::Unchanged);
        put(&mut state, false);
        assert_eq!(standing(&state, None, (None, 2)), Standing::Unchanged);
        assert_eq!(standing(&state, None, (None, 1)), Standing::Demoted);
    }

    #[test]
    fn login_from_a_file_depends_only_on_the_files_of_its_node() {
        let mut state = State::default();
        assert_eq!(standing(&state, None, (Some(HERE), 0)), Standing::Removed);
        assert_eq!(standing(&state, Some(false), (Some(HERE), 0)), Standing::Demoted);
        assert_eq!(standing(&state, None, (Some(THERE), 0)), Standing::Unchanged);
        apply(&mut state, vec![FileChange::Removed.record(THERE, "ann")]);
        assert_eq!(standing(&state, Some(true), (Some(THERE), 0)), Standing::Removed);
        assert_eq!(standing(&state, None, (Some(THERE), 1)), Standing::Unchanged);
        assert_eq!(standing(&state, Some(true), (Some(HERE), 0)), Standing::Unchanged);
    }
}
