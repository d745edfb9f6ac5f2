//! Keeps each publisher's order through a failover (decision 73).
//!
//! A failover marks the backlogs of the former primary, as that node does itself before a planned move.
//! The primary of its first home then recovers them from their copies, portion by portion, and takes the
//! marks over. It records each portion as a *receipt*, which the failed node skips when it returns.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use spanmq_link_protocol::config::{BufferMode, DEFAULT_CLASS, LinkConfig};
use spanmq_segment::Room;
use spanmq_state::{Command, Millis, NodeId, State};

use super::moves::propose;
use super::receipts;
pub use super::receipts::Source;
use crate::buffer::{CopiedBatch, Origin, Portion, Records, class_of};
use crate::marks::{Cause, Mark};
use crate::{LinkEntry, Linking};

/// A portion that this node has appended to its buffer.
#[derive(Debug)]
pub struct Recovered {
    /// The written records, which must be replicated before the portion is recorded.
    pub copies: Vec<CopiedBatch>,
    records: Vec<Records>,
}

/// All marks of a node on the links where one of them follows a failure, and those of its restart.
#[derive(Debug, Default)]
pub struct FailureMarks(Vec<Mark>);

impl Source {
    fn origin(&self) -> Origin {
        (self.node, self.log.clone())
    }
}

impl Recovered {
    /// The logical time of its newest message. The rest of its log is not older.
    #[must_use]
    pub fn newest_ms(&self) -> Millis {
        self.records.iter().map(|it| it.order_ms).max().unwrap_or(0)
    }
}

impl FailureMarks {
    /// Whether the backlogs of `link` must be recovered at once if their node is down.
    #[must_use]
    pub fn covers(&self, link: &str) -> bool {
        self.0.iter().any(|mark| *mark.link == *link && mark.follows_failure())
    }
}

/// The commands that mark the backlogs of `node` at `date_ms`, for the failover of one of its homes.
#[must_use]
pub fn failover_marks(
    state: &State,
    links: &[LinkEntry],
    node: NodeId,
    date_ms: Millis,
) -> Vec<Command> {
    #[cfg(feature = "mutants")]
    fail::fail_point!("mutant::failover-sets-no-mark", |_| Vec::new());
    let has_copies = state.cluster().home(node).is_some_and(|home| home.has_mirrors());
    let cause = if has_copies { Cause::Failure } else { Cause::Aftermath };
    let (until_ms, mut marks) = (Mark::next_ms(state, date_ms), Vec::new());
    for LinkEntry { config, .. } in links {
        if config.buffer.mode == BufferMode::Disk {
            let link: Arc<str> = config.name.as_str().into();
            let mark = |class| Mark { link: link.clone(), class, node, until_ms, cause };
            marks.extend(ordered_classes(config).map(mark));
        }
    }
    Mark::set_new(state, &marks)
}

/// The classes of a link that keep their order.
fn ordered_classes(config: &LinkConfig) -> impl Iterator<Item = Arc<str>> {
    let ordered = config.buffer.classes.iter().filter(|it| it.latest || !it.live_first);
    ordered.map(|it| it.name.clone()).chain([DEFAULT_CLASS.into()])
}

/// Whether later messages wait for a backlog of `node`.
#[must_use]
pub fn has_marks(state: &State, node: NodeId) -> bool {
    Mark::all(state).any(|mark| mark.node == node)
}

/// Whether messages wait until the copies of the backlogs of `node` have a primary.
#[must_use]
pub fn has_failed(state: &State, node: NodeId) -> bool {
    Mark::all(state).any(|mark| mark.node == node && mark.follows_failure())
}

impl Linking {
    /// Reads the marks that the primary of the first home of `node` must resolve. Call it before listing
    /// the copies, so that these include all that the marks cover.
    #[must_use]
    pub fn failure_marks(&self, node: NodeId) -> FailureMarks {
        let mut marks = self.registry.marks.list(node != self.common.node_id);
        marks.retain(|mark| mark.node == node);
        let failures = marks.iter().filter(|mark| mark.follows_failure());
        let links = std::collections::HashSet::<_>::from_iter(failures.map(|it| it.link.clone()));
        marks.retain(|mark| links.contains(&mark.link) || mark.awaits_copies());
        FailureMarks(marks)
    }

    /// Whether the end that the node of `source` has lost must wait for the rest of that log.
    #[must_use]
    pub fn orders_lost_end(&self, source: &Source) -> bool {
        let (common, class) = (&self.common, class_of(source.log.as_deref()));
        let link = self.registry.get(&source.link).filter(|_| source.node != common.node_id);
        link.is_some_and(|link| ordered_classes(&link.entry.read().config).any(|it| it == class))
    }

    /// Whether [`Self::recover`] would take a portion of `source` now. May block on disk I/O.
    #[must_use]
    pub fn has_room_for(&self, source: &Source, is_lost_end: bool) -> bool {
        let buffer = self.registry.get(&source.link).and_then(|it| it.buffer.read().clone());
        // A lost end waits for marks that last until all of it is recovered, so it must not pause.
        self.registry.space.room() != Room::Critical
            && buffer.is_some_and(|it| is_lost_end || it.lock().has_room_for(&source.origin()))
    }

    /// Makes a portion of the lost end of `source` wait for the earlier messages, which its node still has.
    /// Returns whether their mark was committed.
    pub async fn mark_rest(&self, source: &Source, portion: &mut Portion) -> bool {
        let (common, class) = (&self.common, class_of(source.log.as_deref()));
        let Some((first_ms, _)) = portion.place() else { return true };
        // They count as one millisecond later if the front of their log was recovered too.
        let until_ms = first_ms.max(portion.floor_ms) + 1;
        let (link, node) = (source.link.clone(), source.node);
        portion.least_ms = until_ms + 1;
        let mark = Mark { link, class, node, until_ms, cause: Cause::Aftermath };
        propose(common, vec![mark.set()]).await
    }

    /// Appends a portion of the copies of `source` to this node's buffer. `None` if the caller should
    /// retry later. May block on disk I/O.
    #[must_use]
    pub fn recover(&self, source: &Source, portion: Portion) -> Option<Recovered> {
        // These messages are acknowledged, and leave the disks only by way of this buffer. They may
        // therefore use half of the reserve.
        let space = &self.registry.space;
        space.wrote(portion.batches.iter().map(|(_, batch)| batch.len() as u64).sum());
        if space.room() == Room::Critical {
            return None;
        }
        let (state, mut copies) = (self.registry.get(&source.link)?, Vec::new());
        let buffer = state.buffer.read().clone()?;
        let (records, messages) = buffer.lock().recover(&source.origin(), portion, &mut copies)?;
        state.status.matched.fetch_add(messages as u64, Ordering::Relaxed);
        state.wake();
        Some(Recovered { copies, records })
    }

    /// Marks a replicated portion as this node's backlog. If its node `may_have_it` still, also tells that
    /// node to skip it. Returns whether that was committed.
    pub async fn record_recovered(
        &self,
        source: &Source,
        recovered: &Recovered,
        may_have_it: bool,
    ) -> bool {
        let (common, Source { node, link, log }) = (&self.common, source);
        let (class, mut commands) = (class_of(log.as_deref()), Vec::new());
        if self.must_mark(link, &class).await {
            let (until_ms, cause) = (recovered.newest_ms(), Cause::Aftermath);
            let own = Mark { link: link.clone(), class, node: common.node_id, until_ms, cause };
            let mut earlier = common.registry.marks.list(*node != own.node);
            earlier.retain(|it| (it.node, &it.link, &it.class) == (*node, link, &own.class));
            let dates = earlier.iter().map(|it| it.until_ms).filter(|it| *it < until_ms);
            let dates = dates.filter(|_| *node != own.node).chain([until_ms]);
            commands.extend(dates.map(|until_ms| Mark { until_ms, ..own.clone() }.set()));
        }
        // In memory, the messages would not survive this node.
        let is_on_disk = |it: Arc<crate::registry::LinkState>| {
            it.entry.read().config.buffer.mode == BufferMode::Disk
        };
        if may_have_it && self.registry.get(link).is_some_and(is_on_disk) {
            commands
                .extend(recovered.records.iter().map(|records| receipts::record(source, records)));
        }
        propose(common, commands).await
    }

    /// Ends the marks whose backlog is no longer only in the copies. `unrecovered` has the
    /// logs that still are, each with a logical time that none of their remaining messages precedes. A node that
    /// `is_down` loses its marks, and one that is up removes them itself once it has sent its backlog.
    pub async fn resolve_marks(
        &self,
        FailureMarks(marks): &FailureMarks,
        is_down: bool,
        unrecovered: &[(Source, Millis)],
    ) {
        let (common, mut commands) = (&self.common, Vec::new());
        for mark in marks {
            let is_covered = |(source, from_ms): &(Source, Millis)| {
                (&source.link, class_of(source.log.as_deref())) == (&mark.link, mark.class.clone())
                    && *from_ms <= mark.until_ms
            };
            if unrecovered.iter().any(is_covered) || !is_down && !mark.awaits_copies() {
                continue;
            }
            let has_recovered = self.must_mark(&mark.link, &mark.class).await;
            commands.extend(mark.resolve(is_down, has_recovered.then_some(common.node_id)));
        }
        propose(common, commands).await;
    }

    /// Whether recovered messages of a class that keeps its order wait in this node's buffer.
    async fn must_mark(&self, link: &str, class: &Arc<str>) -> bool {
        let buffer = self.registry.get(link).and_then(|it| it.buffer.read().clone());
        let class = class.clone();
        spanmq_host::blocking(move || {
            buffer.is_some_and(|buffer| {
                let buffer = buffer.lock();
                buffer.has_recovered(&class) && buffer.waiting_classes().any(|it| it == class)
            })
        })
        .await
    }
}
