//! Passes a message to a home other than its own: directly if `local_homes` allows it, and otherwise
//! through that home's queue.

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_session::codec::BurstRest;
use spanmq_topic::{SharedFilter, TopicFilter};

use super::home::Home;
use super::local_homes::{Addressed, Question, Way};
use super::mail::{HomeKey, Mail};
use super::peer_batch::PeerBatch;
use super::source::Source;
use super::ticket::{HOME_LEFT, Matched, NO_TICKET, Owner};
use super::{Worker, trace};
use crate::ports::{Done, Forward, HomeId, Outcome};

/// A shared group, and whether other homes have members too. `None` stands for the non-shared
/// subscriptions.
pub(super) type Audience<'a> = Option<(&'a Arc<SharedFilter>, bool)>;

impl Worker {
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
        self.cx.tickets.hold(ticket);
        let batches = match source.home.filter(|_| source.is_gated).map(|it| self.homes.get_mut(it))
        {
            None => &mut self.cx.outbox.peers,
            Some(Some(partition)) => &mut partition.cx.gated,
            Some(None) => {
                ticket.into_iter().for_each(|it| self.release(it, HOME_LEFT));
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
            self.cx.tickets.hold(ticket);
            let index = self.local.keep(home, addressed(message, audience, lane), ticket);
            self.cx.tickets.open(Owner::Direct { index })
        });
        let kept = kept.or_else(|| audience.map(|_| self.cx.tickets.open(Owner::Nobody)));
        let matched = self
            .in_home(home, |it, worker| match audience {
                None => Matched::of(it.route(worker, message, kept)),
                Some((filter, _)) => it.route_group(worker, message, filter, kept),
            })
            .unwrap_or(Matched::Nobody);
        let Some(kept) = kept else { return matched };
        self.release(kept, matched.outcome());
        matched.min(Matched::Asked)
    }

    /// Sends the batches for other homes that this tick has collected.
    pub(super) fn send_peers(&mut self) {
        if !self.cx.outbox.peers.is_empty() {
            let batches = self.cx.outbox.peers.take();
            self.forward(batches);
        }
    }

    /// Sends a partition's QoS 2 publishes for other homes, or has its store gate hold them.
    pub(super) fn send_gated(&mut self, home: HomeKey) {
        let Some(partition) = self.homes.get_mut(home).filter(|it| !it.cx.gated.is_empty()) else {
            return;
        };
        if let Some(batches) = partition.cx.store.hold_peers(partition.cx.gated.take()) {
            self.forward(batches);
        }
    }

    pub(super) fn forward(&mut self, batches: Vec<PeerBatch>) {
        for batch in batches {
            if let Some(home) = self.local.key_of(batch.home).filter(|it| self.homes.is_fenced(*it))
            {
                self.on_fenced(home);
            }
            match self.local.way_of(batch) {
                Way::Direct(home, batch) => self.deliver_batch(home, batch),
                Way::Queue(batch) => self.cx.outbox.enqueue(&self.cx.shared, batch, self.cx.now),
                Way::Held => {}
            }
        }
    }

    /// Sends the messages directly that had to wait for the journal or for the home's queue.
    fn deliver_batch(&mut self, home: HomeKey, batch: PeerBatch) {
        self.cx.flusher.arm();
        let mut tickets =
            batch.tickets.into_iter().map(|it| Some(it).filter(|it| *it != NO_TICKET));
        for Forward { message: first, rest, plain, groups, lane, elsewhere, .. } in batch.forwards {
            let rest = BurstRest { count: rest.count(), bytes: rest.bytes().to_vec().into() };
            let later =
                rest.messages(&first).map(|it| Arc::new(it.expect("this worker has encoded it")));
            let groups = Vec::from_iter(groups.into_iter().filter_map(|(group, filter)| {
                Some(Arc::new(SharedFilter { group, filter: TopicFilter::new(filter).ok()? }))
            }));
            for message in std::iter::once(first.clone()).chain(later) {
                let ticket = tickets.next().flatten();
                let audiences =
                    groups.iter().map(|it| Some((it, elsewhere))).chain(plain.then_some(None));
                let matched = audiences
                    .map(|it| self.send_directly((home, it), &message, lane, ticket))
                    .max();
                let outcome = matched.map_or(Outcome::NoSubscribers, Matched::outcome);
                ticket.into_iter().for_each(|it| self.release(it, outcome));
                self.count_held(message.payload.len());
            }
        }
    }

    /// Begins to pass messages and new clients to a home.
    pub(crate) fn serve_home(&mut self, home: HomeKey) {
        if let Some(partition) = self.homes.get(home).filter(|it| !it.cx.shared.fence.is_raised()) {
            let question = self.local.add(partition.cx.id, home);
            self.ask_queue(question);
        }
    }

    /// The home with this ID, if it takes clients.
    pub(crate) fn served_home(&self, id: HomeId) -> Option<Arc<Home>> {
        Some(self.homes.get(self.local.key_of(id)?)?.cx.shared.clone())
    }

    /// Leaves the messages for a fenced home to its queue, beginning with the unconfirmed ones.
    pub(crate) fn on_fenced(&mut self, home: HomeKey) {
        let (batches, unrepeatable) = self.local.remove(home);
        batches
            .into_iter()
            .for_each(|batch| self.cx.outbox.enqueue(&self.cx.shared, batch, self.cx.now));
        unrepeatable.into_iter().for_each(|ticket| self.cx.answer(ticket, Outcome::Held));
    }

    /// The key of a home whose messages go directly. The mail about its fence may still be unread.
    #[inline]
    fn direct(&mut self, id: HomeId) -> Option<HomeKey> {
        let home = self.local.direct(id)?;
        if self.homes.is_fenced(home) {
            self.on_fenced(home);
            return None;
        }
        Some(home)
    }

    /// Queues the messages that are held for homes whose queues have not drained, and asks again.
    pub(super) fn end_holding(&mut self) {
        let (batches, questions) = self.local.end_holding();
        batches
            .into_iter()
            .for_each(|batch| self.cx.outbox.enqueue(&self.cx.shared, batch, self.cx.now));
        questions.into_iter().for_each(|question| self.ask_queue(question));
    }

    fn ask_queue(&self, question: Question) {
        let mailbox = self.cx.mailbox().clone();
        let on_drained = move |worker: &mut Self| {
            // This tick's messages join the held ones, because direct ones would overtake them.
            worker.send_peers();
            let held = worker.local.drained(question);
            worker.forward(held);
        };
        let done = Done::new(move |answer: Option<()>| {
            if answer.is_some() {
                mailbox.send(Mail::Task(Box::new(on_drained)));
            }
        });
        self.cx.shared.ports.peers.when_drained(question.home, done);
    }
}

fn addressed(message: &Arc<Message>, audience: Audience<'_>, lane: u64) -> Addressed {
    let group = audience.map(|(filter, elsewhere)| (filter.clone(), elsewhere));
    Addressed { message: message.clone(), group, lane }
}
