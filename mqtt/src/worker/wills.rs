//! Prepares wills, and tracks them until they are published. The directory keeps a will until then,
//! so that another node can publish it if this one fails. The client's next connection waits as long.
//!
//! That connection may be on another node, whose messages another worker of the subscriber's node
//! reads. A QoS 0 will therefore counts as published only when the other nodes have routed it.

use std::sync::Arc;
use std::time::Duration;

use spanmq_session::Message;
use spanmq_session::codec::decode_message;
use spanmq_state::command::{SessionCommand, WillAction};
use spanmq_state::{Command, Epoch};
use spanmq_topic::TopicName;

use super::context::{SlotCx, WorkerCx};
use super::dating::{Date, DueWill};
use super::events::markers;
use super::handlers::denials;
use super::home::Home;
use super::lane_of;
use super::mail::{HomeKey, Mail};
use super::outbox::CommandWaiter;
use super::partition::{Partition, Partitions};
use super::proposals::{self, FollowUp};
use super::source::Source;
use crate::clock::expiry_clock_ms;
use crate::ports::{
    Action, Client, Done, OrphanedWill, Outcome, Outcomes, Standing, UNCLAIMED, WillFate,
};

impl DueWill {
    /// Decodes a will from the directory.
    pub(super) fn of_orphan(
        worker: &mut WorkerCx,
        client: &Client,
        will: &OrphanedWill,
    ) -> Option<Self> {
        let message = decode_message(&will.message.0, worker.now, Duration::ZERO)
            .inspect_err(|error| {
                tracing::error!(%error, client_id = ?client.client_id, "a will cannot be read");
            })
            .ok()?;
        let message = Message { id: worker.ids.next(), ..message };
        Some(Self { message, epoch: will.epoch, ended: will.ended_ms.map(Date::backdated) })
    }
}

/// Takes the session's will, and cancels its timer.
pub(super) fn take(cx: &mut SlotCx<'_>) -> Option<(Arc<Client>, DueWill)> {
    cx.slot.will_due = None;
    let will = *cx.slot.will.take()?;
    let (client, epoch) = (cx.slot.client.clone(), cx.slot.session.meta().epoch);
    let (id, from) = (cx.worker.ids.next(), client.client_id.clone());
    let message = will.into_message(cx.worker.now, expiry_clock_ms(), id, from, client.publisher());
    Some((client, DueWill { message, epoch, ended: cx.slot.will_date.take() }))
}

/// Takes the session's delayed will from the directory, if its timer was inherited. Such a will stays
/// in the directory only, which cancels it if the client returns. The slot has its due time.
pub(super) fn take_inherited(cx: &mut SlotCx<'_>) -> Option<(Arc<Client>, OrphanedWill)> {
    if cx.slot.will.is_some() {
        return None;
    }
    cx.slot.will_due.take()?;
    let (client, epoch) = (cx.slot.client.clone(), cx.slot.session.meta().epoch);
    let (_, will) = cx.home.shared.ports.directory.delayed_will(&client.client_id, epoch)?;
    let message = decode_message(&will.message.0, cx.worker.now, Duration::ZERO).ok()?;
    let action = Action::Publish { qos: message.qos, retain: message.retain };
    // After a failover, the rules may deny the will only because the client's address or token
    // is unknown. The leader allows for that.
    let authorize = &cx.worker.shared.ports.authorize;
    (client.peer.is_some() || !authorize.denies(&client, action, &message.topic))
        .then_some((client, will))
}

/// The wills that one worker is publishing.
#[derive(Default)]
pub(super) struct Wills {
    pending: slab::Slab<PendingWill>,
}

/// A will that is being published.
struct PendingWill {
    home: Arc<Home>,
    client_id: Arc<str>,
    epoch: Epoch,
    /// Whether all destinations of the will have answered.
    is_published: bool,
    /// The topic of a QoS 0 will, until its markers are sent.
    unconfirmed: Option<TopicName>,
}

impl Wills {
    /// Starts to track a will, and returns its index. Returns `None` if the home has ended.
    pub(super) fn begin(
        &mut self,
        homes: &Partitions,
        (home, client): (HomeKey, &Client),
        epoch: Epoch,
    ) -> Option<u32> {
        let (home, client_id) = (homes.get(home)?.cx.shared.clone(), client.client_id.clone());
        home.wills.begin(client_id.clone(), epoch);
        let leaving =
            PendingWill { home, client_id, epoch, is_published: false, unconfirmed: None };
        Some(u32::try_from(self.pending.insert(leaving)).expect("fewer than 2^32 wills"))
    }

    /// The message to publish for the will `index`. `None` if that is outdated.
    pub(super) fn prepare(
        &mut self,
        worker: &mut WorkerCx,
        index: u32,
        will: DueWill,
        fate: WillFate,
    ) -> Option<Arc<Message>> {
        let message = worker.dated_will(will, fate)?;
        worker.shared.metrics.wills_published.inc();
        self.pending[index as usize].unconfirmed = unconfirmed_topic(&message);
        Some(Arc::new(message))
    }

    /// Whether the home of the will `index` still runs.
    pub(super) fn has_home(&self, homes: &Partitions, index: u32) -> bool {
        let home = &self.pending[index as usize].home;
        homes.get(home.key).is_some() && !home.fence.is_raised()
    }

    /// Whether the directory must keep or discard a will that has just been routed.
    pub(super) fn action(&self, index: u32) -> WillAction {
        match self.pending.get(index as usize) {
            Some(will) if will.is_published => WillAction::Discard,
            _ => WillAction::Publish,
        }
    }

    /// Handles a will's outcome once all destinations have answered. If the outcome is final,
    /// records the will as published in the directory.
    pub(super) fn on_published(
        &mut self,
        worker: &mut WorkerCx,
        homes: &mut Partitions,
        index: u32,
        outcome: Outcome,
    ) {
        let Some(will) = self.pending.get_mut(index as usize) else { return };
        if let Some(topic) = will.unconfirmed.take() {
            let source = Source::new(will.home.key, lane_of(&will.client_id));
            if let Some(sent) = markers::send_to_peers(worker, homes, &topic, &source) {
                return sent.then(Box::new(move |it| {
                    it.wills.on_published(&mut it.cx, &mut it.homes, index, outcome)
                }));
            }
        }
        will.is_published = true;
        let (home, client_id, epoch) = (will.home.key, will.client_id.clone(), will.epoch);
        if epoch == UNCLAIMED || !outcome.is_final() {
            // Do not mark the will as published. If it is in the directory, it stays there, and the
            // leader tries again to publish it unless the client reconnects first.
            return self.finish(index);
        }
        let command = Command::Session(SessionCommand::WillDone { client_id, epoch });
        let failed =
            proposals::propose(worker, homes, home, command, CommandWaiter::Will { index });
        if let Some(FollowUp::FinishWill(index)) = failed {
            self.finish(index);
        }
        worker.flusher.arm();
    }

    /// Stops tracking a will, after the directory has recorded it as published or cannot be
    /// updated.
    pub(super) fn finish(&mut self, index: u32) {
        if let Some(will) = self.pending.try_remove(index as usize) {
            will.home.wills.end(will.client_id, will.epoch);
        }
    }
}

/// Whether the client is no longer authorized to publish its will (A6). Reports that if so.
pub(super) fn is_denied(worker: &WorkerCx, client: &Client, will: &Message) -> bool {
    // The will was set while the token was valid, so the token's ACL counts, but not its expiry.
    let unexpired = client.grant.as_ref().and_then(|it| it.before_expiry());
    let unexpired = unexpired.map(|it| Client { grant: Some(it.into()), ..client.clone() });
    let client = unexpired.as_ref().unwrap_or(client);
    let action = Action::Publish { qos: will.qos, retain: will.retain };
    let standing = worker.shared.ports.authenticate.standing(client);
    let demoted =
        (standing == Standing::Demoted).then(|| Client { is_superuser: false, ..client.clone() });
    let client = demoted.as_ref().unwrap_or(client);
    let is_denied = standing == Standing::Removed
        || worker.shared.ports.authorize.denies(client, action, &will.topic);
    if is_denied {
        worker.shared.metrics.wills_denied.inc();
        super::trace::will_dropped(will, spanmq_trace::Cause::WillDenied);
        denials::log_denied_will(&worker.shared, client, action, &will.topic);
    }
    is_denied
}

/// Wraps `done`, so that the outcome of a QoS 0 will reaches it only when other nodes have routed the
/// will.
pub(super) fn when_routed(
    worker: &WorkerCx,
    (will, source): (&Message, Source),
    done: Done<Outcomes>,
) -> Done<Outcomes> {
    let Some(topic) = unconfirmed_topic(will) else { return done };
    let mailbox = worker.mailbox().clone();
    Done::new(move |outcomes: Option<Outcomes>| {
        let Some(outcomes) = outcomes else { return };
        mailbox.send(Mail::Task(Box::new(move |it| {
            match markers::send_to_peers(&mut it.cx, &it.homes, &topic, &source) {
                Some(sent) => sent.then(Box::new(move |_| done.answer(outcomes))),
                None => done.answer(outcomes),
            }
        })));
    })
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
