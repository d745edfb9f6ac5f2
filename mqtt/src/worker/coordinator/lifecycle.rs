//! The order in which connections, sessions and partitions end or move.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_session::{CloseCause, MessageId};
use spanmq_state::command::WillAction;
use spanmq_state::region::Departure;
use spanmq_state::{Command, Epoch};
use spanmq_trace::{Cause, Kind};

use crate::ports::{BUSY, Client, Outcome};
use crate::worker::handlers::closing::{self, Ended};
use crate::worker::handlers::{absence, trace};
use crate::worker::mail::{HomeKey, SlotKey};
use crate::worker::outbox::CommandWaiter;
use crate::worker::partition::Transfer;
use crate::worker::slot::{Detached, Slot, Subscriptions};
use crate::worker::ticket::HOME_LEFT;
use crate::worker::{Close, CloseReason, Step, Worker, proposals};

impl Worker {
    /// Closes a session's connection. A persistent session remains.
    pub(crate) fn close(&mut self, key: SlotKey, close: Close) -> Step {
        let is_sessionless = self.homes.slot(key).is_some_and(|slot| slot.is_sessionless());
        let conn = self.homes.slot_mut(key).and_then(|slot| slot.conn.take());
        let end = |conn| self.handle(key, |cx| closing::end_connection(cx, conn, close));
        let Some(ended) = conn.and_then(end) else { return Step::End };
        let Ended { client, connected_at_ms, expiry, verdict, is_expected_back, will_date } = ended;
        let moves = matches!(close.cause, CloseCause::TakenOver | CloseCause::TakenOverClean);
        // Pass a persistent session's undelivered shared-subscription messages to other group
        // members. For a non-persistent session, `forget` does that.
        if !moves && expiry.is_persistent() {
            self.router.redeliver(&mut self.cx, &mut self.homes, key);
        }
        let settled = self.handle(key, |cx| closing::settle_will(cx, verdict, close.reason));
        let will = match settled.flatten().unwrap_or_else(|| self.publish_will(key)) {
            WillAction::Publish if is_expected_back => WillAction::Defer,
            action => action,
        };
        if let Some(command) = will_date.filter(|_| will != WillAction::Discard) {
            let (command, waiter) = (Command::Session(command), CommandWaiter::WillDate(key.home));
            proposals::propose(&mut self.cx, &mut self.homes, key.home, command, waiter);
        }
        let is_announced = !is_sessionless
            && self.announce_disconnected(key.home, &client, connected_at_ms, close);
        if !moves {
            let has_left = matches!(
                close.reason,
                CloseReason::Disconnect | CloseReason::Gone | CloseReason::KeepAlive
            );
            // If this node fails before the directory knows, another one publishes the event again.
            let may_defer = has_left && !is_announced;
            self.handle(key, |cx| closing::detach(cx, expiry, will, may_defer));
            if !expiry.is_persistent() {
                self.homes.get_mut(key.home).and_then(|it| it.forget(&mut self.cx, key, None));
            }
        }
        Step::End
    }

    /// Closes the session's connection if it is still connection `number`.
    pub(crate) fn close_if(&mut self, key: SlotKey, number: u64, close: Close) {
        if self.homes.conn(key, number).is_some() {
            self.close(key, close);
        }
    }

    /// Closes the connections of these sessions.
    pub(crate) fn close_all(&mut self, keys: &[SlotKey], close: Close) {
        keys.iter().for_each(|key| _ = self.close(*key, close));
    }

    /// Disconnects a client; `purge` also ends its session. False if the home is leaving this node, so
    /// that only its next primary can do that.
    pub(crate) fn kick(&mut self, key: SlotKey, purge: bool) -> bool {
        if self.homes.is_fenced(key.home) {
            return false;
        }
        self.close(key, Close::kicked());
        if purge {
            self.end_session(key, Cause::SessionDeleted);
            // The end must reach the directory before the client's next claim, which any worker may send.
            self.cx.send_commands();
        }
        true
    }

    /// Ends a session, for example on expiry, and removes it from the directory.
    pub(crate) fn end_session(&mut self, key: SlotKey, cause: Cause) {
        // A delayed will must be published when the session ends, at the latest [MQTT-3.1.2-8].
        // If the client was connected to a failed primary, only the directory has its will.
        let is_left_behind =
            self.homes.slot(key).is_some_and(|it| it.recovered && it.will.is_none());
        let will = match is_left_behind && cause != Cause::ChangedRegion {
            true => WillAction::Publish,
            false => self.publish_will(key),
        };
        self.handle(key, |cx| closing::report_end(cx, will));
        self.homes.get_mut(key.home).and_then(|it| it.forget(&mut self.cx, key, Some(cause)));
    }

    /// Whether a session is overdue, and cannot have resumed on another node unnoticed.
    pub(crate) fn may_give_way(&mut self, key: SlotKey) -> bool {
        self.cx.begin();
        self.cx.routes.has_lease()
            && !self.cx.shared.is_aside()
            && !self.homes.is_fenced(key.home)
            && self.homes.slot(key).is_some_and(|it| absence::is_overdue(it, &self.cx))
    }

    /// Ends a session before its expiry. The caller must hold the lock on its client ID.
    pub(crate) fn end_for_room(&mut self, key: SlotKey) {
        self.end_session(key, Cause::NoRoomForSession);
        // The end must reach the directory before the client's next claim, which any worker may send.
        self.cx.send_commands();
    }

    /// Ends a session that is older than `epoch`, because another home has its client ID or the
    /// directory has ended it.
    pub(crate) fn forget_older(&mut self, key: SlotKey, epoch: Epoch) {
        self.cx.begin();
        let has_lease = self.cx.routes.has_lease();
        let Some(slot) = self.homes.slot_mut(key).filter(|it| it.session.meta().epoch < epoch)
        else {
            return;
        };
        // A node without a lease may lag arbitrarily, so the client's new node publishes the will
        // instead, without waiting for this one. The directory keeps the will until then.
        slot.will.take_if(|_| !has_lease);
        self.give_up(key, false);
    }

    /// Like [`Self::forget_older`], for a session that the cluster has ended without this home. The
    /// directory does not say why, so it counts as expired, and the loss of its queue raises the alarm.
    pub(crate) fn forget_ended(&mut self, key: SlotKey, epoch: Epoch) {
        // The end of a later session only shows that this one was replaced.
        self.expire_if(key, |it| it.session.meta().epoch.saturating_add(1) == epoch);
        self.forget_older(key, epoch);
    }

    /// Like [`Self::forget_older`], for a session whose client ID got another one while the home was down.
    /// That was a clean start, unless the session can have expired first.
    pub(crate) fn forget_replaced(&mut self, key: SlotKey, epoch: Epoch) {
        self.expire_if(key, |it| {
            it.was_cut_off && it.ends_at.is_some() && it.session.meta().epoch < epoch
        });
        self.forget_older(key, epoch);
    }

    fn expire_if(&mut self, key: SlotKey, is_due: impl FnOnce(&Slot) -> bool) {
        if let Some(slot) = self.homes.slot_mut(key).filter(|it| it.conn.is_none() && is_due(it)) {
            slot.ends_at = Some(self.cx.now);
        }
    }

    /// Closes the connection `epoch` without its will, because its client has connected to another
    /// region. The session ends if the client has asked for that.
    pub(crate) fn depart(&mut self, key: SlotKey, epoch: Epoch, departure: &Departure) {
        self.cx.begin();
        if self.homes.slot(key).is_none_or(|it| it.session.meta().epoch > epoch) {
            return;
        }
        self.handle(key, |cx| closing::depart(cx, &departure.region));
        self.close(key, Close::changed_region());
        if departure.ends_session && self.homes.slot(key).is_some() {
            self.end_session(key, Cause::ChangedRegion);
        }
    }

    /// Ends connection and session after a panic: their state cannot be trusted.
    pub(super) fn end_after_panic(&mut self, key: SlotKey) {
        let close = Close::reason(CloseReason::Panic);
        let closed = self.homes.slot_mut(key).and_then(|slot| {
            let mut conn = slot.conn.take()?;
            closing::close_connection(&self.cx.shared, &slot.client, &mut conn, close);
            Some((slot.client.clone(), conn.connected_at_ms))
        });
        self.end_session(key, Cause::InternalError);
        if let Some((client, connected_at_ms)) = closed {
            self.announce_disconnected(key.home, &client, connected_at_ms, close);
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
        } else if delayed_will {
            let step = spanmq_trace::Step::new(Kind::WillDropped).cause(Cause::WillCancelled);
            self.homes.slot(key).into_iter().for_each(|slot| trace::will(slot, step));
        }
        self.homes.get_mut(key.home)?.give_up(&mut self.cx, key, keep)
    }

    /// Takeover step 1, on the old worker. Returns the session's subscriptions.
    pub(crate) fn freeze(&mut self, key: SlotKey) -> Option<Subscriptions> {
        self.close(key, Close::taken_over(false));
        self.homes.get_mut(key.home)?.freeze(&mut self.cx, key)
    }

    /// Takeover step 5, on the old worker: removes the session and returns it for transfer.
    pub(crate) fn leave(&mut self, key: SlotKey) -> Option<Transfer> {
        self.homes.get_mut(key.home)?.correct_before_move(&mut self.cx);
        let slot = self.homes.slot_mut(key)?;
        let (seen, client_id) = (slot.residence.thaw(), slot.client.client_id.clone());
        let export = self.give_up(key, true)?;
        Some(Transfer {
            export,
            seen,
            qos2: self.homes.get_mut(key.home)?.cx.qos2_history.take(&client_id),
        })
    }

    /// Installs a session that arrived from another worker as offline, because the connection that
    /// requested the takeover has ended. If that fails, refuses its buffered messages with `BUSY`.
    pub(crate) fn keep_arrived(
        &mut self,
        buffer: SlotKey,
        client: Arc<Client>,
        epoch: Epoch,
        export: Option<Box<Detached>>,
        seen: HashSet<MessageId>,
    ) -> Option<SlotKey> {
        self.cx.begin();
        let partition = self.homes.get_mut(buffer.home)?;
        let kept = partition.keep_arrived(&mut self.cx, buffer, client, epoch, export, seen);
        if kept.is_none() {
            for buffered in partition.take_buffer(buffer).into_deliveries() {
                buffered.ticket.into_iter().for_each(|it| self.release(it, Outcome::Refused(BUSY)));
            }
        }
        kept
    }

    /// Removes the partition of a standby or a fenced home, and frees it in the background.
    pub(crate) fn remove_partition(&mut self, home: HomeKey) {
        self.flush();
        let Some(mut partition) = self.homes.remove(home) else { return };
        self.cx.timers.remove_home(home);
        for ticket in partition.take_tickets() {
            self.release(ticket, HOME_LEFT);
        }
        partition.free_later(&self.cx);
    }
}
