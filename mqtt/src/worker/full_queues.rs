//! A summary of full queues for operators: their count and a few of their names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum number of names listed; the rest are only counted.
const NAMED_MAX: usize = 10;

/// Sessions and shared groups that drop messages because their queues are full.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FullQueues {
    /// Total number of full queues.
    pub count: usize,
    /// The first names in sort order: client IDs, and groups as `$share/group/filter`.
    pub names: BTreeSet<Arc<str>>,
}

impl FullQueues {
    /// Adds a full queue.
    pub fn add(&mut self, name: Arc<str>) {
        self.count += 1;
        self.name(name);
    }

    fn name(&mut self, name: Arc<str>) {
        self.names.insert(name);
        if self.names.len() > NAMED_MAX {
            self.names.pop_last();
        }
    }

    /// Adds the queues of another summary.
    pub fn join(&mut self, other: &Self) {
        self.count += other.count;
        other.names.iter().for_each(|name| self.name(name.clone()));
    }
}

/// Each worker's latest report of full queues.
#[derive(Debug, Default)]
pub(crate) struct FullQueuesByWorker(Mutex<BTreeMap<u16, FullQueues>>);

impl FullQueuesByWorker {
    pub(crate) fn report(&self, worker: u16, queues: FullQueues) {
        self.0.lock().insert(worker, queues);
    }

    pub(crate) fn all(&self) -> FullQueues {
        let mut all = FullQueues::default();
        self.0.lock().values().for_each(|queues| all.join(queues));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_full_queues_are_counted_but_only_ten_are_named() {
        let workers = FullQueuesByWorker::default();
        for worker in 0..2 {
            let mut queues = FullQueues::default();
            (0..5_000).for_each(|n| queues.add(format!("s{worker}-{n:04}").into()));
            workers.report(worker, queues);
        }
        let all = workers.all();
        assert_eq!(all.count, 10_000);
        let names: Vec<_> = all.names.iter().map(|name| &**name).collect();
        assert_eq!((names.len(), names[0], names[9]), (10, "s0-0000", "s0-0009"));
    }
}
