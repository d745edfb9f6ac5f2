//! Follows the copies of link buffers in the homes that this node serves. It polls each buffer's progress,
//! releases the batches that the remote has received, and recovers those that the buffer's node has lost
//! or cannot send (decision 73).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use spanmq_host::blocking;
use spanmq_linking::{
    BufferProgress, FailureMarks, Linking, Portion, Recovered, Source, has_marks,
};
use spanmq_mqtt::{BufferId, HomeHandle, LinkBatch};
use spanmq_port::RequestError;
use spanmq_state::{Millis, NodeId};
use spanmq_supervisor::next_tick;

use super::Homes;
use super::links::{ANSWER_LIMIT, LinkCopies, split};
use super::wire::json;
use crate::query_kind::QueryKind;

/// Interval at which a home's primary asks how far each link buffer has been delivered. If a node
/// is lost, the messages that it delivered since the last poll are sent again.
const PAUSE: Duration = Duration::from_millis(250);
/// Ends the name of the batches that describe a buffer's messages instead of holding them.
const SETTLED: &str = "#settled";

/// The ID under which the journal keeps the lists of the settled records of `buffer`.
fn settled_id(buffer: &BufferId) -> BufferId {
    BufferId { link: format!("{}{SETTLED}", buffer.link).into(), run: !buffer.run, ..*buffer }
}

/// The ID of the batches whose ends are the floors of `buffer` ([`BufferProgress::floor_ms`]).
fn floor_id(buffer: &BufferId) -> BufferId {
    BufferId { run: !buffer.run ^ 1, ..settled_id(buffer) }
}

/// The content of a floor that a recovery has set. One that the buffer's node has reported is a number.
#[derive(Serialize, Deserialize)]
struct SetBy {
    recoverer: NodeId,
}

/// The least logical time for the next portion that `recoverer` takes. It need not wait for the mark of its
/// own last portion, which is ahead in its buffer. Otherwise each portion would raise the time.
fn floor_for((floor_ms, content): (Millis, &[u8]), recoverer: Option<NodeId>) -> Millis {
    let set_by = serde_json::from_slice::<SetBy>(content).ok();
    floor_ms - Millis::from(set_by.is_some_and(|it| Some(it.recoverer) == recoverer))
}

impl Homes {
    /// Enables replication of link buffers through the session journal. Must be called before the
    /// first link starts.
    pub(crate) fn copy_link_buffers(self: &Arc<Self>, linking: &Arc<Linking>) {
        let copies = self.keep_link_copies(linking);
        let recover = move || Recovery::new(copies.clone()).run();
        self.launcher.supervisor.spawn("copies of link buffers", recover);
    }
}

struct Recovery {
    copies: LinkCopies,
    /// When each member was last reachable.
    seen: BTreeMap<NodeId, Instant>,
    /// For each log whose recovery is unfinished, the logical time of the newest recovered message.
    reached: BTreeMap<Source, Millis>,
    /// By home. Loading such a portion again would repeat its messages, so its home waits for it.
    unrecorded: BTreeMap<NodeId, Stored>,
}

/// A portion that is in this node's buffer, and whose batches are not released yet.
struct Stored {
    source: Source,
    buffer: BufferId,
    ends: Vec<u64>,
    recovered: Recovered,
    may_have_it: bool,
}

/// One round's work on the first home of one node.
struct Round<'a> {
    copies: &'a LinkCopies,
    home: HomeHandle,
    node: NodeId,
    marks: FailureMarks,
    /// Whether the node cannot send its backlogs now, and whether that has lasted for `lost_after`.
    is_down: bool,
    is_lost: bool,
    /// The portion that Raft has failed to record.
    unrecorded: Option<Stored>,
}

impl Recovery {
    fn new(copies: LinkCopies) -> Self {
        Self {
            copies,
            seen: BTreeMap::new(),
            reached: BTreeMap::new(),
            unrecorded: BTreeMap::new(),
        }
    }

    async fn run(mut self) {
        let homes = self.copies.homes.clone();
        let mut served = homes.router.watch_served();
        loop {
            let _ = tokio::time::timeout_at(next_tick(PAUSE).deadline(), served.changed()).await;
            let (now, seen) = (Instant::now(), &self.seen);
            let last_seen =
                |node| seen.get(&node).copied().filter(|_| !homes.is_up(node)).unwrap_or(now);
            self.seen = homes.members().into_iter().map(|node| (node, last_seen(node))).collect();
            let before = std::mem::take(&mut self.reached);
            let mut unrecorded = std::mem::take(&mut self.unrecorded);
            let all = Vec::from_iter(served.borrow().iter().map(|(id, it)| (*id, it.home.clone())));
            for (node, home) in all {
                let (may_act, seen) = (homes.raft.lease_held(), self.seen.get(&node));
                let is_lost = seen.is_none_or(|at| now - *at >= homes.launcher.lost_after);
                let is_aside = node != homes.raft.id() && homes.is_aside(node);
                let mut round = Round {
                    copies: &self.copies,
                    marks: self.copies.linking.failure_marks(node),
                    is_down: may_act && (is_lost || is_aside || !homes.is_up(node)),
                    is_lost: may_act && is_lost,
                    unrecorded: unrecorded.remove(&node),
                    home,
                    node,
                };
                self.reached.extend(round.run(&before).await);
                self.unrecorded.extend(round.unrecorded.map(|it| (node, it)));
            }
        }
    }
}

impl Round<'_> {
    /// Returns the logs that may have copies to recover, each with the time up to which they are recovered.
    async fn run(&mut self, reached: &BTreeMap<Source, Millis>) -> Vec<(Source, Millis)> {
        if let Some(stored) = self.unrecorded.take() {
            self.record(stored).await;
        }
        let was_down = self.is_down;
        let mut unrecovered = self.follow_logs(reached).await;
        if self.is_down && !was_down {
            // The node may have answered for some logs before it fell silent.
            unrecovered = self.follow_logs(&unrecovered.into_iter().collect()).await;
        }
        // A node that is down keeps its marks if nobody has copies of its backlogs.
        let homes = &self.copies.homes;
        let is_complete = homes.raft.lease_held() && !self.home.fence().is_raised();
        if is_complete && self.unrecorded.is_none() && (homes.copies_kept() > 1 || !self.is_down) {
            self.copies.linking.resolve_marks(&self.marks, self.is_down, &unrecovered).await;
        }
        unrecovered
    }

    /// Releases and recovers the copies of each log, with the same result as [`Self::run`].
    async fn follow_logs(&mut self, reached: &BTreeMap<Source, Millis>) -> Vec<(Source, Millis)> {
        let mut unrecovered = Vec::new();
        // List the stored batches before querying their buffer's progress. Otherwise a batch could be
        // from a newer run of the buffer's node than the progress report.
        for (name, runs) in self.logs() {
            let (link, log) = split(&name);
            let source = Source { node: self.node, link: link.into(), log: log.map(Arc::from) };
            let mut reached_ms = reached.get(&source).copied().unwrap_or(0);
            let progress = self.progress(&name, link).await;
            let mut lost = Vec::new();
            for (progress, (buffer, oldest)) in progress.iter().cycle().zip(&runs) {
                self.release(buffer, *oldest, progress).await;
                let after = progress.of(buffer.run).1;
                // The floor says nothing about a run of which the log has no record.
                if after != Some(0) {
                    self.keep_floor(buffer, progress.floor_ms, &progress.floor_ms).await;
                }
                let after = after.filter(|after| self.home.has_link_batches(buffer, *after));
                lost.extend(after.map(|after| (buffer, after)));
            }
            let mut is_recovered = progress.is_some();
            // A later run must not overtake the rest of an earlier one.
            let mut follows_whole_run = false;
            for (buffer, after) in self.oldest_first(lost).await {
                if std::mem::replace(&mut follows_whole_run, after == 0) && after == 0 {
                    self.keep_recovered(buffer, reached_ms).await;
                }
                is_recovered =
                    is_recovered && self.recover((&source, buffer), after, &mut reached_ms).await;
            }
            unrecovered.extend((!is_recovered).then_some((source, reached_ms)));
        }
        unrecovered
    }

    /// Sorts the runs of one log by their first messages after the given record numbers. Those numbers
    /// start again when a disk is emptied.
    async fn oldest_first<'r>(&self, runs: Vec<(&'r BufferId, u64)>) -> Vec<(&'r BufferId, u64)> {
        if runs.len() < 2 {
            return runs;
        }
        let mut placed = Vec::new();
        for (buffer, after) in runs {
            let batches = self.home.link_batches(buffer, after).await;
            let batches = batches.into_iter().map(|batch| (batch.end, batch.bytes)).collect();
            placed.push((Portion { batches, ..Portion::default() }.place(), (buffer, after)));
        }
        placed.sort_by_key(|(place, _)| *place);
        placed.into_iter().map(|(_, run)| run).collect()
    }

    /// The runs of each log that have batches here, each with the end of its oldest batch.
    /// Releases the lists of settled records and the floors that have outlived their messages. They stay
    /// while there are marks, because a member can send a further batch that must wait for those.
    fn logs(&self) -> BTreeMap<Arc<str>, Vec<(BufferId, u64)>> {
        let (all, mut logs) = (self.home.link_buffers(), BTreeMap::<_, Vec<_>>::new());
        let describes = |it: &BufferId, other: &BufferId| {
            !other.link.ends_with(SETTLED) && [!other.run, !other.run ^ 1].contains(&it.run)
        };
        let homes = &self.copies.homes;
        let is_marked = || {
            let members = homes.members();
            members.contains(&self.node)
                && members.iter().any(|it| has_marks(&homes.raft.state(), *it))
        };
        for (buffer, oldest) in &all {
            if !buffer.link.ends_with(SETTLED) {
                logs.entry(buffer.link.clone()).or_default().push((buffer.clone(), *oldest));
            } else if all.iter().all(|(other, _)| !describes(buffer, other)) && !is_marked() {
                self.home.release_link_batches(buffer, 0..=u64::MAX);
            }
        }
        logs
    }

    /// Asks the node how far it has sent the log `name` of `link`. `None` if that is unknown for now.
    async fn progress(&mut self, name: &Arc<str>, link: &str) -> Option<BufferProgress> {
        let raft = &self.copies.homes.raft;
        if self.node == raft.id() {
            return self.copies.progress_here(name.clone()).await;
        }
        if !(self.is_lost || self.is_down && self.marks.covers(link)) {
            let question = name.to_string().into();
            match raft
                .peers()
                .query(self.node, QueryKind::LinkProgress, question, ANSWER_LIMIT)
                .await
            {
                Ok(answer) => return serde_json::from_slice(&answer).ok()?,
                // The node is starting.
                Err(RequestError::UnknownKind { .. }) => return None,
                Err(_) if self.marks.covers(link) && raft.lease_held() => self.is_down = true,
                Err(_) => return None,
            }
        }
        Some(if self.copies.link_exists(link) {
            BufferProgress::LOST
        } else {
            BufferProgress::DROPPED
        })
    }

    /// Releases the batches that are done, and stores which records behind them are.
    async fn release(&self, buffer: &BufferId, oldest: u64, progress: &BufferProgress) {
        let (done, lists) = (progress.of(buffer.run).0, settled_id(buffer));
        if oldest <= done {
            self.home.release_link_batches(buffer, 0..=done);
            if self.home.link_buffers().iter().any(|(it, oldest)| *it == lists && *oldest <= done) {
                self.home.release_link_batches(&lists, 0..=done);
            }
        }
        let settled = progress.settled_in(buffer.run);
        if let Some(end) = settled.iter().map(|run| run.end).max() {
            let list = LinkBatch { buffer: lists, end, bytes: json(&settled) };
            // Without the list, these messages are only sent again. So nothing waits for its copies.
            let _ = tokio::time::timeout(PAUSE, self.home.keep_link_batch(list)).await;
        }
    }

    /// Stores that the messages of `buffer` wait for marks which their own logical time would pass.
    async fn keep_floor(
        &self,
        buffer: &BufferId,
        floor_ms: Millis,
        content: &(impl Serialize + Sync),
    ) {
        if floor_ms > 0 && !self.home.has_link_batches(&floor_id(buffer), floor_ms - 1) {
            let batch = LinkBatch { buffer: floor_id(buffer), end: floor_ms, bytes: json(content) };
            let _ = tokio::time::timeout(PAUSE, self.home.keep_link_batch(batch)).await;
        }
    }

    /// Stores that the rest of `buffer` follows what this node has recovered up to `reached_ms`. The buffer's
    /// node reports the same floor when it returns, unless it fails again first.
    async fn keep_recovered(&self, buffer: &BufferId, reached_ms: Millis) {
        let raft = &self.copies.homes.raft;
        if reached_ms > 0 {
            self.keep_floor(buffer, reached_ms + 1, &SetBy { recoverer: raft.id() }).await;
        }
    }

    /// The settled records of `buffer`, sorted.
    async fn settled(&self, buffer: &BufferId) -> Arc<[Range<u64>]> {
        let (lists, mut after, mut all) = (settled_id(buffer), 0, Vec::<Range<u64>>::new());
        while let batches @ [.., last] = &self.home.link_batches(&lists, after).await[..] {
            let read = |it: &LinkBatch| serde_json::from_slice::<Vec<_>>(&it.bytes).ok();
            all.extend(batches.iter().filter_map(read).flatten());
            after = last.end;
        }
        all.sort_by_key(|run| run.start);
        // A restarted node reports runs again, and the search for a record needs disjoint ones.
        all.dedup_by(|next, run| {
            let overlaps = next.start <= run.end;
            run.end = if overlaps { run.end.max(next.end) } else { run.end };
            overlaps
        });
        all.into()
    }

    /// Moves the batches that end after the record number `after` into this node's buffer, for as long as
    /// that has room. Returns whether none is left.
    async fn recover(
        &mut self,
        (source, buffer): (&Source, &BufferId),
        mut after: u64,
        reached_ms: &mut Millis,
    ) -> bool {
        let (linking, mut settled, may_have_it) = (&self.copies.linking, None, after == 0);
        let is_lost_end = after > 0 && linking.orders_lost_end(source);
        while self.home.has_link_batches(buffer, after) {
            let parts = (linking.clone(), source.clone());
            let has_room = move || parts.0.has_room_for(&parts.1, is_lost_end);
            if self.unrecorded.is_some() || !blocking(has_room).await {
                return false;
            }
            let batches = self.home.link_batches(buffer, after).await;
            let Some(last) = batches.last().map(|batch| batch.end) else { return false };
            if settled.is_none() {
                settled = Some(self.settled(buffer).await);
            }
            let ends = Vec::from_iter(batches.iter().map(|batch| batch.end));
            let batches = batches.into_iter().map(|batch| (batch.end, batch.bytes)).collect();
            let settled = settled.clone().unwrap_or_default();
            let floors = self.home.link_batches(&floor_id(buffer), 0).await;
            let recoverer = may_have_it.then(|| self.copies.homes.raft.id());
            let floor_ms = floors.last().map_or(0, |it| floor_for((it.end, &it.bytes), recoverer));
            let mut portion = Portion { batches, settled, least_ms: 0, floor_ms };
            if is_lost_end && !linking.mark_rest(source, &mut portion).await {
                return false;
            }
            let parts = (linking.clone(), source.clone());
            let Some(mut recovered) = blocking(move || parts.0.recover(&parts.1, portion)).await
            else {
                return false;
            };
            if *reached_ms == 0 {
                let (link, node) = (&*buffer.link, buffer.node);
                tracing::warn!(link, node, "this node forwards the messages of a lost link buffer");
            }
            let written = recovered.copies.drain(..).map(|batch| (source.link.clone(), batch));
            self.copies.keep_all(Vec::from_iter(written)).await;
            (after, *reached_ms) = (last, recovered.newest_ms().max(*reached_ms));
            if may_have_it {
                self.keep_recovered(buffer, recovered.newest_ms()).await;
            }
            let (source, buffer) = (source.clone(), buffer.clone());
            self.record(Stored { source, buffer, ends, recovered, may_have_it }).await;
        }
        self.unrecorded.is_none()
    }

    /// Records a portion in Raft and releases its batches, or keeps it for the next round.
    async fn record(&mut self, stored: Stored) {
        let Stored { source, buffer, ends, recovered, may_have_it } = &stored;
        if self.copies.linking.record_recovered(source, recovered, *may_have_it).await {
            // A batch between these can have arrived since, so release only what was loaded.
            self.home.release_listed_link_batches(buffer, ends);
        } else {
            self.unrecorded = Some(stored);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portion_waits_for_the_last_one_only_if_another_node_has_recovered_that() {
        let content = json(&SetBy { recoverer: 2 });
        let floors = [Some(2), Some(3), None].map(|node| floor_for((102, &content), node));
        assert_eq!(floors, [101, 102, 102]);
    }

    #[test]
    fn reported_floor_applies_to_every_node() {
        assert_eq!(floor_for((102, &json(&102)), Some(102)), 102);
    }
}
