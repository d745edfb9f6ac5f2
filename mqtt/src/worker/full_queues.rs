//! Whose queues are full: a few names out of however many, for people.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

/// Names that are told; of further ones only how many they are.
const NAMED_MAX: usize = 10;

/// Sessions and shared groups that lose messages for want of room.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FullQueues {
    /// How many.
    pub count: usize,
    /// The first of them by name: client ids, and groups as `$share/group/filter`.
    pub names: BTreeSet<Arc<str>>,
}

impl FullQueues {
    /// One more.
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

    pub(crate) fn join(&mut self, other: &Self) {
        self.count += other.count;
        other.names.iter().for_each(|name| self.name(name.clone()));
    }
}

/// What each worker has found last.
#[derive(Debug, Default)]
pub(crate) struct FullOfWorkers(Mutex<BTreeMap<u16, FullQueues>>);

impl FullOfWorkers {
    pub(crate) fn tell(&self, worker: u16, queues: FullQueues) {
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
    fn of_thousands_the_first_ones_are_named_and_all_are_counted() {
        let workers = FullOfWorkers::default();
        for worker in 0..2 {
            let mut queues = FullQueues::default();
            (0..5_000).for_each(|n| queues.add(format!("s{worker}-{n:04}").into()));
            workers.tell(worker, queues);
        }
        let all = workers.all();
        assert_eq!(all.count, 10_000);
        let names: Vec<_> = all.names.iter().map(|name| &**name).collect();
        assert_eq!((names.len(), names[0], names[9]), (10, "s0-0000", "s0-0009"));
    }
}
