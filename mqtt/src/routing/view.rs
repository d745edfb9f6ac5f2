//! The node's worker view, which maps topics to subscribing workers. It is kept in two copies
//! (left-right), so that readers never wait for the writer or its lock.

use std::sync::Arc;

use left_right::{Absorb, ReadHandle, ReadHandleFactory, WriteHandle};
use spanmq_hash::HashMap;
use spanmq_session::Share;
use spanmq_state::MemberCount;
use spanmq_topic::{FilterTable, LastMatch, SharedFilter, TopicFilter};

/// A bit set of workers; a node never starts more than 64.
pub(crate) type WorkerSet = u64;

/// The workers with plain subscribers of one filter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Workers {
    /// Workers with subscribers whose session ends with its connection.
    pub(crate) transient: WorkerSet,
    pub(crate) persistent: WorkerSet,
}

impl Workers {
    pub(crate) fn all(self) -> WorkerSet {
        self.transient | self.persistent
    }
}

#[derive(Clone, Default)]
pub(crate) struct View {
    plain: FilterTable<Workers>,
    shared: HashMap<Arc<SharedFilter>, Vec<Members>>,
}

/// The members of a group on one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) worker: u16,
    pub(crate) members: u32,
    /// Number of members whose client is connected.
    pub(crate) online: u32,
    /// Whether any member's session ends with its connection.
    pub(crate) has_transient: bool,
}

pub(crate) enum ViewOp {
    /// Sets the workers with plain subscribers of a filter; an empty set removes the filter.
    Plain { filter: TopicFilter, workers: Workers },
    /// Sets the workers that have members of a shared group.
    Shared { filter: Arc<SharedFilter>, workers: Vec<Members> },
}

impl Absorb<ViewOp> for View {
    fn absorb_first(&mut self, op: &mut ViewOp, _: &Self) {
        match op {
            ViewOp::Plain { filter, workers } if workers.all() == 0 => {
                self.plain.remove(filter.as_str());
            }
            ViewOp::Plain { filter, workers } => {
                self.plain.insert(filter.clone(), *workers);
            }
            ViewOp::Shared { filter, workers } if workers.is_empty() => {
                self.shared.remove(&**filter);
            }
            ViewOp::Shared { filter, workers } => {
                self.shared.insert(filter.clone(), workers.clone());
            }
        }
    }

    fn absorb_second(&mut self, mut op: ViewOp, first: &Self) {
        match op {
            ViewOp::Plain { filter, workers } if workers.all() != 0 => {
                self.plain.insert(filter, workers);
            }
            _ => self.absorb_first(&mut op, first),
        }
    }

    fn sync_with(&mut self, _: &Self) {
        // Nothing to copy: left-right calls this only once, while both copies are still empty.
    }
}

/// The write handle of the table that maps topics to subscribing workers.
pub(crate) struct ViewWriter(WriteHandle<View, ViewOp>);

/// One thread's read handle of the table that maps topics to subscribing workers.
pub(crate) struct ViewReader {
    handle: ReadHandle<View>,
    last: LastMatch,
}

/// Creates an empty view, and returns its writer and a factory for readers.
pub(crate) fn view() -> (ViewWriter, ReadHandleFactory<View>) {
    // The copies are clones and so share their hash seeds, which gives a filter the same part in both.
    let (mut write, read) = left_right::new_from_empty(View::default());
    write.publish();
    (ViewWriter(write), read.factory())
}

impl ViewWriter {
    pub(crate) fn append(&mut self, op: ViewOp) {
        self.0.append(op);
    }

    /// The workers with non-shared subscribers of exactly this filter. Ignores changes that
    /// `publish` has not yet made visible.
    pub(crate) fn workers_of(&self, filter: &TopicFilter) -> Workers {
        let view = self.0.enter();
        view.and_then(|view| view.plain.get(filter).copied()).unwrap_or_default()
    }

    /// Calls `each` for every filter with non-shared subscribers. Ignores changes that `publish`
    /// has not yet made visible.
    pub(crate) fn for_each_plain(&self, mut each: impl FnMut(&TopicFilter, Workers)) {
        if let Some(view) = self.0.enter() {
            view.plain.iter().for_each(|(filter, workers)| each(filter, *workers));
        }
    }

    /// Like [`Self::for_each_plain`], for one [part](FilterTable::part) of the filters.
    pub(crate) fn for_each_of_part(
        &self,
        part: usize,
        mut each: impl FnMut(&TopicFilter, Workers),
    ) {
        if let Some(view) = self.0.enter() {
            view.plain.part(part).for_each(|(filter, workers)| each(filter, *workers));
        }
    }

    /// Makes all pending changes visible to readers. Waits until no reader uses the outdated one of
    /// the table's two copies, which takes at most one topic lookup.
    pub(crate) fn publish(&mut self) {
        if self.0.has_pending_operations() {
            self.0.publish();
        }
    }
}

impl ViewReader {
    pub(crate) fn new(factory: &ReadHandleFactory<View>) -> Self {
        Self { handle: factory.handle(), last: LastMatch::default() }
    }

    /// The workers with plain subscribers of the topic.
    pub(crate) fn workers(&mut self, topic: &str) -> WorkerSet {
        let mut workers = 0;
        if let Some(view) = self.handle.enter() {
            view.plain.for_each_match_after(topic, &mut self.last, |set| workers |= set.all());
        }
        workers
    }

    /// Lists, for each worker, how many members of a group can be picked: the connected ones, or
    /// all if the group has no connected member.
    pub(crate) fn members(&self, filter: &SharedFilter, into: &mut Vec<Share>) {
        into.clear();
        if let Some(view) = self.handle.enter()
            && let Some(workers) = view.shared.get(filter)
        {
            let online = workers.iter().any(|of| of.online > 0);
            let count = |of: &Members| if online { of.online } else { of.members };
            into.extend(workers.iter().map(|of| (u64::from(of.worker), count(of))));
        }
    }

    /// Like [`Self::members`], as if the workers in the bit mask `passed` had none.
    pub(crate) fn members_besides(
        &self,
        filter: &SharedFilter,
        passed: u64,
        into: &mut Vec<Share>,
    ) {
        into.clear();
        if let Some(view) = self.handle.enter()
            && let Some(workers) = view.shared.get(filter)
        {
            let others = workers.iter().filter(|of| passed >> of.worker & 1 == 0);
            let online = others.clone().any(|of| of.online > 0);
            let count = |of: &Members| if online { of.online } else { of.members };
            into.extend(others.map(|of| (u64::from(of.worker), count(of))));
        }
    }

    /// The number of a group's members on all workers.
    pub(crate) fn count(&self, filter: &SharedFilter) -> MemberCount {
        let view = self.handle.enter();
        count(view.as_ref().and_then(|it| it.shared.get(filter)).map_or(&[], Vec::as_slice))
    }

    /// Whether a group has a connected member on any worker other than `worker`.
    pub(crate) fn has_online_besides(&self, filter: &SharedFilter, worker: u64) -> bool {
        self.handle.enter().is_some_and(|view| {
            let workers = view.shared.get(filter);
            workers.is_some_and(|workers| {
                workers.iter().any(|of| u64::from(of.worker) != worker && of.online > 0)
            })
        })
    }
}

pub(super) fn count(workers: &[Members]) -> MemberCount {
    let (all, online) = (workers.iter().map(|of| of.members), workers.iter().map(|of| of.online));
    MemberCount { all: all.sum(), online: online.sum() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_see_view_changes_only_after_the_writer_publishes_them() {
        let (mut writer, factory) = view();
        let mut reader = ViewReader::new(&factory);
        let on = |transient, persistent| Workers { transient, persistent };
        let topic = "a/b";
        writer.append(ViewOp::Plain { filter: "a/+".parse().unwrap(), workers: on(0b10, 0) });
        writer.append(ViewOp::Plain { filter: "a/b".parse().unwrap(), workers: on(0, 0b01) });
        assert_eq!(reader.workers(topic), 0);
        writer.publish();
        assert_eq!(reader.workers(topic), 0b11);
        writer.append(ViewOp::Plain { filter: "a/+".parse().unwrap(), workers: on(0, 0) });
        writer.publish();
        assert_eq!(reader.workers(topic), 0b01);
        writer.publish();
        assert_eq!(reader.workers(topic), 0b01, "both copies agree");
    }
}
