//! What a reload of the user files has taken from whom. `revoked_users` acts on it.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use spanmq_state::markers::FileChange;
use tokio::sync::Notify;

use super::logins::Logins;

/// The users that reloads have removed or demoted, until each task has taken them.
#[derive(Default)]
pub(crate) struct FileChanges {
    pub(crate) unapplied: Pending,
    pub(crate) unrecorded: Pending,
}

/// It holds each user of the files at most twice.
#[derive(Default)]
pub(crate) struct Pending {
    changes: Mutex<BTreeSet<(FileChange, String)>>,
    has_changes: Notify,
}

impl Pending {
    pub(crate) async fn take(&self) -> BTreeSet<(FileChange, String)> {
        self.has_changes.notified().await;
        std::mem::take(&mut *self.changes.lock())
    }
}

impl FileChanges {
    /// Notes what the users of `former` have lost. Call it once `present` is in force.
    pub(crate) fn note(&self, former: &Logins, present: &Logins) {
        let change = |user: &str| match present.is_superuser(user) {
            None => Some((FileChange::Removed, user.to_owned())),
            Some(false) if former.is_superuser(user) == Some(true) => {
                Some((FileChange::Demoted, user.to_owned()))
            }
            Some(_) => None,
        };
        let changes = Vec::from_iter(former.user_ids().filter_map(change));
        if changes.is_empty() {
            return;
        }
        for pending in [&self.unapplied, &self.unrecorded] {
            pending.changes.lock().extend(changes.iter().cloned());
            pending.has_changes.notify_one();
        }
    }
}
