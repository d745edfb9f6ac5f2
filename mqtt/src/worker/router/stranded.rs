//! Passes the messages of offline shared-group members to online ones, as `groups::stranded` decides.
//!
//! The worker looks for them periodically, so it does not matter how they came to wait: the group
//! had no online member, the queue was on disk, or the session was recovered.

use std::sync::Arc;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{DropReason, InboxEntry, Message, QueuePart, WaitingEntry};
use spanmq_state::MemberCount;
use spanmq_topic::{SharedFilter, TopicName};

use super::Router;
use super::to_homes::RouteCx;
use crate::ports::{HomeId, Outcome, members_of};
use crate::worker::context::{HomeCx, WorkerCx};
use crate::worker::disk_space::rerouted;
use crate::worker::groups::{LISTED_MAX, Nearest, TRIES_MAX, marked};
use crate::worker::handlers::{delivery, memory};
use crate::worker::lane_of;
use crate::worker::mail::{HomeKey, Mail, SlotKey};
use crate::worker::partition::{Partition, Partitions};
use crate::worker::source::Source;
use crate::worker::ticket::{Matched, Owner};

impl Router {
    /// Passes the next portions of a home's stranded messages.
    pub(crate) fn pass_stranded(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        home: HomeKey,
    ) {
        let due = homes.get(home).map(|it| it.cx.groups.stranded.due(worker.now));
        for (key, after) in due.unwrap_or_default() {
            let Some(partition) = homes.get_mut(home) else { return };
            let portion = partition.select_stranded(worker, key, after);
            if portion.iter().all(|it| it.message.is_some()) {
                self.pass_portion(worker, homes, key, portion);
            } else {
                load(worker, &mut partition.cx, key, portion);
            }
        }
    }

    fn pass_portion(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        key: SlotKey,
        portion: Vec<WaitingEntry>,
    ) {
        for waiting in portion {
            let Some(partition) = homes.get_mut(key.home) else { return };
            let (entry, Some(message)) = (&waiting.entry, &waiting.message) else { continue };
            // The client may have returned, or the message expired, during a load.
            let is_unchanged = partition.may_pass(worker, key)
                && partition.slots.get(key).is_some_and(|slot| slot.session.holds(&waiting));
            let Some(filter) = entry.shared.as_ref().filter(|_| is_unchanged) else { continue };
            let to = partition.nearest_reader(worker, message, filter);
            match to.filter(|it| it.may_take(&waiting)) {
                Some(Nearest::ThisWorker) => {
                    partition.pass_here(worker, key, entry, (message, filter))
                }
                Some(to) => self.send_copy(worker, homes, (key, entry), (message, filter), to),
                None => partition.cx.groups.stranded.on_unread(key),
            }
        }
    }

    fn send_copy(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        (key, entry): (SlotKey, &InboxEntry),
        (message, filter): (&Message, &Arc<SharedFilter>),
        nearest: Nearest,
    ) {
        let (home, Some(partition)) = (key.home, homes.get_mut(key.home)) else { return };
        let (message, own) = (rerouted(message), partition.cx.id);
        let index = partition.cx.groups.stranded.begin(key, entry.clone());
        let ticket = worker.tickets.open(Owner::Stranded { home, index });
        let met = if nearest == Nearest::OtherWorker {
            partition.pass_stranded_on(worker, &message, (filter, 0), Some(ticket))
        } else {
            let targets = worker.scratch.targets.get_or_insert_default();
            worker.routes.targets(&message.topic, targets);
            let members = members_of(targets, filter);
            let idle = members.iter().filter(|it| !is_online_elsewhere(it, own));
            let tried = Vec::from_iter(idle.map(|it| it.0).chain([own]));
            // One attempt only: a dispatch would fall back to offline or unreachable members.
            let stranded = &mut partition.cx.groups.stranded;
            let avoided = Vec::from_iter(stranded.declining(worker.now).chain(tried.clone()));
            let choose = |skipped: &Vec<_>| {
                self.groups.chooser.choose(None, &message, filter, (members, skipped))
            };
            let to = [avoided, tried].iter().find_map(choose);
            to.into_iter().for_each(|to| stranded.goes_to(index, to));
            to.map_or(Matched::Nobody, |to| {
                let (source, address) = (Source::new(home, lane_of(&message.from)), marked(filter));
                let mut cx = RouteCx { worker, homes, local: &mut self.local };
                cx.send_to_home((to, Some((&address, true))), &message, &source, Some(ticket))
            })
        };
        if let Some((_, outcome)) = worker.tickets.release(ticket, met.outcome())
            && let Some(partition) = homes.get_mut(home)
        {
            partition.on_stranded_passed(worker, index, outcome);
        }
    }
}

impl Partition {
    /// Looks for the offline members that have a queue while one of their groups is online.
    pub(crate) fn find_stranded(&mut self, worker: &mut WorkerCx) {
        let mut keys = Vec::new();
        for (filter, offline) in self.cx.table.offline_members() {
            let offline = offline.filter_map(|index| self.slots.key_of(index));
            let mut waiting = offline
                .filter(|key| self.slots.get(*key).is_some_and(|it| it.has_queue()))
                .peekable();
            if waiting.peek().is_some()
                && let Some(to) = nearest(worker, &self.cx, filter)
            {
                keys.extend(waiting.map(|key| (key, to)));
            }
        }
        self.cx.groups.stranded.set_members(worker.now, keys);
    }

    /// Like [`nearest`], but passes over members that are known not to read the message.
    fn nearest_reader(
        &self,
        worker: &mut WorkerCx,
        message: &Message,
        filter: &SharedFilter,
    ) -> Option<Nearest> {
        if self.has_online_reader(worker, (message, filter), None) {
            return Some(Nearest::ThisWorker);
        }
        if !self.cx.view.has_online_besides(filter, worker.id.into()) {
            return other_home(worker, &self.cx, filter);
        }
        // If the other workers have lately had no reader, they and the other homes take turns.
        let goes_far = self.cx.groups.stranded.declines(self.cx.id, worker.now) && rand::random();
        let far = goes_far.then(|| other_home(worker, &self.cx, filter)).flatten();
        far.or(Some(Nearest::OtherWorker))
    }

    /// Whether the session is offline and stays here, and its home can record a change of its queue.
    fn may_pass(&self, worker: &WorkerCx, key: SlotKey) -> bool {
        let is_idle = self.slots.get(key).is_some_and(|slot| {
            let is_moving = slot.residence.is_frozen() || slot.residence.is_expected();
            slot.conn.is_none() && !is_moving && !slot.session.is_loading()
        });
        is_idle
            && worker.routes.has_lease()
            && !self.cx.groups.stranded.is_paused(worker.now)
            && !self.cx.shared.fence.is_raised()
            && !self.cx.store.has_unsaved()
            && !self.cx.shared.store.is_failing()
    }

    fn select_stranded(
        &mut self,
        worker: &mut WorkerCx,
        key: SlotKey,
        after: Option<u64>,
    ) -> Vec<WaitingEntry> {
        let Some(slot) = self.slots.get(key).filter(|_| self.may_pass(worker, key)) else {
            self.cx.groups.stranded.postpone(worker.now, key);
            return Vec::new();
        };
        let listed = slot.session.waiting(QueuePart::All, after, LISTED_MAX);
        let (now, mut stranded) = (worker.now, std::mem::take(&mut self.cx.groups.stranded));
        let mut last: Option<(Arc<SharedFilter>, Option<Nearest>)> = None;
        let portion = stranded.select(now, key, listed, |waiting| {
            let Some(filter) = &waiting.entry.shared else { return false };
            last.take_if(|it| it.0 != *filter);
            let (_, to) =
                last.get_or_insert_with(|| (filter.clone(), nearest(worker, &self.cx, filter)));
            to.is_some_and(|it| it.may_take(waiting))
        });
        self.cx.groups.stranded = stranded;
        portion
    }

    /// Moves a message to an online member on this worker. One journal write has both changes.
    fn pass_here(
        &mut self,
        worker: &mut WorkerCx,
        key: SlotKey,
        entry: &InboxEntry,
        (message, filter): (&Arc<Message>, &Arc<SharedFilter>),
    ) {
        if self.offer_stranded(worker, message, filter, None) {
            self.remove_passed(worker, key, entry);
        } else {
            self.cx.groups.stranded.on_refused(worker.now, key);
        }
    }

    /// Offers the copy of a stranded message to the members on this worker, and then on those that are
    /// not in the bit mask `passed`. It never waits, and is no drop: its original is still queued.
    #[cold]
    pub(crate) fn deliver_stranded(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, passed): (&Arc<SharedFilter>, u64),
        ticket: Option<u32>,
    ) -> Matched {
        if self.offer_stranded(worker, message, filter, ticket) {
            return Matched::Taken;
        }
        let met = self.pass_stranded_on(worker, message, (filter, passed), ticket);
        if met == Matched::Nobody
            && self.cx.table.has_online_member(filter)
            && !self.has_online_reader(worker, (message, filter), None)
        {
            worker.tickets.refuse(ticket, ReasonCode::NOT_AUTHORIZED);
        }
        met
    }

    fn pass_stranded_on(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        (filter, passed): (&Arc<SharedFilter>, u64),
        ticket: Option<u32>,
    ) -> Matched {
        let passed = passed | 1 << worker.id;
        let to = self.cx.groups.chooser.choose_other(&self.cx.view, message, filter, passed);
        let Some(to) = to else { return Matched::Nobody };
        worker.deliver_to((to, self.cx.key), message, Some((marked(filter), passed)), ticket);
        Matched::Asked
    }

    /// Gives the message to an online member on this worker that may read it and has spare room.
    fn offer_stranded(
        &mut self,
        worker: &mut WorkerCx,
        message: &Arc<Message>,
        filter: &Arc<SharedFilter>,
        ticket: Option<u32>,
    ) -> bool {
        let mut tried = self.non_readers(worker, message, filter);
        let tried_max = tried.len() + TRIES_MAX;
        while tried.len() < tried_max
            && let Some((index, options)) = self.cx.table.pick(filter, message, &tried)
            && let Some(mut cx) = self.slots.key_of(index).and_then(|it| self.at(worker, it))
            && cx.slot.conn.is_some()
            && !options.ids.has_restored()
        {
            // Leave room for new messages, and do not move a queue from disk to disk.
            let session = &cx.slot.session;
            if session.is_half_empty()
                && session.inbox_room() > 0
                && session.spilled_messages() == 0
                && !cx.slot.unsaved
                && !cx.slot.residence.is_expected()
                && delivery::offer(&mut cx, message, &options, ticket)
                    != Some(DropReason::QueueFull)
            {
                return true;
            }
            tried.push(u64::from(index));
        }
        false
    }

    /// Handles the outcome of a copy that went to another worker or home.
    pub(crate) fn on_stranded_passed(
        &mut self,
        worker: &mut WorkerCx,
        index: u32,
        outcome: Outcome,
    ) {
        if outcome == Outcome::Refused(ReasonCode::NOT_AUTHORIZED) {
            return self.cx.groups.stranded.end_unread(worker.now, index, self.cx.id);
        }
        match self.cx.groups.stranded.end(worker.now, index, outcome == Outcome::Held) {
            Some((key, entry)) if outcome == Outcome::Held => {
                self.remove_passed(worker, key, &entry)
            }
            Some((key, _)) => self.cx.groups.stranded.on_refused(worker.now, key),
            None => {}
        }
    }

    fn remove_passed(&mut self, worker: &mut WorkerCx, key: SlotKey, entry: &InboxEntry) {
        let Some(mut cx) = self.at(worker, key) else { return };
        cx.slot.session.remove_passed(entry, &mut cx.worker.scratch.ops);
        cx.journal();
        cx.home.store.flush_unawaited();
        memory::charge_offline(&mut cx);
    }
}

/// Reads the spilled messages of a portion, and then passes it.
fn load(worker: &WorkerCx, home: &mut HomeCx, key: SlotKey, mut portion: Vec<WaitingEntry>) {
    let ids = portion.iter().filter(|it| it.message.is_none()).map(|it| it.entry.message).collect();
    let mailbox = worker.mailbox().clone();
    home.groups.stranded.set_loading(key, true);
    home.store.load(ids, move |loaded| {
        let spilled = portion.iter_mut().filter(|it| it.message.is_none());
        for (waiting, (id, message)) in spilled.zip(loaded) {
            waiting.message = message.filter(|_| id == waiting.entry.message);
        }
        mailbox.send(Mail::Task(Box::new(move |it| {
            it.cx.begin();
            let Some(home) = it.homes.cx(key.home) else { return };
            home.groups.stranded.set_loading(key, false);
            it.router.pass_portion(&mut it.cx, &mut it.homes, key, portion);
        })));
    });
}

/// Finds the nearest online members of a group.
fn nearest(worker: &mut WorkerCx, home: &HomeCx, filter: &SharedFilter) -> Option<Nearest> {
    if home.table.has_online_member(filter) {
        return Some(Nearest::ThisWorker);
    }
    if home.view.has_online_besides(filter, worker.id.into()) {
        return Some(Nearest::OtherWorker);
    }
    other_home(worker, home, filter)
}

/// [`Nearest::OtherHome`], if a member of the group is online there.
fn other_home(worker: &mut WorkerCx, home: &HomeCx, filter: &SharedFilter) -> Option<Nearest> {
    // Routes are looked up by topic, and any topic that matches the filter finds its group.
    let topic: TopicName = filter.filter.as_str().replace(['+', '#'], "x").parse().ok()?;
    let targets = worker.scratch.targets.get_or_insert_default();
    worker.routes.targets(&topic, targets);
    let mut homes = members_of(targets, filter).iter();
    homes.any(|it| is_online_elsewhere(it, home.id)).then_some(Nearest::OtherHome)
}

fn is_online_elsewhere((home, count): &(HomeId, u32), own: HomeId) -> bool {
    *home != own && MemberCount::from(*count).online > 0
}
