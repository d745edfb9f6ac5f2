//! The sessions of a backup: their owners and subscriptions, without their messages.

use serde_json::{Value, json};
use spanmq_sites::Invitee;

use super::batches::batches_by_size;
use super::file::{Backup, VERSION, Writer};
use super::revocations::{IMPORT, Step};
use crate::api::client::Client;
use crate::terminal::failure::Failure;
use crate::terminal::out;
use crate::terminal::progress::Progress;
use crate::terminal::table::items;

/// The counts in the cluster's response, each with its action and description in the report.
const RESULTS: [(&str, &str, &str); 4] = [
    ("restored", "create", "sessions"),
    ("existing", "unchanged", "sessions whose client IDs have one"),
    ("revoked", "keep", "sessions of deleted users and sites (deleted)"),
    ("not_allowed", "skip", "sessions that this cluster's limits do not allow"),
];

/// Writes the cluster's sessions to the file, and returns their number.
pub(super) fn save(
    client: &Client,
    file: &mut Writer<'_>,
    progress: &mut Progress,
) -> Result<usize, Failure> {
    let (mut count, mut cursor) = (0, Value::Null);
    loop {
        let mut page = match client.post("/backup/sessions", &json!({ "cursor": cursor })) {
            Err(failure) if failure.status == 404 && cursor.is_null() => {
                out::warning(None, "the backup has no sessions: the node is older than 0.6.0");
                return Ok(0);
            }
            page => page?,
        };
        cursor = page["cursor"].take();
        count += items(&page["sessions"]).len();
        // Write even an empty page, which tells this backup from one of an earlier release.
        file.add(&json!({ "sessions": items(&page["sessions"]) }))?;
        progress.update(|| format!("{count} sessions"));
        if cursor.is_null() {
            return Ok(count);
        }
    }
}

/// Whose sessions to restore. A hub ends those of a site that it does not know, so they must follow the
/// invitations.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owners {
    Clients,
    Sites,
}

impl Owners {
    fn of(session: &Value) -> Self {
        let invitee = session["clientid"].as_str().and_then(Invitee::of_login);
        invitee.map_or(Self::Clients, |_| Self::Sites)
    }
}

/// Restores the sessions of a backup, and counts the results.
pub(super) struct Sessions<'a> {
    client: &'a Client,
    /// `None` if there is nothing to restore.
    backup: Option<&'a Backup>,
    undoes_revocations: bool,
    /// In the order of [`RESULTS`].
    counts: [u64; RESULTS.len()],
}

impl<'a> Sessions<'a> {
    pub(super) fn new(
        client: &'a Client,
        backup: &'a Backup,
        are_skipped: bool,
        undoes_revocations: bool,
    ) -> Self {
        if backup.sessions.is_none() && !are_skipped {
            let text = "this backup is from before 0.6.0 and has no sessions: what sites and links have \
                        buffered is lost unless its consumers subscribe first";
            out::warning(None, text);
        }
        let backup = Some(backup).filter(|it| !are_skipped && it.sessions > Some(0));
        Self { client, backup, undoes_revocations, counts: Default::default() }
    }

    /// Counts what a restore would do.
    pub(super) fn preview(&mut self) -> Result<(), Failure> {
        self.send(None, &mut Progress::new())
    }

    pub(super) fn restore(
        &mut self,
        owners: Owners,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        self.send(Some(owners), progress).map_err(|failure| {
            failure
                .while_doing("the restore has stopped at the sessions (--no-sessions skips them)")
        })
    }

    /// Sends the sessions of these owners, or all of them as a dry run.
    fn send(&mut self, owners: Option<Owners>, progress: &mut Progress) -> Result<(), Failure> {
        let Some(backup) = self.backup else { return Ok(()) };
        for part in backup.parts()? {
            let part = part?;
            // The retained messages follow the last session.
            let Some(all) = part["sessions"].as_array() else { break };
            let due = all.iter().filter(|it| owners.is_none_or(|owners| owners == Owners::of(it)));
            for some in batches_by_size(due) {
                let body = json!({ "version": VERSION, "sessions": some, "dry_run": owners.is_none(),
                                   "undo_revocations": self.undoes_revocations });
                let response = self.client.post(IMPORT, &body)?;
                for (count, (field, ..)) in self.counts.iter_mut().zip(RESULTS) {
                    *count += response["sessions"][field].as_u64().unwrap_or(0);
                }
                let (done, total) = (self.counts.iter().sum::<u64>(), backup.sessions.unwrap_or(0));
                progress.update(|| format!("{done} of {total} sessions"));
            }
        }
        Ok(())
    }

    /// The lines for the report.
    pub(super) fn steps(&self) -> impl Iterator<Item = Step> {
        let counted = self.counts.into_iter().zip(RESULTS).filter(|(count, _)| *count > 0);
        counted.map(|(count, (_, action, what))| (action, format!("{count} {what}")))
    }
}
