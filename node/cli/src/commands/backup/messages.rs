//! Restores the retained messages of a backup.

use serde_json::json;

use super::batches::batches_by_size;
use super::file::{Backup, VERSION};
use super::revocations::{IMPORT, Step};
use crate::api::client::Client;
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;
use crate::terminal::table::items;

pub(super) struct Messages<'a> {
    client: &'a Client,
    backup: &'a Backup,
    overwrite: bool,
    /// The number of topics that keep a later write.
    newer: usize,
    /// The first refusal by the cluster's limits.
    pub(super) refused: Option<Failure>,
}

impl<'a> Messages<'a> {
    pub(super) fn new(client: &'a Client, backup: &'a Backup, overwrite: bool) -> Self {
        Self { client, backup, overwrite, newer: 0, refused: None }
    }

    pub(super) fn preview(&mut self) -> Result<(), Failure> {
        self.send(true, &mut Progress::new())
    }

    /// Goes on if the cluster's limits refuse some.
    pub(super) fn restore(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        self.send(false, progress)
    }

    fn send(&mut self, dry_run: bool, progress: &mut Progress) -> Result<(), Failure> {
        let mut done = 0;
        for part in self.backup.parts()? {
            let part = part?;
            for some in batches_by_size(items(&part["retained"])) {
                let body = json!({
                    "version": VERSION, "retained": some, "overwrite_retained": self.overwrite, "dry_run": dry_run,
                });
                match self.client.post(IMPORT, &body) {
                    Err(failure) if failure.is_over_limit() => {
                        _ = self.refused.get_or_insert(failure)
                    }
                    other => self.newer += other?["newer_retained"].as_u64().unwrap_or(0) as usize,
                }
                done += some.len();
                progress.update(|| format!("{done} of {} retained messages", self.backup.messages));
            }
        }
        Ok(())
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = Step> + use<> {
        let (newer, others) = (self.newer, self.backup.messages.saturating_sub(self.newer));
        let kept =
            || format!("{newer} retained topics with a later write (see --overwrite-retained)");
        let replaced = (others > 0).then(|| ("replace", format!("{others} retained messages")));
        replaced.into_iter().chain((newer > 0).then(|| ("keep", kept())))
    }
}
