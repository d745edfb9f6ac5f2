//! Publishes the wills and client events that `wills` and `events` have prepared.

use std::sync::Arc;

use spanmq_session::Message;
use spanmq_state::Epoch;
use spanmq_state::command::WillAction;

use crate::ports::{
    BUSY, Client, Done, OrphanedWill, Outcome, Outcomes, UNCLAIMED, WillCheck, WillFate,
};
use crate::worker::dating::{Date, DueWill};
use crate::worker::events::{self, markers};
use crate::worker::mail::{HomeKey, Mail, SlotKey};
use crate::worker::retained_order::fate_after_asking;
use crate::worker::source::Source;
use crate::worker::ticket::Owner;
use crate::worker::wills;
use crate::worker::{Close, Worker, lane_of};

impl Worker {
    /// Publishes the session's will, if the client is still authorized (A6). Returns whether the
    /// directory must keep or discard the will when it records the disconnect.
    pub(super) fn publish_will(&mut self, key: SlotKey) -> WillAction {
        match self.handle(key, wills::take).flatten() {
            Some((client, will)) => self.send_will((key.home, &client), will),
            None => WillAction::Discard,
        }
    }

    /// Publishes the wills of the client's earlier connections, whose nodes can no longer do so.
    pub(crate) fn publish_orphaned_wills(
        &mut self,
        home: HomeKey,
        client: &Client,
        left: &[OrphanedWill],
    ) {
        if left.is_empty() {
            return;
        }
        self.cx.begin();
        for will in left {
            if let Some(will) = DueWill::of_orphan(&mut self.cx, client, will) {
                self.send_will((home, client), will);
            }
        }
    }

    /// Publishes a will from the directory for the leader, which has authorized it.
    pub(crate) fn publish_lost_will(
        &mut self,
        (will, epoch, ended_ms): (Message, Epoch, Option<u64>),
        done: Done<Outcomes>,
    ) {
        let will = DueWill { message: will, epoch, ended: ended_ms.map(Date::backdated) };
        self.with_fate(will, move |worker, will, fate| {
            if fate == WillFate::Returned {
                // The client's new node publishes the will, ahead of its messages.
                return done.answer(Outcomes::All(Outcome::Refused(BUSY)));
            }
            let Some(will) = worker.cx.dated_will(will, fate) else {
                return done.answer(Outcomes::All(Outcome::NoSubscribers));
            };
            let source = Source::new(None, lane_of(&will.from));
            let done = wills::when_routed(&worker.cx, (&will, source), done);
            let batch = worker.cx.tickets.open_batch(1, done);
            let owner = Owner::Batch { batch, index: 0, is_publisher: true, pass: None };
            worker.publish(&Arc::new(will), epoch, &source, Some(owner));
            worker.cx.tickets.close_batch(batch);
        });
    }

    fn send_will(&mut self, (home, client): (HomeKey, &Client), will: DueWill) -> WillAction {
        let epoch = will.epoch;
        let Some(index) = self.wills.begin(&self.homes, (home, client), epoch) else {
            return WillAction::Publish;
        };
        let omit = move |worker: &mut Self| {
            let Self { wills, cx, homes, .. } = worker;
            wills.on_published(cx, homes, index, Outcome::NoSubscribers);
        };
        if wills::is_denied(&self.cx, client, &will.message) {
            omit(self);
            return self.wills.action(index);
        }
        self.with_fate(will, move |worker, will, fate| {
            if fate != WillFate::Publish && !worker.wills.has_home(&worker.homes, index) {
                // The directory keeps the will for the home's next primary.
                return worker.wills.finish(index);
            }
            let Some(message) = worker.wills.prepare(&mut worker.cx, index, will, fate) else {
                return omit(worker);
            };
            let source = Source::new(home, lane_of(&message.from));
            worker.publish(&message, epoch, &source, Some(Owner::Will { index }));
        });
        self.wills.action(index)
    }

    /// Calls `then` at once, unless other regions must first be asked about the will's client.
    fn with_fate(
        &mut self,
        will: DueWill,
        then: impl FnOnce(&mut Self, DueWill, WillFate) + Send + 'static,
    ) {
        // The directory lacks the will of a sessionless connection, whose date orders it in all regions.
        if will.epoch == UNCLAIMED {
            return then(self, will, WillFate::Publish);
        }
        let regions = self.cx.shared.ports.link_out.regions();
        let is_ordered = will.message.retain && regions.selects(&will.message.from);
        let retained = &self.cx.shared.ports.retained;
        let before = is_ordered.then(|| retained.stamp(&will.message.topic)).flatten();
        let pending = match regions.check_will(&will.message.from, will.epoch) {
            WillCheck::Done(fate) => return then(self, will, fate),
            WillCheck::Pending(pending) => pending,
        };
        let mailbox = self.cx.mailbox().clone();
        let asked_ms = self.cx.read_clock();
        tokio::task::spawn_local(async move {
            let fate = pending.await;
            #[cfg(feature = "testing")]
            while fail::eval("regions::hold_will", |_| ()).is_some() {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            mailbox.send(Mail::Task(Box::new(move |worker| {
                worker.cx.begin();
                let stored = worker.cx.shared.ports.retained.stamp(&will.message.topic);
                then(worker, will, fate_after_asking(fate, (asked_ms, before), stored));
            })));
        });
    }

    pub(crate) fn announce_connected(&mut self, key: SlotKey, clean_start: bool) {
        if let Some((event, source)) =
            events::connected(&mut self.cx, &mut self.homes, key, clean_start)
        {
            self.publish(&event, UNCLAIMED, &source, None);
        }
    }

    /// Sends a `disconnected` event to its subscribers and links, and tracks it until they have it.
    /// Returns whether anybody wants the event.
    pub(super) fn announce_disconnected(
        &mut self,
        home: HomeKey,
        client: &Client,
        connected_at_ms: u64,
        close: Close,
    ) -> bool {
        let Some((ticket, event)) = events::disconnected(
            &mut self.cx,
            &mut self.homes,
            home,
            client,
            connected_at_ms,
            close,
        ) else {
            return false;
        };
        if let Some(event) = event {
            let source = Source::new(home, lane_of(&client.client_id));
            // Bypass `publish`, which would make a message with a ticket wait for the lease.
            self.cx.tickets.hold(ticket);
            self.route_and_release(&event, &source, Some(ticket));
            markers::send_to_homes(&mut self.cx, &self.homes, &event.topic, &source, ticket);
        }
        self.release(ticket, Outcome::Held);
        true
    }
}
