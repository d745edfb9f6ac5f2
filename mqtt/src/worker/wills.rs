//! Publishes wills. The directory keeps a will until it is published, so that another node can
//! publish it if this one fails. The client's next connection waits until then.
//!
//! That connection may be on another node, whose messages another worker of the subscriber's node
//! reads. A QoS 0 will therefore counts as published only when the other nodes have routed it.

use std::sync::Arc;
use std::time::Duration;

use spanmq_session::codec::decode_message;
use spanmq_session::{Message, WillVerdict};
use spanmq_state::command::{SessionCommand, WillAction};
use spanmq_state::{Command, Epoch};
use spanmq_topic::TopicName;

use super::Worker;
use super::dating::{Date, Dating};
use super::handlers::denials;
use super::home::Home;
use super::mail::{HomeKey, Mail, SlotKey};
use super::outbox::CommandWaiter;
use super::partition::Partition;
use super::source::Source;
use super::ticket::Owner;
use crate::clock::expiry_clock_ms;
use crate::ports::{Action, Client, Done, OrphanedWill, Outcome, Outcomes, UNCLAIMED};

/// A will that is being published.
pub(crate) struct PendingWill {
    home: Arc<Home>,
    client_id: Arc<str>,
    epoch: Epoch,
    /// Whether all destinations of the will have answered.
    is_published: bool,
    /// The topic of a QoS 0 will, until its markers are sent.
    unconfirmed: Option<TopicName>,
}

impl Worker {
    /// Dates the retained will of a connection that has just ended. Returns the command that tells the
    /// directory, in case another node has to publish the will.
    pub(super) fn date_connection_end(
        &mut self,
        key: SlotKey,
        verdict: WillVerdict,
        date: impl FnOnce(&Dating) -> Date,
    ) -> Option<SessionCommand> {
        let is_retained = self.homes.slot(key)?.will.as_ref()?.retain;
        (is_retained && verdict != WillVerdict::Discard).then(|| self.cx.read_clock())?;
        let slot = self.homes.slot_mut(key).filter(|_| self.cx.dating.is_enabled())?;
        let date = slot.will_date.get_or_insert_with(|| date(&self.cx.dating));
        date.is_backdated |= verdict != WillVerdict::Publish;
        let (client_id, epoch) = (slot.client.client_id.clone(), slot.session.meta().epoch);
        Some(SessionCommand::DateWill { client_id, epoch, ended_ms: date.ms })
    }

    /// Publishes the session's will, if the client is still authorized (A6). Returns whether the
    /// directory must keep or discard the will when it records the disconnect.
    pub(super) fn publish_will(&mut self, key: SlotKey) -> WillAction {
        let Some(slot) = self.homes.slot_mut(key) else { return WillAction::Discard };
        slot.will_due = None;
        let Some(will) = slot.will.take().map(|will| *will) else { return WillAction::Discard };
        let (client, epoch) = (slot.client.clone(), slot.session.meta().epoch);
        let (publisher, ended) = (client.publisher(), slot.will_date.take());
        let id = self.cx.ids.next();
        let from = client.client_id.clone();
        let message = will.into_message(self.cx.now, expiry_clock_ms(), id, from, publisher);
        self.send_will((key.home, &client), epoch, message, ended)
    }

    /// Publishes the session's delayed will from the directory, if its timer was inherited. Such a
    /// will stays in the directory only, which cancels it if the client returns. The slot has its due time.
    pub(super) fn publish_inherited_will(&mut self, key: SlotKey) {
        let Some(partition) = self.homes.get_mut(key.home) else { return };
        let Some(slot) = partition.slots.get_mut(key).filter(|it| it.will.is_none()) else {
            return;
        };
        let (client, epoch, ports) =
            (slot.client.clone(), slot.session.meta().epoch, &self.cx.shared.ports);
        let pending =
            |_| partition.cx.shared.ports.directory.delayed_will(&client.client_id, epoch);
        let Some((_, will)) = slot.will_due.take().and_then(pending) else { return };
        let Ok(message) = decode_message(&will.message.0, self.cx.now, Duration::ZERO) else {
            return;
        };
        let action = Action::Publish { qos: message.qos, retain: message.retain };
        // After a failover, the rules may deny the will only because the client's address or token
        // is unknown. The leader allows for that.
        if client.peer.is_some() || !ports.authorize.denies(&client, action, &message.topic) {
            self.publish_orphaned_wills(key.home, &client, &[will]);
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
        self.begin();
        for OrphanedWill { epoch, message, ended_ms } in left {
            match decode_message(&message.0, self.cx.now, Duration::ZERO) {
                Ok(message) => {
                    let message = Message { id: self.cx.ids.next(), ..message };
                    self.send_will((home, client), *epoch, message, ended_ms.map(Date::backdated));
                }
                Err(error) => {
                    tracing::error!(%error, client_id = ?client.client_id, "a will cannot be read");
                }
            }
        }
    }

    /// Publishes a will from the directory for the leader, which has authorized it.
    pub(crate) fn publish_lost_will(
        &mut self,
        (will, epoch, ended_ms): (Message, Epoch, Option<u64>),
        done: Done<Outcomes>,
    ) {
        let Some(will) = self.cx.dated_will(will, epoch, ended_ms.map(Date::backdated)) else {
            return done.answer(Outcomes::All(Outcome::NoSubscribers));
        };
        let (source, mailbox) =
            (Source::new(None, super::lane_of(&will.from)), self.cx.mailbox().clone());
        let done = match unconfirmed_topic(&will) {
            None => done,
            Some(topic) => Done::new(move |outcomes: Option<Outcomes>| {
                let Some(outcomes) = outcomes else { return };
                let answer = move |_: &mut Self| done.answer(outcomes);
                mailbox
                    .send(Mail::Task(Box::new(move |it| it.when_routed((&topic, source), answer))));
            }),
        };
        let batch = self.cx.tickets.open_batch(1, done);
        let owner = Owner::Batch { batch, index: 0, is_publisher: true };
        self.publish(&Arc::new(will), epoch, &source, Some(owner));
        self.cx.tickets.close_batch(batch);
    }

    fn send_will(
        &mut self,
        (key, client): (HomeKey, &Client),
        epoch: Epoch,
        message: Message,
        ended: Option<Date>,
    ) -> WillAction {
        let Some(home) = self.homes.get(key).map(|it| it.cx.shared.clone()) else {
            return WillAction::Publish;
        };
        let client_id = client.client_id.clone();
        home.wills.begin(client_id.clone(), epoch);
        let leaving =
            PendingWill { home, client_id, epoch, is_published: false, unconfirmed: None };
        let index = u32::try_from(self.wills.insert(leaving)).expect("fewer than 2^32 wills");

        let action = Action::Publish { qos: message.qos, retain: message.retain };
        if self.cx.shared.ports.authorize.denies(client, action, &message.topic) {
            self.cx.shared.metrics.wills_denied.inc();
            denials::log_denied_will(&self.cx.shared, client, action, &message.topic);
            self.on_will_published(index, Outcome::NoSubscribers);
        } else if let Some(message) = self.cx.dated_will(message, epoch, ended) {
            self.cx.shared.metrics.wills_published.inc();
            self.wills[index as usize].unconfirmed = unconfirmed_topic(&message);
            let source = Source::new(key, super::lane_of(&message.from));
            self.publish(&Arc::new(message), epoch, &source, Some(Owner::Will { index }));
        } else {
            self.on_will_published(index, Outcome::NoSubscribers);
        }
        match self.wills.get(index as usize) {
            Some(will) if will.is_published => WillAction::Discard,
            _ => WillAction::Publish,
        }
    }

    /// Handles a will's outcome once all destinations have answered. If the outcome is final,
    /// records the will as published in the directory.
    pub(super) fn on_will_published(&mut self, index: u32, outcome: Outcome) {
        let Some(will) = self.wills.get_mut(index as usize) else { return };
        if let Some(topic) = will.unconfirmed.take() {
            let source = Source::new(will.home.key, super::lane_of(&will.client_id));
            return self
                .when_routed((&topic, source), move |it| it.on_will_published(index, outcome));
        }
        will.is_published = true;
        let (home, client_id, epoch) = (will.home.key, will.client_id.clone(), will.epoch);
        if epoch == UNCLAIMED || !outcome.is_final() {
            // Do not mark the will as published. If it is in the directory, it stays there, and the
            // leader tries again to publish it unless the client reconnects first.
            return self.finish_will(index);
        }
        let command = SessionCommand::WillDone { client_id, epoch };
        self.propose(home, Command::Session(command), CommandWaiter::Will { index });
        self.cx.flusher.arm();
    }

    /// Stops tracking a will, after the directory has recorded it as published or cannot be
    /// updated.
    pub(super) fn finish_will(&mut self, index: u32) {
        if let Some(will) = self.wills.try_remove(index as usize) {
            will.home.wills.end(will.client_id, will.epoch);
        }
    }
}

impl Partition {
    /// If this worker has an unpublished will in the client's session, returns the epoch of the
    /// connection that set it. That will is handled when the next connection takes over the
    /// session, before any message of the new connection.
    pub(crate) fn holds_will(&self, client_id: &str) -> Option<Epoch> {
        let slot = self.slots.get(self.key_of(client_id)?).filter(|slot| slot.will.is_some())?;
        Some(slot.session.meta().epoch)
    }
}

/// The will's topic, if other nodes do not confirm its arrival.
fn unconfirmed_topic(will: &Message) -> Option<TopicName> {
    (!will.qos.is_acknowledged()).then(|| will.topic.clone())
}
