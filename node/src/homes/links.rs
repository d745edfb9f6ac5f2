//! Replicates link buffers. Every batch that a buffer writes to disk also goes into the journal of
//! its node's home. The home's primary polls the buffer's progress, releases the batches that the
//! remote has received, and moves batches that the buffer has lost into its own buffer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_host::blocking;
use spanmq_linking::{BufferCopies, BufferProgress, CopiedBatch, Linking};
use spanmq_mqtt::{BufferId, HomeHandle, LinkBatch};
use spanmq_segment::Room;
use spanmq_state::NodeId;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::wire::json;
use super::{Homes, TICK};
use crate::query_kind::QueryKind;

const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// Interval at which a home's primary asks how far each link buffer has been delivered. If a node
/// is lost, the messages that it delivered since the last poll are sent again.
const PAUSE: Duration = Duration::from_millis(250);
/// Maximum bytes of link buffer batches that wait to be replicated. Beyond this, publishes are
/// refused (0x97).
const WAITING_BYTES_MAX: usize = 256 << 20;
/// Estimated memory overhead of a link buffer batch that waits to be replicated, in addition to its
/// content.
const BATCH_BYTES: usize = 2 << 10;

/// Splits the name in a [`BufferId`] into link name and log name. Link names contain no `/`.
fn split(name: &str) -> (&str, Option<&str>) {
    name.split_once('/').map_or((name, None), |(link, log)| (link, Some(log)))
}

#[derive(Clone)]
struct LinkCopies {
    homes: Arc<Homes>,
    linking: Arc<Linking>,
    capacity: Arc<Semaphore>,
}

impl Homes {
    /// Enables replication of link buffers through the session journal. Must be called before the
    /// first link starts.
    pub(crate) fn copy_link_buffers(self: &Arc<Self>, linking: &Arc<Linking>) {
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
        self.launcher.supervisor.spawn("copies of link buffers", move || copies.clone().follow());
    }

    pub(super) fn has_links(&self) -> bool {
        self.raft.state().links().list().any(|link| link.enable)
    }
}

impl BufferCopies for LinkCopies {
    fn are_wanted(&self) -> bool {
        self.homes.router.registers().contains_key(&self.homes.raft.id())
            && self.homes.copies_kept() > 1
    }

    fn have_space(&self) -> bool {
        let own = self.homes.copy(self.homes.raft.id());
        let feeds = own.and_then(|copy| copy.feeds.lock().upgrade());
        feeds.is_none_or(|feeds| feeds.journal.best_mirror() < Some(Room::Low))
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
        self.homes.launcher.runtime.spawn(async move {
            copies.keep_all(batches).await;
            done(true);
            drop(capacity);
        });
    }
}

impl LinkCopies {
    async fn keep_all(&self, batches: impl IntoIterator<Item = (Arc<str>, CopiedBatch)>) {
        let node = self.homes.raft.id();
        let keeping = batches.into_iter().map(|(link, batch)| {
            let CopiedBatch { log, run, end, bytes, pending } = batch;
            let link = log.map_or(link.clone(), |log| format!("{link}/{log}").into());
            let batch = LinkBatch { buffer: BufferId { node, link, run }, end, bytes };
            let copies = self.clone();
            async move {
                copies.keep_one(batch).await;
                drop(pending);
            }
        });
        keeping.collect::<JoinSet<()>>().join_all().await;
    }

    /// Retries until this node's home has stored the batch, whichever node is its primary.
    async fn keep_one(self, batch: LinkBatch) {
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

    fn is_enabled(&self, name: &str) -> bool {
        self.homes.raft.state().links().get(split(name).0).is_some_and(|link| link.enable)
    }

    async fn progress_here(&self, link: Arc<str>) -> Option<BufferProgress> {
        if !self.is_enabled(&link) {
            return Some(BufferProgress::DROPPED);
        }
        let linking = self.linking.clone();
        blocking(move || {
            let (link, log) = split(&link);
            linking.buffer_progress(link, log)
        })
        .await
    }

    async fn progress(&self, buffer: &BufferId, is_lost: bool) -> Option<BufferProgress> {
        if buffer.node == self.homes.raft.id() {
            return self.progress_here(buffer.link.clone()).await;
        }
        if is_lost {
            return Some(if self.is_enabled(&buffer.link) {
                BufferProgress::LOST
            } else {
                BufferProgress::DROPPED
            });
        }
        let kind = QueryKind::LinkProgress;
        let answer = self
            .homes
            .raft
            .peers()
            .query(buffer.node, kind, buffer.link.to_string().into(), ANSWER_LIMIT)
            .await;
        serde_json::from_slice(&answer.ok()?).ok()?
    }

    async fn follow(self) {
        let (homes, mut seen) = (&self.homes, BTreeMap::<NodeId, Instant>::new());
        loop {
            tokio::time::sleep(PAUSE).await;
            let now = Instant::now();
            let last_seen =
                |node| seen.get(&node).copied().filter(|_| !homes.is_up(node)).unwrap_or(now);
            seen = homes.members().into_iter().map(|node| (node, last_seen(node))).collect();
            let served: Vec<_> = homes.router.served().values().map(|it| it.home.clone()).collect();
            for handle in served {
                // List the stored batches before querying their buffer's progress. Otherwise a
                // batch could be from a newer run of the buffer's node than the progress report.
                for (buffer, oldest) in handle.link_buffers() {
                    let is_lost = seen
                        .get(&buffer.node)
                        .is_none_or(|at| now - *at >= homes.launcher.lost_after);
                    let Some(progress) =
                        self.progress(&buffer, is_lost && homes.raft.lease_held()).await
                    else {
                        continue;
                    };
                    let (done, lost) = progress.of(buffer.run);
                    if oldest <= done {
                        handle.release_link_batches(&buffer, 0..=done);
                    }
                    if let Some(lost) = lost {
                        self.adopt(&handle, &buffer, lost).await;
                    }
                }
            }
        }
    }

    /// Takes over the replicated batches that their original link buffer has lost, those that end
    /// after position `lost`. Moves as many as fit into this node's link buffer.
    async fn adopt(&self, handle: &HomeHandle, buffer: &BufferId, lost: u64) {
        let mut after = lost;
        loop {
            let batches = handle.link_batches(buffer, after).await;
            let Some(last) = batches.last().map(|batch| batch.end) else { break };
            let (linking, link) = (self.linking.clone(), buffer.link.clone());
            let contents = batches.into_iter().map(|batch| batch.bytes).collect();
            let adopt = move || linking.adopt(split(&link).0, split(&link).1, contents);
            let Some(written) = blocking(adopt).await else { break };
            let link: Arc<str> = split(&buffer.link).0.into();
            self.keep_all(written.into_iter().map(|batch| (link.clone(), batch))).await;
            handle.release_link_batches(buffer, after + 1..=last);
            after = last;
        }
        if after > lost {
            tracing::warn!(link = %buffer.link, node = buffer.node, "this node forwards the messages of a lost link buffer");
        }
    }
}
