//! How connections and sessions end.

use spanmq_session::{CloseCause, SessionExpiry, WillVerdict};
use spanmq_state::command::{DEFERRED_WILL_S, SessionCommand, WillAction};
use spanmq_state::{Command, Epoch};

use super::Worker;
use super::close_reason::{Close, CloseReason};
use super::handlers::{memory, replays};
use super::mail::SlotKey;
use super::outbox::CommandWaiter;
use super::shared::Shared;
use super::slot::{Conn, Step};
use super::timers::Due;
use crate::clock::expiry_clock_ms;
use crate::codec::Disconnect;
use crate::metrics::Metrics;
use crate::ports::{Client, UNCLAIMED};

/// A deliberate bug for mutation testing: leaks one file descriptor per closed connection.
#[cfg(feature = "mutants")]
fn leak_descriptor() {
    fail::fail_point!("mutant::descriptors-leak", |_| {
        std::mem::forget(std::fs::File::open("/dev/null"));
    });
}

impl Worker {
    /// Closes a session's connection. A persistent session remains.
    pub(crate) fn close(&mut self, key: SlotKey, close: Close) -> Step {
        let now = self.cx.now;
        let Some(slot) = self.homes.slot_mut(key) else { return Step::End };
        let Some(mut conn) = slot.conn.take() else { return Step::End };
        close_output(&self.cx.shared, &mut conn, close);
        conn.count_for_link();
        let client = slot.client.clone();
        log_close(&self.cx.shared, &client, close);
        count_close(&self.cx.shared.metrics, close.reason);
        if conn.link.is_some() {
            self.cx.shared.ports.link_in.closed(conn.number);
        }
        let (connected_at_ms, dates, heard) = (conn.connected_at_ms, conn.dates, conn.last_seen);
        let should_reconnect = close.expects_reconnect() || conn.socket.is_redirected();
        drop(conn);
        #[cfg(feature = "mutants")]
        leak_descriptor();
        let Some(slot) = self.homes.slot_mut(key) else { return Step::End };
        let expiry = slot.session.meta().expiry;
        slot.session.disconnect(expiry_clock_ms(), &mut self.cx.scratch.ops);
        let is_expected_back = should_reconnect && expiry.is_persistent();
        let verdict = slot.will.as_mut().map_or(WillVerdict::Discard, |will| {
            will.delay_s = will.delay_s.max(if is_expected_back { DEFERRED_WILL_S } else { 0 });
            will.on_close(now, close.cause, expiry, &self.cx.limits)
        });
        self.handle(key, |cx| cx.journal());
        let will_date = self.date_connection_end(key, verdict, |dating| {
            dating.of_will(now, &dates, heard, close.reason == CloseReason::KeepAlive)
        });

        self.cx.shared.metrics.clients.add(-1);
        let moves = matches!(close.cause, CloseCause::TakenOver | CloseCause::TakenOverClean);
        self.handle(key, |cx| {
            replays::pause(cx);
            cx.set_offline();
        });
        // Pass a persistent session's undelivered shared-subscription messages to other group
        // members. For a non-persistent session, `detach` does that.
        if !moves && expiry.is_persistent() {
            self.redeliver_shared(key);
        }
        let will = match self.settle_will(key, verdict, close.reason) {
            WillAction::Publish if is_expected_back => WillAction::Defer,
            action => action,
        };
        if let Some(command) = will_date.filter(|_| will != WillAction::Discard) {
            self.propose(key.home, Command::Session(command), CommandWaiter::WillDate(key.home));
        }
        self.announce_disconnected(key.home, &client, connected_at_ms, close);
        if !moves {
            self.detach(key, expiry, will);
        }
        Step::End
    }

    /// Closes the session's connection if it is still connection `number`.
    pub(crate) fn close_if(&mut self, key: SlotKey, number: u64, close: Close) {
        if self.conn(key, number).is_some() {
            self.close(key, close);
        }
    }

    /// Reports the disconnect to the directory, then ends the session or starts its expiry timer.
    fn detach(&mut self, key: SlotKey, expiry: SessionExpiry, will: WillAction) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        let epoch = slot.session.meta().epoch;
        let command = SessionCommand::Detached {
            client_id: slot.client.client_id.clone(),
            epoch,
            at_ms: expiry_clock_ms(),
            expiry_s: expiry.interval(),
            will,
        };
        slot.ends_at = expiry.ends_at(self.cx.now);
        let ends_at = slot.ends_at;
        if epoch != UNCLAIMED {
            let deferring = self.homes.get(key.home).filter(|_| will == WillAction::Defer);
            let waiter = deferring.map_or(CommandWaiter::Nobody, |it| CommandWaiter::Shutdown {
                _open: it.cx.shared.open.clone(),
            });
            self.propose(key.home, Command::Session(command), waiter);
        }
        if !expiry.is_persistent() {
            self.forget(key);
        } else if let Some(at) = ends_at {
            self.cx.timers.add(at, key, Due::SessionEnd);
        }
        self.handle(key, memory::charge_offline);
    }

    /// Discards, publishes or schedules the will. Returns whether the directory should discard its
    /// copy of the will, or keep it until the will has been published.
    fn settle_will(&mut self, key: SlotKey, verdict: WillVerdict, why: CloseReason) -> WillAction {
        match verdict {
            // Leave the will to the nodes that have a quorum. From here, it would reach them only
            // when the network heals, long after the client has reconnected to one of them.
            _ if why == CloseReason::Isolated => {
                let will = self.homes.slot_mut(key).and_then(|slot| slot.will.take());
                will.map_or(WillAction::Discard, |_| WillAction::Publish)
            }
            WillVerdict::Discard => {
                if let Some(slot) = self.homes.slot_mut(key) {
                    slot.will = None;
                }
                WillAction::Discard
            }
            WillVerdict::Publish => self.publish_will(key),
            WillVerdict::PublishAt(due) => {
                if let Some(slot) = self.homes.slot_mut(key) {
                    slot.will_due = Some(due);
                    self.cx.timers.add(due, key, Due::Will);
                }
                WillAction::Publish
            }
        }
    }

    /// Ends a session, for example on expiry, and removes it from the directory.
    pub(super) fn end_session(&mut self, key: SlotKey) {
        // A delayed will must be published when the session ends, at the latest [MQTT-3.1.2-8].
        let will = self.publish_will(key);
        let Some(slot) = self.homes.slot(key) else { return };
        let command = SessionCommand::End {
            client_id: slot.client.client_id.clone(),
            epoch: slot.session.meta().epoch,
            will,
            at_ms: expiry_clock_ms(),
        };
        self.propose(key.home, Command::Session(command), CommandWaiter::Nobody);
        self.forget(key);
    }

    /// Removes a session from this worker and from the store. Other members get its shared-group messages.
    fn forget(&mut self, key: SlotKey) {
        self.keep_leftovers(key);
        self.homes.get_mut(key.home).and_then(|it| it.forget(key));
    }

    /// Ends a session that is older than `epoch`, because another home has its client ID or the
    /// directory has ended it.
    pub(crate) fn forget_older(&mut self, key: SlotKey, epoch: Epoch) {
        self.begin();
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

    /// Ends connection and session after a panic: their state cannot be trusted.
    pub(super) fn end_after_panic(&mut self, key: SlotKey) {
        if let Some(mut conn) = self.homes.slot_mut(key).and_then(|slot| slot.conn.take()) {
            conn.output.close(|_| ());
            self.cx.shared.metrics.clients.add(-1);
        }
        self.end_session(key);
    }
}

/// Ends the connection's output, with a DISCONNECT if `close` has a reason code.
fn close_output(shared: &Shared, conn: &mut Conn, close: Close) {
    // For a relayed client, the shutdown of this node is only a move.
    let code = close.code.filter(|_| close != Close::shutdown() || conn.via.is_none());
    conn.output.close(|out| {
        if let Some(code) = code {
            let reason = Some(close.text).filter(|text| !text.is_empty());
            let reference = shared.drain.reference_for(code);
            let disconnect = Disconnect { code, reason, reference: reference.as_deref() };
            conn.encoder.disconnect(disconnect, out);
        }
    });
}

/// Logs the close, with a warning if its reason is one that the client's operator can fix.
fn log_close(shared: &Shared, client: &Client, close: Close) {
    tracing::debug!(
        client_id = %client.client_id, reason = ?close.reason, text = close.text,
        "connection closed"
    );
    let why = match close.reason {
        CloseReason::Protocol | CloseReason::TooLarge => {
            "a client broke a rule of MQTT or of this broker and was disconnected"
        }
        CloseReason::V3Refusal => {
            "a client was disconnected because MQTT 3.1.1 cannot report a refusal"
        }
        CloseReason::Expired => "a client was disconnected",
        CloseReason::KeepAlive => "a client exceeded its keep-alive and was disconnected",
        CloseReason::Slow => "a client stopped reading and was disconnected",
        _ => return,
    };
    if let Some(suppressed) = shared.log_limit.allow() {
        let code = format_args!("{:#04x}", close.code.unwrap_or_default());
        tracing::warn!(
            client_id = ?client.client_id, peer = ?client.peer, listener = %client.listener,
            %code, why = close.text, suppressed, "{why}"
        );
    }
}

fn count_close(metrics: &Metrics, reason: CloseReason) {
    match reason {
        CloseReason::Protocol => metrics.closed_protocol.inc(),
        CloseReason::TooLarge => metrics.closed_too_large.inc(),
        CloseReason::KeepAlive => metrics.closed_keep_alive.inc(),
        CloseReason::Slow => metrics.closed_slow.inc(),
        CloseReason::TakenOver => metrics.closed_taken_over.inc(),
        CloseReason::Expired => metrics.closed_expired.inc(),
        CloseReason::Kicked => metrics.closed_kicked.inc(),
        CloseReason::Banned => metrics.closed_banned.inc(),
        CloseReason::V3Refusal => metrics.closed_untold.inc(),
        CloseReason::Isolated => metrics.closed_isolated.inc(),
        CloseReason::Disconnect
        | CloseReason::Gone
        | CloseReason::Deposed
        | CloseReason::Planned => {}
    }
}
