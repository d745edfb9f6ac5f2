//! Replicates link buffers. Every batch that a buffer writes to disk also goes into the journal of
//! its node's first home, whose primary releases or recovers it (`link_recovery`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use spanmq_host::blocking;
use spanmq_linking::{BufferCopies, BufferProgress, CopiedBatch, Linking};
use spanmq_mqtt::{BufferId, LinkBatch};
use spanmq_segment::Room;
use spanmq_state::{Command, Home, NodeId};
use tokio::sync::Semaphore;

use super::wire::json;
use super::{Homes, TICK};
use crate::query_kind::QueryKind;
use crate::wiring::links::list::LinkList;

pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// Maximum bytes of link buffer batches that wait to be replicated. Beyond this, publishes are
/// refused (0x97).
const WAITING_BYTES_MAX: usize = 256 << 20;
/// Estimated memory overhead of a link buffer batch that waits to be replicated, in addition to its
/// content.
const BATCH_BYTES: usize = 2 << 10;

/// Splits the name in a [`BufferId`] into link name and log name. Link names contain no `/`.
pub(super) fn split(name: &str) -> (&str, Option<&str>) {
    name.split_once('/').map_or((name, None), |(link, log)| (link, Some(log)))
}

#[derive(Clone)]
pub(super) struct LinkCopies {
    pub(super) homes: Arc<Homes>,
    pub(super) linking: Arc<Linking>,
    capacity: Arc<Semaphore>,
}

impl Homes {
    /// Sends the batches of this node's link buffers to its first home, and answers the other nodes.
    pub(super) fn keep_link_copies(self: &Arc<Self>, linking: &Arc<Linking>) -> LinkCopies {
        let capacity = Arc::new(Semaphore::new(WAITING_BYTES_MAX));
        let copies = LinkCopies { homes: self.clone(), linking: linking.clone(), capacity };
        linking.copy_buffers_with(Box::new(copies.clone()));
        let asked = copies.clone();
        self.raft.peers().on_query(QueryKind::KeepLinkBatch, move |_, body| {
            let (asked, batch) = (asked.clone(), LinkBatch::decode(&body));
            async move {
                Ok(json(&match batch {
                    Some(batch) => asked.keep_here(batch).await,
                    None => false,
                }))
            }
        });
        let asked = copies.clone();
        self.raft.peers().on_query(QueryKind::LinkProgress, move |_, link| {
            let (asked, link) = (asked.clone(), Arc::from(String::from_utf8_lossy(&link)));
            async move { Ok(json(&asked.progress_here(link).await)) }
        });
        copies
    }

    /// How long a home without sessions may lack a primary, for the sake of the link messages that it
    /// may hold. `None` if there are no links.
    pub(super) fn links_wait(&self, home: &Home) -> Option<Duration> {
        let state = self.raft.state();
        let has_failed = || home.id == home.server && spanmq_linking::has_failed(&state, home.id);
        let has_links = state.links().list().len() > 0;
        has_links.then(|| if has_failed() { Duration::ZERO } else { self.launcher.lost_after })
    }

    /// The commands that make later messages wait for the link backlogs of the primary of `home`, which
    /// this node is about to replace.
    pub(super) fn failover_marks(&self, home: &Home) -> Vec<Command> {
        if home.server == self.raft.id() { Vec::new() } else { self.marks_of_all_links(home) }
    }

    /// Makes later messages wait for this node's link backlogs, before it hands over the home `id`.
    pub(super) async fn mark_link_backlogs(&self, id: NodeId) {
        if !self.launcher.links.mark_backlogs().await {
            // A restarted node can hand a home over before it knows what its buffers hold.
            let marks = self.router.register(id).map(|home| self.marks_of_all_links(&home));
            for commands in spanmq_state::portions(marks.unwrap_or_default()) {
                let _ = self.raft.propose(commands).await;
            }
        }
    }

    fn marks_of_all_links(&self, home: &Home) -> Vec<Command> {
        let (date_ms, state) = (self.raft.date_ms(), self.raft.state().clone());
        let has_sessions = state.sessions().persistent_by_home().get(&home.id) > Some(&0);
        let is_awaited = has_sessions || spanmq_linking::has_marks(&state, home.server);
        if !is_awaited {
            return Vec::new();
        }
        // Read the links from the state, because a starting node takes homes over before it runs links.
        let links = LinkList::default().of(state.links().list(), &self.cluster_name);
        spanmq_linking::failover_marks(&state, &links, home.server, date_ms)
    }
}

impl BufferCopies for LinkCopies {
    fn are_wanted(&self) -> bool {
        self.homes.router.registers().contains_key(&self.homes.raft.id())
            && self.homes.copies_kept() > 1
    }

    fn home(&self) -> NodeId {
        self.homes.raft.id()
    }

    fn room(&self) -> Room {
        let own = self.homes.copy(self.homes.raft.id());
        let feeds = own.and_then(|copy| copy.feeds.lock().upgrade());
        feeds.and_then(|feeds| feeds.journal.best_mirror()).unwrap_or_default()
    }

    fn keep(&self, batches: Vec<(Arc<str>, CopiedBatch)>, done: Box<dyn FnOnce(bool) + Send>) {
        let bytes: usize = batches.iter().map(|(_, batch)| BATCH_BYTES + batch.bytes.len()).sum();
        let Ok(capacity) =
            self.capacity.clone().try_acquire_many_owned(bytes.min(WAITING_BYTES_MAX) as u32)
        else {
            self.homes.broker.metrics().link_copies_refused.inc();
            return done(false);
        };
        let copies = self.clone();
        // The worker that reads the mirrors' acknowledgements is woken for them anyway.
        self.homes.broker.reader_for(self.homes.raft.id()).spawn(async move {
            copies.keep_all(batches).await;
            done(true);
            drop(capacity);
        });
    }
}

impl LinkCopies {
    pub(super) async fn keep_all(
        &self,
        batches: impl IntoIterator<Item = (Arc<str>, CopiedBatch)>,
    ) {
        let node = self.homes.raft.id();
        let keeping = batches.into_iter().map(|(link, batch)| {
            let CopiedBatch { log, run, end, bytes, pending } = batch;
            let link = log.map_or(link.clone(), |log| format!("{link}/{log}").into());
            let batch = LinkBatch { buffer: BufferId { node, link, run }, end, bytes };
            async move {
                self.keep_one(batch).await;
                drop(pending);
            }
        });
        join_all(keeping).await;
    }

    /// Retries until this node's home has stored the batch, whichever node is its primary.
    async fn keep_one(&self, batch: LinkBatch) {
        let me = batch.buffer.node;
        while !self.keep_here(batch.clone()).await
            && let Some(home) = self.homes.router.register(me)
        {
            if home.server != me {
                let mut body = Vec::new();
                batch.encode(&mut body);
                let kind = QueryKind::KeepLinkBatch;
                let answer = self
                    .homes
                    .raft
                    .peers()
                    .transfer(home.server, kind, body.into(), ANSWER_LIMIT)
                    .await;
                if answer.is_ok_and(|answer| answer == json(&true)) {
                    return;
                }
            }
            tokio::time::sleep(TICK).await;
        }
    }

    async fn keep_here(&self, batch: LinkBatch) -> bool {
        let Some(served) = self.homes.router.served().get(&batch.buffer.node).cloned() else {
            return false;
        };
        tokio::select! {
            is_safe = served.home.keep_link_batch(batch) => is_safe,
            () = served.home.fence().raised() => false,
        }
    }

    pub(super) fn link_exists(&self, name: &str) -> bool {
        self.homes.raft.state().links().get(split(name).0).is_some()
    }

    pub(super) async fn progress_here(&self, link: Arc<str>) -> Option<BufferProgress> {
        if !self.link_exists(&link) {
            return Some(BufferProgress::DROPPED);
        }
        let linking = self.linking.clone();
        blocking(move || {
            let (link, log) = split(&link);
            linking.buffer_progress(link, log)
        })
        .await
    }
}
