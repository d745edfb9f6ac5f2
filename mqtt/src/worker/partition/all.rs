//! The partitions of one worker, by their keys.

use std::sync::Arc;

use super::Partition;
use crate::worker::context::{HomeCx, SlotCx, WorkerCx};
use crate::worker::home::Home;
use crate::worker::mail::{HomeKey, SlotKey};
use crate::worker::output::Output;
use crate::worker::slot::{Conn, Slot};

/// One partition for each home on the node. The key of a home that has ended finds nothing.
#[derive(Default)]
pub(crate) struct Partitions {
    all: Vec<Option<Box<Partition>>>,
    /// The partitions that may have output for the end of the tick, so that idle homes cost nothing.
    listed: Vec<HomeKey>,
}

impl Partitions {
    /// Adds an empty partition for a standby.
    pub(crate) fn add(&mut self, worker: &WorkerCx, home: Arc<Home>) {
        let partition = Partition::new(home, worker);
        let index = usize::from(partition.cx.key.index);
        self.all.resize_with(self.all.len().max(index + 1), || None);
        self.all[index] = Some(Box::new(partition));
    }

    pub(crate) fn remove(&mut self, key: HomeKey) -> Option<Box<Partition>> {
        self.listed.retain(|it| *it != key);
        self.all.get_mut(usize::from(key.index))?.take_if(|it| it.cx.key == key)
    }

    #[inline]
    pub(crate) fn get(&self, key: HomeKey) -> Option<&Partition> {
        self.all.get(usize::from(key.index))?.as_deref().filter(|it| it.cx.key == key)
    }

    /// Also lists the partition for the end of the tick.
    #[inline]
    pub(crate) fn get_mut(&mut self, key: HomeKey) -> Option<&mut Partition> {
        let partition = find(&mut self.all, key)?;
        if !partition.is_listed {
            partition.is_listed = true;
            self.listed.push(key);
        }
        Some(partition)
    }

    /// The part of a partition that its sessions share. Also lists the partition.
    #[inline]
    pub(crate) fn cx(&mut self, key: HomeKey) -> Option<&mut HomeCx> {
        Some(&mut self.get_mut(key)?.cx)
    }

    #[inline]
    pub(crate) fn slot(&self, key: SlotKey) -> Option<&Slot> {
        self.get(key.home)?.slots.get(key)
    }

    #[inline]
    pub(crate) fn slot_mut(&mut self, key: SlotKey) -> Option<&mut Slot> {
        find(&mut self.all, key.home)?.slots.get_mut(key)
    }

    /// The session's connection, if it is still connection `number`.
    #[inline]
    pub(crate) fn conn(&mut self, key: SlotKey, number: u64) -> Option<&mut Conn> {
        self.slot_mut(key)?.conn_numbered(number)
    }

    /// Borrows a session for its handlers.
    #[inline]
    pub(crate) fn at<'a>(
        &'a mut self,
        worker: &'a mut WorkerCx,
        key: SlotKey,
    ) -> Option<SlotCx<'a>> {
        self.get_mut(key.home)?.at(worker, key)
    }

    /// Runs a handler for a session, unless its slot has ended.
    #[inline]
    pub(crate) fn handle<R>(
        &mut self,
        worker: &mut WorkerCx,
        key: SlotKey,
        handler: impl FnOnce(&mut SlotCx<'_>) -> R,
    ) -> Option<R> {
        Some(handler(&mut self.at(worker, key)?))
    }

    pub(crate) fn output(&mut self, key: SlotKey) -> Option<&mut Output> {
        Some(&mut self.slot_mut(key)?.conn.as_mut()?.output)
    }

    /// Whether a home may no longer act, because its fence is raised or it has ended.
    pub(crate) fn is_fenced(&self, key: HomeKey) -> bool {
        self.get(key).is_none_or(|it| it.cx.shared.fence.is_raised())
    }

    /// The keys of all partitions except standbys.
    pub(crate) fn running(&self) -> Vec<HomeKey> {
        self.all.iter().flatten().filter(|it| it.cx.is_running).map(|it| it.cx.key).collect()
    }

    /// The sessions of all partitions except standbys.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (SlotKey, &Slot)> {
        self.all.iter().flatten().filter(|it| it.cx.is_running).flat_map(|it| it.slots.iter())
    }

    /// The keys of the `wanted` ones among [`Self::slots`].
    pub(crate) fn keys(&self, mut wanted: impl FnMut(&Slot) -> bool) -> Vec<SlotKey> {
        self.slots().filter(|(_, slot)| wanted(slot)).map(|(key, _)| key).collect()
    }

    /// All partitions, for changes that leave nothing to do at the end of the tick.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.all.iter_mut().filter_map(Option::as_deref_mut)
    }

    pub(super) fn connections(&mut self) -> impl Iterator<Item = &mut Conn> {
        self.iter_mut().flat_map(|it| it.slots.iter_mut()).filter_map(|slot| slot.conn.as_mut())
    }

    /// The key of the listed partition at this position. The list may grow during a tick.
    pub(crate) fn listed(&self, position: usize) -> Option<HomeKey> {
        self.listed.get(position).copied()
    }

    /// Calls `each` for the listed partitions.
    #[inline]
    pub(crate) fn for_listed(&mut self, mut each: impl FnMut(&mut HomeCx)) {
        self.for_listed_partitions(|it| each(&mut it.cx));
    }

    /// Like [`Self::for_listed`], with the sessions.
    #[inline]
    pub(super) fn for_listed_partitions(&mut self, mut each: impl FnMut(&mut Partition)) {
        for key in &self.listed {
            find(&mut self.all, *key).into_iter().for_each(&mut each);
        }
    }

    /// Ends a tick: keeps only the partitions listed that have work left.
    pub(crate) fn unlist_idle(&mut self) {
        self.listed.retain(|key| {
            find(&mut self.all, *key).is_some_and(|partition| {
                partition.is_listed = partition.cx.has_work();
                partition.is_listed
            })
        });
    }
}

#[inline]
fn find(all: &mut [Option<Box<Partition>>], key: HomeKey) -> Option<&mut Partition> {
    all.get_mut(usize::from(key.index))?.as_deref_mut().filter(|it| it.cx.key == key)
}
