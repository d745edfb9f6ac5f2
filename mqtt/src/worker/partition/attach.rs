//! Attaches an accepted connection to its session.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::{ConnectTerms, Message, MessageId, Session, SessionMeta, Will};
use spanmq_state::command::Subscription as StoredSubscription;
use spanmq_state::{Epoch, Millis};

use super::Partition;
use crate::codec::ConnAck;
use crate::lifetimes::limits_for;
use crate::ports::{Client, from_stored};
use crate::worker::context::WorkerCx;
use crate::worker::handlers::{
    corrections, delivery, directory, meter, replays, restored, suspension, trace,
};
use crate::worker::mail::SlotKey;
use crate::worker::slot::{Conn, ConnStart, Detached, Slot};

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
    /// The date of a late connection.
    pub(crate) late_ms: Option<Millis>,
    /// Whether that connection has made no claim.
    pub(crate) is_sessionless: bool,
}

/// For a session that comes from another worker: the slot that buffered messages during the move, and
/// the IDs of the messages that the session already has.
pub(crate) type Moved = (SlotKey, HashSet<MessageId>);

impl Partition {
    /// Attaches the connection to its session and sends CONNACK.
    pub(crate) fn attach(&mut self, worker: &mut WorkerCx, attach: Attach) -> SlotKey {
        worker.read_clock();
        let Attach { client, terms, will, epoch, session, subscriptions, conn, connack, .. } =
            attach;
        let (moved, late_ms) = (attach.moved, attach.late_ms);
        let client_id = client.client_id.clone();
        let (previous, kept) = session.map(|it| (Some(it.session), it.kept)).unwrap_or_default();
        let messages = Vec::from_iter(previous.iter().flat_map(Session::messages));
        let mut session = self.session_for(&client, &terms, epoch, previous, &subscriptions);
        if spanmq_trace::is_on() {
            session.list_dropped();
        }
        let session_present = connack.session_present && !session.is_only_restored();
        let connack = ConnAck { session_present, ..connack };
        session.connect(&terms, &mut worker.scratch.ops);
        // Discard the journal operations of `connect`, because the whole session is journaled
        // below.
        worker.scratch.ops.clear();
        let mut dates = match late_ms {
            Some(since_ms) => worker.dating.open_late(worker.now, since_ms),
            None => worker.dating.open(worker.now),
        };
        dates.is_sessionless = attach.is_sessionless;
        let conn = Conn {
            inflow: connack.offer.as_ref().map(|_| Box::default()),
            pacing: (conn.is_bridge || connack.offer.is_some()).then(Box::default),
            ..Conn::new(conn, worker.now, dates)
        };
        let mut slot = Slot::new(session, client);
        slot.node = Some(conn.via.as_ref().unwrap_or(&worker.shared.ports.identity.name).clone());
        (slot.conn, slot.will) = (Some(conn), will.map(Box::new));
        slot.restore(kept);
        let key =
            if slot.is_sessionless() { self.insert_unlisted(slot) } else { self.insert(slot) };

        worker.shared.reconnects.lock().connected(worker.now, &client_id);
        worker.shared.metrics.clients.add(1);
        worker.shared.metrics.connects_accepted.inc();

        let seen_count = moved.as_ref().map(|(_, seen)| seen.len());
        self.settle_in(worker, key, &messages, moved);
        if let Some(cx) = &mut self.at(worker, key) {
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
        }
        key
    }

    /// Journals a session that has got a new slot, with its `messages`, and gives it those that have
    /// arrived while it `moved`.
    pub(super) fn settle_in(
        &mut self,
        worker: &mut WorkerCx,
        key: SlotKey,
        messages: &[Arc<Message>],
        moved: Option<Moved>,
    ) {
        let moved = moved.map(|(buffer, seen)| (self.take_buffer(buffer), seen));
        if let Some(cx) = &mut self.at(worker, key) {
            replays::resume(cx);
            corrections::expire(cx);
            cx.journal_whole(messages);
            if let Some((buffer, seen)) = moved {
                delivery::deliver_buffered(cx, buffer, seen);
            }
        }
    }

    /// Runs after [`Self::attach`]: rechecks subscriptions, because a new token or HTTP response may
    /// grant less than the previous one, and the rules may have changed while no worker had the
    /// session.
    pub(crate) fn after_attach(&mut self, worker: &mut WorkerCx, key: SlotKey, clean_start: bool) {
        let Some(cx) = &mut self.at(worker, key) else { return };
        cx.slot.conn.iter_mut().for_each(|conn| conn.clean_start = clean_start);
        if spanmq_trace::is_on() {
            trace::connected(cx, clean_start);
        }
        meter::start(cx);
        restored::start_timer(cx);
        suspension::recheck_session(cx);
        suspension::confirm_with_service(cx);
    }

    /// Removes a session whose connection is closed. If `keep` is true, returns it so that it can
    /// continue elsewhere; otherwise it ends.
    pub(crate) fn give_up(
        &mut self,
        worker: &mut WorkerCx,
        key: SlotKey,
        keep: bool,
    ) -> Option<Box<Detached>> {
        let slot = if keep {
            self.at(worker, key).iter_mut().for_each(delivery::cancel_redeliveries);
            self.remove(key)
        } else {
            self.forget(worker, key, Some(spanmq_trace::Cause::SessionReplaced))
        }?;
        // Send the pending journal records now, because the worker that takes the session rewrites
        // its journal.
        self.cx.store.send_now();
        keep.then(|| Box::new(slot.detach()))
    }

    fn session_for(
        &self,
        client: &Client,
        terms: &ConnectTerms,
        epoch: Epoch,
        previous: Option<Session>,
        subscriptions: &[StoredSubscription],
    ) -> Session {
        if let Some(session) = previous.and_then(|it| self.import(it, epoch)) {
            return session;
        }
        let meta = SessionMeta {
            epoch,
            owner: Some(client.principal.clone()),
            expiry: terms.expiry,
            offline_since_ms: None,
        };
        // The session state is lost. The subscriptions are journaled when the connection attaches.
        self.session_from_directory(&client.client_id, meta, subscriptions)
    }

    /// A session without messages that has the directory's subscriptions.
    pub(super) fn session_from_directory(
        &self,
        client_id: &Arc<str>,
        meta: SessionMeta,
        subscriptions: &[StoredSubscription],
    ) -> Session {
        let limits = limits_for(client_id, &self.cx.limits);
        let mut session = Session::new(client_id.clone(), meta, limits);
        let mut ignored = Vec::new();
        for (filter, options) in subscriptions.iter().filter_map(from_stored) {
            if let Err(error) = session.subscribe(filter, options, &mut ignored) {
                tracing::warn!(%error, %client_id, "cannot restore a subscription");
            }
        }
        session
    }

    pub(super) fn import(&self, previous: Session, epoch: Epoch) -> Option<Session> {
        let limits = limits_for(previous.client_id(), &self.cx.limits);
        Session::import(previous, epoch, limits)
            .inspect_err(|error| tracing::error!(%error, "a session could not be resumed"))
            .ok()
    }
}
