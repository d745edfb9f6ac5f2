//! Wills on their way. The directory keeps a will until it is out: should this node die, somebody else
//! publishes it, and the next connection of its client waits until then.

use std::sync::Arc;
use std::time::Duration;

use spanmq_session::Message;
use spanmq_session::codec::decode_message;
use spanmq_state::command::{SessionCommand, WillFate};
use spanmq_state::{Command, Epoch};

use super::Worker;
use super::flush::CommandWaiter;
use super::mail::SlotKey;
use super::ticket::Owner;
use crate::clock::expiry_clock_ms;
use crate::ports::{Action, Client, OrphanedWill, Outcome, UNCLAIMED};

/// A will that is being published.
pub(crate) struct PendingWill {
    client_id: Arc<str>,
    epoch: Epoch,
    /// Everybody who wants it has it.
    is_out: bool,
}

impl Worker {
    /// Publishes the will, if its client still may (A6). Yields what the directory is to do with it
    /// when it hears of the end of the connection.
    pub(super) fn publish_will(&mut self, key: SlotKey) -> WillFate {
        let Some(slot) = self.slots.get_mut(key) else { return WillFate::Discard };
        slot.will_due = None;
        let Some(will) = slot.will.take().map(|will| *will) else { return WillFate::Discard };
        let (client, epoch) = (slot.client.clone(), slot.session.meta().epoch);
        let publisher = client.publisher();
        let id = self.ids.next();
        let from = client.client_id.clone();
        let message = will.into_message(self.now, expiry_clock_ms(), id, from, publisher);
        self.send_will(&client, epoch, message)
    }

    /// The wills of former connections, whose nodes cannot publish them any more.
    pub(crate) fn publish_orphaned_wills(&mut self, client: &Client, left: &[OrphanedWill]) {
        if left.is_empty() {
            return;
        }
        self.begin();
        for OrphanedWill { epoch, message } in left {
            match decode_message(&message.0, self.now, Duration::ZERO) {
                Ok(mut message) => {
                    message.id = self.ids.next();
                    message.timestamp_ms = expiry_clock_ms();
                    self.send_will(client, *epoch, message);
                }
                Err(error) => {
                    tracing::error!(%error, client_id = ?client.client_id, "a will cannot be read");
                }
            }
        }
    }

    fn send_will(&mut self, client: &Client, epoch: Epoch, message: Message) -> WillFate {
        let client_id = client.client_id.clone();
        let leaving = PendingWill { client_id: client_id.clone(), epoch, is_out: false };
        let index = u32::try_from(self.wills.insert(leaving)).expect("fewer than 2^32 wills");
        self.shared.wills.begin(client_id, epoch);
        let action = Action::Publish { qos: message.qos, retain: message.retain };
        if !self.shared.ports.authorize.denies(client, action, &message.topic) {
            self.shared.metrics.wills_published.inc();
            let lane = super::lane_of(&message.from);
            self.publish(&Arc::new(message), lane, Some(Owner::Will { index }));
        } else {
            self.shared.metrics.wills_denied.inc();
            self.log_denied_will(client, action, &message.topic);
            self.on_will_out(index, Outcome::NoSubscribers);
        }
        match self.wills.get(index as usize) {
            Some(will) if will.is_out => WillFate::Discard,
            _ => WillFate::Publish,
        }
    }

    /// Everybody who wants the will has it, or has refused it.
    pub(super) fn on_will_out(&mut self, index: u32, outcome: Outcome) {
        let Some(will) = self.wills.get_mut(index as usize) else { return };
        will.is_out = true;
        let (client_id, epoch) = (will.client_id.clone(), will.epoch);
        if epoch == UNCLAIMED || !outcome.is_final() {
            // It stays in the directory: the leader sees to it, unless its client is back.
            return self.will_is_over(index);
        }
        let command = SessionCommand::WillDone { client_id, epoch };
        self.outbox.command(Command::Session(command), CommandWaiter::Will { index });
        self.flusher.arm();
    }

    /// The directory knows, or cannot be told.
    pub(super) fn will_is_over(&mut self, index: u32) {
        if let Some(will) = self.wills.try_remove(index as usize) {
            self.shared.wills.end(will.client_id, will.epoch);
        }
    }

    /// The oldest connection of a client whose will this worker has still to publish: it does so when
    /// the next one takes the place of the session, ahead of all that that one says.
    pub(crate) fn holds_will(&self, client_id: &str) -> Option<Epoch> {
        let place = self.shared.clients.place(client_id).filter(|place| place.worker == self.id)?;
        let slot = self.slots.get(place.key).filter(|slot| slot.will.is_some())?;
        Some(slot.session.meta().epoch)
    }
}
