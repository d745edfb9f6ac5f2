//! Passes a message to a home. One other than its own gets it directly if `local_homes` allows that,
//! and otherwise through its queue.

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_session::codec::BurstRest;
use spanmq_topic::{SharedFilter, TopicFilter};

use super::Router;
use super::local_homes::{Addressed, LocalHomes, Question, Way};
use crate::ports::{Done, Forward, HomeId, Outcome};
use crate::worker::context::WorkerCx;
use crate::worker::home::Home;
use crate::worker::mail::{HomeKey, Mail};
use crate::worker::partition::Partitions;
use crate::worker::peer_batch::PeerBatch;
use crate::worker::source::Source;
use crate::worker::ticket::{HOME_LEFT, Matched, Owner};
use crate::worker::trace;

/// A shared group, and whether other homes have members too. `None` stands for the non-shared
/// subscriptions.
pub(super) type Audience<'a> = Option<(&'a Arc<SharedFilter>, bool)>;

/// The state that is needed to pass a message to a home.
pub(super) struct RouteCx<'a> {
    pub(super) worker: &'a mut WorkerCx,
    pub(super) homes: &'a mut Partitions,
    pub(super) local: &'a mut LocalHomes,
}

impl RouteCx<'_> {
    /// Routes the message to the non-shared subscriptions of its own home, and removes that from `homes`.
    /// Without one, adds the [near](LocalHomes::near) home if it has such subscriptions.
    #[inline]
    pub(super) fn route_near(
        &mut self,
        message: &Arc<Message>,
        homes: &mut Vec<HomeId>,
        source: &Source,
        ticket: Option<u32>,
    ) -> bool {
        let Some(near) = self.local.near(source).and_then(|it| self.homes.get_mut(it)) else {
            return false;
        };
        let id = near.cx.id;
        if source.home.is_some() {
            homes.retain(|it| *it != id);
            return near.route(self.worker, message, ticket);
        }
        if !homes.contains(&id) && near.cx.view.workers(&message.topic) != 0 {
            homes.push(id);
        }
        false
    }

    /// Sends a message to the subscribers in a home in which it has not started.
    #[inline]
    pub(super) fn send_to_home(
        &mut self,
        (id, audience): (HomeId, Audience<'_>),
        message: &Arc<Message>,
        source: &Source,
        ticket: Option<u32>,
    ) -> Matched {
        if let Some(home) = self.direct(id).filter(|_| !source.is_gated) {
            return self.send_directly((home, audience), message, source.lane, ticket);
        }
        self.worker.tickets.hold(ticket);
        let batches = match source.home.filter(|_| source.is_gated).map(|it| self.homes.get_mut(it))
        {
            None => &mut self.worker.outbox.peers,
            Some(Some(partition)) => &mut partition.cx.gated,
            Some(None) => {
                ticket.into_iter().for_each(|it| self.worker.tickets.record(it, HOME_LEFT));
                return Matched::Asked;
            }
        };
        if audience.is_some() {
            let forward = addressed(message, audience, source.lane).into_forward();
            batches.of(id).push(Forward { is_fanned_out: source.is_fanned_out, ..forward }, ticket);
            return Matched::Asked;
        }
        batches.of(id).push_plain(message, source, ticket);
        if spanmq_trace::is_on() {
            trace::message(message, spanmq_trace::Kind::Forwarded, None);
        }
        Matched::Taken
    }

    fn send_directly(
        &mut self,
        (home, audience): (HomeKey, Audience<'_>),
        message: &Arc<Message>,
        lane: u64,
        ticket: Option<u32>,
    ) -> Matched {
        let kept = ticket.map(|ticket| {
            self.worker.tickets.hold(ticket);
            let index = self.local.keep(home, addressed(message, audience, lane), ticket);
            self.worker.tickets.open(Owner::Direct { index })
        });
        let kept = kept.or_else(|| audience.map(|_| self.worker.tickets.open(Owner::Nobody)));
        let matched = self.homes.get_mut(home).map_or(Matched::Nobody, |it| match audience {
            None => Matched::of(it.route(self.worker, message, kept)),
            Some((filter, _)) => it.route_group(self.worker, message, filter, kept),
        });
        let Some(kept) = kept else { return matched };
        let ended = self.worker.tickets.release(kept, matched.outcome());
        if let Some((Owner::Direct { index }, outcome)) = ended
            && let Some(ticket) = self.local.confirm(index)
        {
            self.worker.tickets.record(ticket, outcome);
        }
        matched.min(Matched::Asked)
    }

    /// The key of a home whose messages go directly. The mail about its fence may still be unread.
    #[inline]
    fn direct(&mut self, id: HomeId) -> Option<HomeKey> {
        let home = self.local.direct(id)?;
        if self.homes.is_fenced(home) {
            leave_to_queue(self.local, self.worker, home);
            return None;
        }
        Some(home)
    }
}

/// A message or burst for a home of this node that has waited for the journal or the home's queue.
pub(crate) struct Waited {
    first: Arc<Message>,
    rest: BurstRest,
    groups: Vec<Arc<SharedFilter>>,
    plain: bool,
    elsewhere: bool,
    lane: u64,
}

impl Waited {
    pub(crate) fn new(forward: Forward) -> Self {
        let Forward { message: first, rest, plain, groups, lane, elsewhere, .. } = forward;
        let rest = BurstRest { count: rest.count(), bytes: rest.bytes().to_vec().into() };
        let groups = Vec::from_iter(groups.into_iter().filter_map(|(group, filter)| {
            Some(Arc::new(SharedFilter { group, filter: TopicFilter::new(filter).ok()? }))
        }));
        Self { first, rest, groups, plain, elsewhere, lane }
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = Arc<Message>> {
        let later = self.rest.messages(&self.first);
        let later = later.map(|it| Arc::new(it.expect("this worker has encoded it")));
        std::iter::once(self.first.clone()).chain(later)
    }
}

impl Router {
    /// Begins to pass messages and new clients to a home.
    pub(crate) fn serve_home(&mut self, worker: &WorkerCx, homes: &Partitions, home: HomeKey) {
        if let Some(partition) = homes.get(home).filter(|it| !it.cx.shared.fence.is_raised()) {
            ask_queue(worker, self.local.add(partition.cx.id, home));
        }
    }

    /// The home with this ID, if it takes clients.
    pub(crate) fn served_home(&self, homes: &Partitions, id: HomeId) -> Option<Arc<Home>> {
        Some(homes.get(self.local.key_of(id)?)?.cx.shared.clone())
    }

    /// The keys of the homes that take clients.
    pub(crate) fn served_homes(&self) -> Vec<HomeKey> {
        self.local.keys()
    }

    /// Stops passing messages and new clients to a home.
    pub(crate) fn on_fenced(&mut self, worker: &mut WorkerCx, home: HomeKey) {
        leave_to_queue(&mut self.local, worker, home);
    }

    /// Queues or holds a batch, or returns it if it goes directly to a home of this node.
    pub(crate) fn forward(
        &mut self,
        worker: &mut WorkerCx,
        homes: &Partitions,
        batch: PeerBatch,
    ) -> Option<(HomeKey, PeerBatch)> {
        if let Some(home) = self.local.key_of(batch.home).filter(|it| homes.is_fenced(*it)) {
            self.on_fenced(worker, home);
        }
        match self.local.way_of(batch) {
            Way::Direct(home, batch) => return Some((home, batch)),
            Way::Queue(batch) => worker.outbox.enqueue(&worker.shared, batch, worker.now),
            Way::Held => {}
        }
        None
    }

    /// Sends one of the messages of `waited` directly. Returns the outcome for its ticket.
    pub(crate) fn send_waited(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        (home, waited): (HomeKey, &Waited),
        message: &Arc<Message>,
        ticket: Option<u32>,
    ) -> Outcome {
        let mut cx = RouteCx { worker, homes, local: &mut self.local };
        let groups = waited.groups.iter().map(|it| Some((it, waited.elsewhere)));
        let audiences = groups.chain(waited.plain.then_some(None));
        let matched =
            audiences.map(|it| cx.send_directly((home, it), message, waited.lane, ticket)).max();
        matched.map_or(Outcome::NoSubscribers, Matched::outcome)
    }

    /// Forgets a direct message that has its outcome. Returns the ticket that waits for it, if any.
    #[inline]
    pub(crate) fn confirm(&mut self, index: u32) -> Option<u32> {
        self.local.confirm(index)
    }

    /// Queues the messages that are held for homes whose queues have not drained, and asks again.
    pub(crate) fn end_holding(&mut self, worker: &WorkerCx) {
        let (batches, questions) = self.local.end_holding();
        batches
            .into_iter()
            .for_each(|batch| worker.outbox.enqueue(&worker.shared, batch, worker.now));
        questions.into_iter().for_each(|question| ask_queue(worker, question));
    }

    /// Handles the answer that a home's queue has drained. Returns the batches to forward now.
    pub(crate) fn drained(&mut self, question: Question) -> Vec<PeerBatch> {
        self.local.drained(question)
    }
}

/// Leaves the messages for a fenced home to its queue, beginning with the unconfirmed ones.
fn leave_to_queue(local: &mut LocalHomes, worker: &mut WorkerCx, home: HomeKey) {
    let (batches, unrepeatable) = local.remove(home);
    batches.into_iter().for_each(|batch| worker.outbox.enqueue(&worker.shared, batch, worker.now));
    unrepeatable.into_iter().for_each(|ticket| worker.answer(ticket, Outcome::Held));
}

fn ask_queue(worker: &WorkerCx, question: Question) {
    let mailbox = worker.mailbox().clone();
    let done = Done::new(move |answer: Option<()>| {
        if answer.is_some() {
            mailbox.send(Mail::Task(Box::new(move |worker| worker.on_drained(question))));
        }
    });
    worker.shared.ports.peers.when_drained(question.home, done);
}

fn addressed(message: &Arc<Message>, audience: Audience<'_>, lane: u64) -> Addressed {
    let group = audience.map(|(filter, elsewhere)| (filter.clone(), elsewhere));
    Addressed { message: message.clone(), group, lane }
}
