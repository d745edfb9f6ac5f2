//! Attaches an accepted connection to its session.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::{
    ConnectTerms, JournalOp, Limits, Message, MessageId, Session, SessionExport, SessionMeta, Will,
};
use spanmq_state::Epoch;
use spanmq_state::command::Subscription as StoredSubscription;

use super::Worker;
use super::close_reason::Close;
use super::handlers::{delivery, directory, meter, replays, trace, unsubscribe};
use super::mail::{HomeKey, SlotKey};
use super::partition::Partition;
use super::slot::{Conn, ConnStart, Detached, Slot};
use crate::codec::ConnAck;
use crate::ports::{Client, from_stored};

/// The parameters for attaching a connection to its session.
pub(crate) struct Attach {
    pub(crate) client: Arc<Client>,
    pub(crate) terms: ConnectTerms,
    pub(crate) will: Option<Will>,
    pub(crate) epoch: Epoch,
    /// The session to resume, if this node has it.
    pub(crate) session: Option<Box<Detached>>,
    /// The subscriptions recorded in the directory. They apply only if the session state is lost.
    pub(crate) subscriptions: Vec<StoredSubscription>,
    pub(crate) conn: ConnStart,
    pub(crate) connack: ConnAck,
    pub(crate) moved: Option<Moved>,
}

/// For a session that comes from another worker: the slot that buffered messages during the move, and
/// the IDs of the messages that the session already has.
pub(crate) type Moved = (SlotKey, HashSet<MessageId>);

impl Worker {
    /// Attaches the connection to its session and sends CONNACK.
    pub(crate) fn attach(&mut self, home: HomeKey, attach: Attach) -> SlotKey {
        self.cx.read_clock();
        let partition = self.homes.get_mut(home).expect("a stopping home admits nobody");
        let Attach { client, terms, will, epoch, session, subscriptions, conn, connack, moved } =
            attach;
        let client_id = client.client_id.clone();
        let (export, replays, dropped) =
            session.map(|it| (Some(it.export), it.replays, it.dropped)).unwrap_or_default();
        let messages = export.as_ref().map(|export| export.messages.clone()).unwrap_or_default();
        let mut session = partition.session_for(&client, &terms, epoch, export, &subscriptions);
        if spanmq_trace::is_on() {
            session.list_dropped();
        }
        session.connect(&terms, &mut self.cx.scratch.ops);
        // Discard the journal operations of `connect`, because the whole session is journaled
        // below.
        self.cx.scratch.ops.clear();
        let conn = Conn {
            inflow: connack.offer.as_ref().map(|_| Box::default()),
            pacing: (conn.is_bridge || connack.offer.is_some()).then(Box::default),
            ..Conn::new(conn, self.cx.now, self.cx.dating.open(self.cx.now))
        };
        let mut slot = Slot::new(session, client);
        slot.node = Some(conn.via.as_ref().unwrap_or(&self.cx.shared.ports.identity.name).clone());
        (slot.conn, slot.will) = (Some(conn), will.map(Box::new));
        (slot.replays, slot.dropped) = (replays, dropped);
        let key = partition.insert(slot);

        self.cx.shared.reconnects.lock().connected(self.cx.now, &client_id);

        self.cx.shared.metrics.clients.add(1);
        self.cx.shared.metrics.connects_accepted.inc();

        let seen_count = moved.as_ref().map(|(_, seen)| seen.len());
        self.settle_in(key, &messages, moved);
        self.handle(key, |cx| {
            let session = &cx.slot.session;
            tracing::debug!(
                ?client_id,
                worker = cx.worker.id,
                epoch,
                present = connack.session_present,
                waiting = session.inbox_messages() + session.spilled_messages(),
                in_flight = session.in_flight(),
                moved = seen_count,
                "session attached"
            );
            directory::repair_subscriptions(cx, &subscriptions);
            cx.write(|encoder, out| encoder.connack(&connack, out));
            cx.home.store.hold_for_copies(key, cx.slot);
            cx.mark_dirty();
        });
        key
    }

    /// Journals a session that has got a new slot, with its `messages`, and gives it those that have
    /// arrived while it `moved`.
    pub(super) fn settle_in(
        &mut self,
        key: SlotKey,
        messages: &[Arc<Message>],
        moved: Option<Moved>,
    ) {
        let moved = moved.map(|(buffer, seen)| (self.take_buffer(buffer), seen));
        self.handle(key, |cx| {
            replays::resume(cx);
            cx.journal_whole(messages);
            if let Some((buffer, seen)) = moved {
                delivery::deliver_buffered(cx, buffer, seen);
            }
        });
    }

    /// Runs after [`Self::attach`]: publishes the `connected` event and rechecks subscriptions,
    /// because a new token or HTTP response may grant less than the previous one, and the rules may
    /// have changed while no worker had the session.
    pub(crate) fn after_attach(&mut self, key: SlotKey, clean_start: bool, is_event_wanted: bool) {
        self.handle(key, |cx| {
            cx.slot.conn.iter_mut().for_each(|conn| conn.clean_start = clean_start);
            if spanmq_trace::is_on() {
                trace::connected(cx, clean_start);
            }
            meter::start(cx);
            unsubscribe::recheck_session(cx);
        });
        if is_event_wanted {
            self.announce_connected(key, clean_start);
        }
    }

    /// Removes a session from this worker and closes its connection (0x8E). If `keep` is true,
    /// returns the session so that it can continue elsewhere; otherwise the session ends.
    pub(crate) fn give_up(&mut self, key: SlotKey, keep: bool) -> Option<Box<Detached>> {
        self.close(key, Close::taken_over(!keep));
        let delayed_will = self.homes.slot(key).is_some_and(|slot| slot.will_due.is_some());
        if !keep && delayed_will {
            // The session ends, so publish its delayed will now [MQTT-3.1.2-8].
            self.publish_will(key);
        }
        if keep {
            self.handle(key, delivery::cancel_redeliveries);
        } else {
            self.keep_leftovers(key);
        }
        let partition = self.homes.get_mut(key.home)?;
        let mut slot = if keep { partition.remove(key) } else { partition.forget(key) }?;
        // Send the pending journal records now, because the worker that takes the session rewrites
        // its journal.
        partition.cx.store.send_now();
        let (replays, dropped) = (slot.replays.take(), slot.dropped);
        keep.then(|| Box::new(Detached { export: slot.session.export(), replays, dropped }))
    }
}

impl Partition {
    fn session_for(
        &self,
        client: &Client,
        terms: &ConnectTerms,
        epoch: Epoch,
        session: Option<SessionExport>,
        subscriptions: &[StoredSubscription],
    ) -> Session {
        let limits = self.cx.limits.clone();
        if let Some(session) = session.and_then(|export| self.import(export, epoch)) {
            return session;
        }
        let meta = SessionMeta {
            epoch,
            owner: Some(client.principal.clone()),
            expiry: terms.expiry,
            offline_since_ms: None,
        };
        let mut session = Session::new(client.client_id.clone(), meta, limits);
        // The session state is lost, so restore the subscriptions from the directory. They are
        // journaled when the connection attaches.
        let mut ignored = Vec::new();
        for (filter, options) in subscriptions.iter().filter_map(from_stored) {
            if let Err(error) = session.subscribe(filter, options, &mut ignored) {
                tracing::warn!(%error, client_id = %client.client_id, "cannot restore a subscription");
            }
        }
        session
    }

    pub(super) fn import(&self, export: SessionExport, epoch: Epoch) -> Option<Session> {
        let limits = self.cx.limits.clone();
        if let Some(JournalOp::Meta(meta)) = export.ops.first()
            && meta.epoch == epoch
        {
            // The session was already imported under this epoch, so only rebuild it.
            return rebuild(&export, limits);
        }
        Session::import(export, epoch, limits)
            .inspect_err(|error| tracing::error!(%error, "a session could not be resumed"))
            .ok()
    }
}

/// Rebuilds a session from its exported state (subscriptions and messages), without changing its
/// epoch.
fn rebuild(export: &SessionExport, limits: Arc<Limits>) -> Option<Session> {
    let messages = export.by_id();
    let find = |id| messages.get(&id).cloned();
    Session::replay(export.client_id.clone(), limits, export.ops.clone(), find)
        .inspect_err(|error| tracing::error!(%error, "a session could not be rebuilt"))
        .ok()
}
