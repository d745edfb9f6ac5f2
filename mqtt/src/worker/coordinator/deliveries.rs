//! Takes messages from other workers and nodes. Thousands can arrive at once, so the tick may end
//! between any two of them.

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_session::codec::{BurstRest, MessageReader};

use crate::ports::{Done, Outcomes, PeerMessage};
use crate::worker::Worker;
use crate::worker::events::markers;
use crate::worker::from_peer::{self, Arrival};
use crate::worker::mail::{Delivery, HomeKey, Mail};
use crate::worker::ticket::{HOME_LEFT, Matched, Owner};

impl Worker {
    /// Handles a batch of deliveries from another worker of this node.
    pub(super) fn on_deliveries(&mut self, batch: Vec<Delivery>) {
        let (messages, bytes) = Delivery::measure(&batch);
        self.cx.mailbox().release(messages, bytes);
        let mut batch = batch.into_iter();
        while let Some(delivery) = batch.next() {
            // The messages are in the cache of another core.
            spanmq_session::prefetch(batch.as_slice().iter().map(|it| &*it.message));
            let home = delivery.home;
            if self.homes.get(home).is_none() {
                delivery
                    .tickets()
                    .for_each(|it| self.cx.outbox.answer(it.worker, it.ticket, HOME_LEFT));
                continue;
            }
            if let Some(rest) = &delivery.rest {
                let owners = delivery.tickets().map(Owner::Worker);
                self.deliver_burst(home, &delivery.message, &rest.messages, owners);
                continue;
            }
            let Delivery { message, group, passed, ticket, .. } = delivery;
            let ticket = ticket.map(|address| self.cx.tickets.open(Owner::Worker(address)));
            let met = self.homes.get_mut(home).map(|it| match &group {
                None => Matched::of(it.deliver(&mut self.cx, &message, ticket)),
                Some(filter) => it.deliver_group(&mut self.cx, &message, (filter, passed), ticket),
            });
            if let Some(ticket) = ticket {
                self.release(ticket, met.map_or(HOME_LEFT, Matched::outcome));
            }
            self.count_mail(1, message.payload.len());
        }
    }

    pub(super) fn on_peer_batch(
        &mut self,
        home: HomeKey,
        forwards: Vec<PeerMessage>,
        done: Done<Outcomes>,
    ) {
        #[cfg(feature = "mutants")]
        let forwards = from_peer::reordered(forwards);
        let (messages, bytes) = PeerMessage::measure(&forwards);
        self.cx.mailbox().release(messages, bytes);
        if self.homes.get(home).is_none() {
            return;
        }
        let mut reader = MessageReader::new(self.cx.now);
        let mut read = |forward: &PeerMessage| {
            let first = reader.read(&forward.record)?;
            Ok(Arc::new(Message { repeated: first.repeated || forward.is_repeated, ..first }))
        };
        let mut first = forwards.first().map(&mut read);
        if let ([forward], Some(Ok(message))) = (&forwards[..], &first)
            && let Some(partition) = self.homes.get_mut(home)
            && let Some(mailbox) =
                from_peer::reserve_only_worker(&self.cx, partition, forward, message)
        {
            let (message, pass) = (message.clone(), forward.pass);
            return mailbox.send(Mail::DeliverAlone { home, message, pass, done });
        }
        let (batch, mut index) = (self.cx.tickets.open_batch(messages, done), 0);
        for forward in &forwards {
            let arrival = Arrival { home, forward, batch, index };
            index += forward.messages();
            match first.take().unwrap_or_else(|| read(forward)) {
                Ok(first) => self.take_from_peer(arrival, first),
                Err(error) => arrival.refuse_unread(&mut self.cx.tickets, index, &error),
            }
        }
        // End the tick, so that the events before a marker are in their subscribers' mailboxes when
        // it is answered.
        if forwards.iter().any(markers::is_marker) {
            self.catch_panic(Self::flush);
        }
        self.cx.tickets.close_batch(batch);
    }

    /// Delivers a message from a peer, followed by the rest of its burst.
    fn take_from_peer(&mut self, mut arrival: Arrival<'_>, first: Arc<Message>) {
        // Find the workers with subscribers up front, not before each delivery: the whole burst has
        // arrived, so clients that subscribe later need not receive it.
        let workers = arrival.workers_for(&self.cx, &mut self.homes, &first.topic);
        if let Some((rest, only)) = arrival.burst_for_one(&self.cx, &mut self.homes, workers) {
            let (qos, bytes) = (first.qos, first.payload.len() + rest.bytes.len());
            if only == self.cx.id {
                self.deliver_burst(arrival.home, &first, rest, arrival.owners(qos));
            } else {
                arrival.pass_burst(&mut self.cx, first, rest, only);
                self.count_mail(1 + rest.count, bytes);
            }
            return arrival.answer_unawaited(&mut self.cx.tickets, qos);
        }
        arrival.deliver(&mut self.cx, &mut self.homes, &first, workers);
        self.count_mail(1, first.payload.len());
        let (end, Some(rest)) = (arrival.indexes().end, &arrival.forward.rest) else { return };
        for message in rest.messages(&first) {
            arrival.index += 1;
            let message = match message {
                Ok(message) => Arc::new(message),
                Err(error) => return arrival.refuse_unread(&mut self.cx.tickets, end, &error),
            };
            let workers = match message.topic == first.topic {
                true => workers,
                false => arrival.workers_for(&self.cx, &mut self.homes, &message.topic),
            };
            arrival.deliver(&mut self.cx, &mut self.homes, &message, workers);
            self.count_mail(1, message.payload.len());
        }
    }

    /// Delivers a validated burst to this worker's non-shared subscribers. `owners` yields who
    /// waits for each message's outcome, and is empty for QoS 0.
    fn deliver_burst(
        &mut self,
        home: HomeKey,
        first: &Arc<Message>,
        rest: &BurstRest,
        mut owners: impl Iterator<Item = Owner>,
    ) {
        // The message for whose topic `matches` was computed.
        let mut matched: Option<Arc<Message>> = None;
        let mut matches = std::mem::take(&mut self.cx.scratch.matches);
        let later = rest.messages(first).map(|it| Arc::new(it.expect("`all_topics` has read it")));
        for message in std::iter::once(first.clone()).chain(later) {
            let is_new = matched.as_ref().is_none_or(|it| it.topic != message.topic);
            let Some(partition) = self.homes.get_mut(home) else { break };
            if is_new {
                self.cx.scratch.matches = matches;
                matches = partition.matches(&mut self.cx, &message);
            }
            let ticket = owners.next().map(|owner| self.cx.tickets.open(owner));
            partition.deliver_live(&mut self.cx, &matches, &message, ticket);
            if let Some(ticket) = ticket {
                self.release(ticket, Matched::of(!matches.is_empty()).outcome());
            }
            if self.count_mail(1, message.payload.len()) {
                // Forget the cached subscribers: `count_mail` ended the tick, which can close
                // sessions.
                matched = None;
            } else if is_new {
                matched = Some(message);
            }
        }
        self.cx.scratch.matches = matches;
        for owner in owners {
            let ticket = self.cx.tickets.open(owner);
            self.release(ticket, HOME_LEFT);
        }
    }

    /// Delivers `$SYS` values to the subscribers whose client is connected to `node`, or to all.
    pub(crate) fn deliver_sys(&mut self, messages: &[Arc<Message>], node: Option<&Arc<str>>) {
        let homes = self.router.served_homes();
        for message in messages {
            for home in &homes {
                if let Some(partition) = self.homes.get_mut(*home) {
                    partition.deliver_sys(&mut self.cx, message, node);
                }
                self.count_mail(1, message.payload.len());
            }
        }
    }
}
