//! Delivers the queues of a home that another node adopted while this node had its only copy.
//!
//! The copy is first moved to `old-queues/HOME-TIME`, so that this node can mirror the home again.
//! The directory lists the sessions whose queues are still due, so a restart repeats few of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::ensure;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use spanmq_host::blocking;
use spanmq_mqtt::{HomeJournal, OldQueues};
use spanmq_queue::loss::LossReason;
use spanmq_state::NodeId;
use spanmq_state::command::ClusterCommand;
use spanmq_transport::pass_on_leftovers;

use super::Homes;
use super::copy::JournalCopy;
use crate::sessions::migration;
use crate::sessions::old_queues::{RETRY, deliver, record, report_loss};

const FOLDER: &str = "old-queues";
/// An empty file in a journal whose lost queues were reported. After that, a queue that is not due may have
/// been delivered.
const REPORTED: &str = "reported";
/// How many sessions get their queues before the directory records that.
const SESSIONS_AT_ONCE: usize = 64;
/// Number of sessions whose batches wait for their homes at the same time.
const DELIVERIES_AT_ONCE: usize = 16;

impl Homes {
    /// Moves this node's copy of a home aside, and records that in the cluster's state.
    pub(super) async fn set_aside(&self, home: NodeId, copy: Arc<JournalCopy>) {
        let keys = self.raft.state().cluster().left_behind(home, self.raft.id());
        // Wait for a quorum first, or each attempt would leave an empty folder.
        if self.raft.read_barrier().await.is_err() {
            return;
        }
        #[cfg(feature = "mutants")]
        if fail::eval("mutant::left-behind-discarded", |_| ()).is_some() {
            copy.delete();
        }
        let aside =
            self.data_dir.join(FOLDER).join(format!("{home}-{:020}", spanmq_clock::wall_ms()));
        if let Err(error) = blocking(move || copy.set_aside(&aside)).await {
            tracing::error!(home, "cannot set an old session journal aside: {error:#}");
            return tokio::time::sleep(RETRY).await;
        }
        for key in keys {
            self.propose(ClusterCommand::PutSetting { key, value: None }).await;
        }
        self.left_behind.notify_one();
    }

    pub(super) async fn deliver_left_behind(self: Arc<Self>) {
        loop {
            let mut is_done = true;
            for home in self.old_journals().into_keys() {
                if let Err(error) = self.deliver_home(home).await {
                    tracing::warn!(
                        home,
                        "the queues in an old session journal must wait: {error:#}"
                    );
                    is_done = false;
                }
            }
            if is_done {
                self.left_behind.notified().await
            } else {
                tokio::time::sleep(RETRY).await
            }
        }
    }

    /// The folders that were set aside, oldest first, by home.
    fn old_journals(&self) -> BTreeMap<NodeId, BTreeSet<PathBuf>> {
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for entry in std::fs::read_dir(self.data_dir.join(FOLDER)).into_iter().flatten().flatten() {
            let home = entry.file_name().to_str().and_then(|it| it.split_once('-')?.0.parse().ok());
            if let Some(home) = home {
                all.entry(home).or_default().insert(entry.path());
            }
        }
        all
    }

    async fn deliver_session(
        &self,
        (client_id, epoch): &(Arc<str>, spanmq_state::Epoch),
        journals: &[Arc<OldQueues>],
    ) -> anyhow::Result<()> {
        // Skip a session that has ended since, even if its client has a new one.
        let is_owed = |it: &spanmq_state::Session| it.orphans.iter().any(|it| it.epoch == *epoch);
        for queues in journals {
            if self.raft.state().sessions().get(client_id).is_some_and(is_owed) {
                deliver((&self.raft, &self.broker), queues, client_id, client_id).await?;
            } else {
                let messages = queues.entries(client_id).len();
                report_loss(&self.broker, client_id, LossReason::SessionEnded, messages);
            }
        }
        Ok(())
    }

    /// Reports the queues in the journal in `dir` whose sessions have ended while it was unreachable.
    /// Blocks.
    fn report_ended(&self, (dir, queues): (&Path, &OldQueues), owed: &BTreeSet<&str>) {
        if dir.join(REPORTED).exists() {
            return;
        }
        for name in queues.names().iter().filter(|it| !owed.contains(&***it)) {
            // Only a clean start can have replaced a session that had time left.
            let is_replaced = self.raft.state().sessions().get(name).is_some();
            let reason = match is_replaced && !queues.can_have_expired(name) {
                true => LossReason::Discarded,
                false => LossReason::SessionEnded,
            };
            report_loss(&self.broker, name, reason, queues.entries(name).len());
        }
        // Ignore a failure, as on a full disk: a restart then reports too much, but the queues get through.
        let _ = std::fs::File::create(dir.join(REPORTED));
    }

    async fn deliver_home(self: &Arc<Self>, home: NodeId) -> anyhow::Result<()> {
        self.raft.read_barrier().await?;
        let (state, me) = (self.raft.state().clone(), self.raft.id());
        // List the folders only now: each queue that is due is then in one of them.
        ensure!(
            state.cluster().left_behind(home, me).is_empty(),
            "another copy is being set aside"
        );
        let folders = self.old_journals().remove(&home).unwrap_or_default();
        let (homes, opened) = (self.clone(), folders.clone());
        // The journal of an earlier release has queues under other names, which are delivered below.
        let is_upgraded = home == me && self.launcher.upgrading.is_set();
        let (owed, journals) = blocking(move || {
            let owed = state.sessions().owed_by(me, home);
            let names = owed.iter().map(|(client_id, _)| &**client_id).collect();
            let read = |dir: &PathBuf| {
                let queues = OldQueues::read(HomeJournal::open_files(dir)?.reader())?;
                if !is_upgraded {
                    homes.report_ended((dir.as_path(), &queues), &names);
                }
                anyhow::Ok(Arc::new(queues))
            };
            let journals: anyhow::Result<Vec<_>> = opened.iter().map(read).collect();
            (owed, journals)
        })
        .await;
        let journals = journals?;
        let sessions: Vec<_> = owed.chunk_by(|a, b| a.0 == b.0).collect();
        for some in sessions.chunks(SESSIONS_AT_ONCE) {
            let sessions = some.iter().filter_map(|records| records.first());
            let each = Vec::from_iter(sessions.map(|it| self.deliver_session(it, &journals)));
            stream::iter(each).buffer_unordered(DELIVERIES_AT_ONCE).try_collect::<()>().await?;
            record(&self.raft, &some.concat()).await?;
        }
        for queues in &journals {
            for name in queues.leftover_names() {
                let is_read = pass_on_leftovers(&self.broker, queues, &name).await;
                ensure!(is_read, "a message for a shared group cannot be read");
            }
        }
        if is_upgraded {
            for queues in &journals {
                migration::finish_set_aside((&self.raft, &self.broker), queues).await?;
            }
            self.launcher.upgrading.clear();
        }
        tracing::info!(
            home,
            sessions = sessions.len(),
            "the queues of an old session journal were delivered"
        );
        Ok(blocking(move || folders.iter().try_for_each(std::fs::remove_dir_all)).await?)
    }
}
