//! The steps that end a session's connection. The worker runs them in order, and routes the will and
//! the events in between.

use std::sync::Arc;

use spanmq_session::{SessionExpiry, WillVerdict};
use spanmq_state::Command;
use spanmq_state::command::{DEFERRED_WILL_S, SessionCommand, WillAction};
use spanmq_trace::{Cause, Kind, Step};

use super::{backlog, drops, memory, replays, trace};
use crate::clock::expiry_clock_ms;
use crate::codec::Disconnect;
use crate::metrics::Metrics;
use crate::ports::{Client, UNCLAIMED};
use crate::worker::close_reason::{Close, CloseReason};
use crate::worker::context::SlotCx;
use crate::worker::dating::{Date, Dating};
use crate::worker::outbox::CommandWaiter;
use crate::worker::shared::Shared;
use crate::worker::slot::Conn;
use crate::worker::timers::Due;

/// A deliberate bug for mutation testing: leaks one file descriptor per closed connection.
#[cfg(feature = "mutants")]
fn leak_descriptor() {
    fail::fail_point!("mutant::descriptors-leak", |_| {
        std::mem::forget(std::fs::File::open("/dev/null"));
    });
}

/// A connection that has just ended.
pub(crate) struct Ended {
    pub(crate) client: Arc<Client>,
    pub(crate) connected_at_ms: u64,
    pub(crate) expiry: SessionExpiry,
    pub(crate) verdict: WillVerdict,
    /// Whether the client is expected to resume its session, so that its will is deferred.
    pub(crate) is_expected_back: bool,
    /// The command that tells the directory the date of a retained will.
    pub(crate) will_date: Option<SessionCommand>,
}

/// Closes the connection that was taken from the slot, and sets the session offline.
pub(crate) fn end_connection(cx: &mut SlotCx<'_>, mut conn: Conn, close: Close) -> Ended {
    let now = cx.worker.now;
    let client = cx.slot.client.clone();
    close_connection(&cx.worker.shared, &client, &mut conn, close);
    let (connected_at_ms, dates, heard) = (conn.connected_at_ms, conn.dates, conn.last_seen);
    let should_reconnect = close.expects_reconnect() || conn.socket.is_redirected();
    drop(conn);
    #[cfg(feature = "mutants")]
    leak_descriptor();
    let expiry = cx.slot.session.meta().expiry;
    cx.slot.session.disconnect(expiry_clock_ms(), &mut cx.worker.scratch.ops);
    if !expiry.is_persistent() {
        backlog::report_clean_end(cx, close);
    }
    let is_expected_back = should_reconnect && expiry.is_persistent();
    let verdict = cx.slot.will.as_mut().map_or(WillVerdict::Discard, |will| {
        will.delay_s = will.delay_s.max(if is_expected_back { DEFERRED_WILL_S } else { 0 });
        will.on_close(now, close.cause, expiry, &cx.worker.limits)
    });
    cx.journal();
    if spanmq_trace::is_on() && expiry.is_persistent() {
        // Report the QoS 0 messages that the session has just dropped, without waiting for its next message.
        let drops = cx.slot.session.take_drops();
        drops::count(cx, &drops);
    }
    let will_date = date_will(cx, verdict, |dating| {
        dating.of_will(now, &dates, heard, close.reason == CloseReason::KeepAlive)
    });

    replays::pause(cx);
    cx.set_offline();
    Ended { client, connected_at_ms, expiry, verdict, is_expected_back, will_date }
}

/// Closes a connection, and reports that to the log, the metrics and its link. Does not use the session.
pub(crate) fn close_connection(shared: &Shared, client: &Client, conn: &mut Conn, close: Close) {
    if spanmq_trace::is_on() {
        trace::disconnected(client, conn, close);
    }
    close_output(shared, conn, close);
    conn.count_for_link();
    log_close(shared, client, close);
    count_close(&shared.metrics, close.reason);
    shared.metrics.clients.add(-1);
    if conn.link.is_some() {
        shared.ports.link_in.closed(conn.number);
    }
}

/// Dates the retained will of a connection that has just ended. Returns the command that tells the
/// directory, in case another node has to publish the will.
fn date_will(
    cx: &mut SlotCx<'_>,
    verdict: WillVerdict,
    date: impl FnOnce(&Dating) -> Date,
) -> Option<SessionCommand> {
    if !cx.slot.will.as_ref()?.retain || verdict == WillVerdict::Discard {
        return None;
    }
    cx.worker.read_clock();
    let date = cx.slot.will_date.get_or_insert_with(|| date(&cx.worker.dating));
    date.is_backdated |= verdict != WillVerdict::Publish;
    let (client_id, epoch) = (cx.slot.client.client_id.clone(), cx.slot.session.meta().epoch);
    Some(SessionCommand::DateWill { client_id, epoch, ended_ms: date.ms })
}

/// Discards or schedules the will. Returns whether the directory should discard its copy of the will,
/// or keep it until the will has been published. `None` if the will must be published now.
pub(crate) fn settle_will(
    cx: &mut SlotCx<'_>,
    verdict: WillVerdict,
    why: CloseReason,
) -> Option<WillAction> {
    match verdict {
        // Leave the will to the nodes that have a quorum. From here, it would reach them only
        // when the network heals, long after the client has reconnected to one of them.
        _ if why == CloseReason::Isolated => {
            trace::will(cx.slot, Step::new(Kind::WillDelayed).cause(Cause::WillHandedOver));
            Some(cx.slot.will.take().map_or(WillAction::Discard, |_| WillAction::Publish))
        }
        WillVerdict::Discard => {
            let is_normal = why == CloseReason::Disconnect;
            let cause = if is_normal { Cause::Normal } else { Cause::WillCancelled };
            trace::will(cx.slot, Step::new(Kind::WillDropped).cause(cause));
            cx.slot.will = None;
            Some(WillAction::Discard)
        }
        WillVerdict::Publish => None,
        WillVerdict::PublishAt(due) => {
            let detail =
                || format!("for {} s", due.saturating_duration_since(cx.worker.now).as_secs());
            trace::will(cx.slot, Step::new(Kind::WillDelayed).detail(&detail));
            cx.slot.will_due = Some(due);
            cx.worker.timers.add(due, cx.key, Due::Will);
            Some(WillAction::Publish)
        }
    }
}

/// Discards the will of a client that has connected to `region`, and its unreleased QoS 2 packet IDs. It
/// releases those there, and may use them for new messages when it returns.
pub(crate) fn depart(cx: &mut SlotCx<'_>, region: &str) {
    let detail = || format!("in {region}");
    trace::will(cx.slot, Step::new(Kind::WillDropped).cause(Cause::ChangedRegion).detail(&detail));
    (cx.slot.will, cx.slot.will_due, cx.slot.will_date) = (None, None, None);
    cx.slot.session.forget_inbound(&mut cx.worker.scratch.ops);
    cx.journal();
}

/// Reports the disconnect to the directory, and starts the expiry timer of a persistent session. The
/// caller must remove any other session. With `may_defer`, the report may share a later log entry,
/// unless the node or the home is sending its clients away.
pub(crate) fn detach(
    cx: &mut SlotCx<'_>,
    expiry: SessionExpiry,
    will: WillAction,
    may_defer: bool,
) {
    let (client_id, epoch) = (cx.slot.client.client_id.clone(), cx.slot.session.meta().epoch);
    let (at_ms, expiry_s) = (expiry_clock_ms(), expiry.interval());
    cx.slot.ends_at = expiry.ends_at(cx.worker.now);
    if epoch != UNCLAIMED {
        let waiter = match will {
            WillAction::Defer => CommandWaiter::Shutdown { _open: cx.home.shared.open.clone() },
            _ if may_defer && cx.home.shared.forced_close(false).is_none() => CommandWaiter::Later,
            _ => CommandWaiter::Nobody,
        };
        report(cx, SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will }, waiter);
    }
    if expiry.is_persistent() {
        if let Some(at) = cx.slot.ends_at {
            cx.worker.timers.add(at, cx.key, Due::SessionEnd);
        }
        memory::charge_offline(cx);
    }
}

/// Tells the directory the new expiry of a session that it lists as offline. If that fails, the leader
/// still asks this node before it ends the session.
pub(crate) fn report_expiry(cx: &mut SlotCx<'_>) {
    let (client_id, meta) = (cx.slot.client.client_id.clone(), cx.slot.session.meta());
    let (epoch, expiry_s) = (meta.epoch, meta.expiry.interval());
    let known = cx.home.shared.ports.directory.session_here(&client_id);
    if let Some(at_ms) = known.and_then(|it| it.meta.offline_since_ms) {
        // The will of an offline session has left it already, so the action has no effect.
        let will = WillAction::Publish;
        let command = SessionCommand::Detached { client_id, epoch, at_ms, expiry_s, will };
        report(cx, command, CommandWaiter::Nobody);
    }
}

/// Removes the session from the directory.
pub(crate) fn report_end(cx: &mut SlotCx<'_>, will: WillAction) {
    let (client_id, epoch) = (cx.slot.client.client_id.clone(), cx.slot.session.meta().epoch);
    let command = SessionCommand::End { client_id, epoch, will, at_ms: expiry_clock_ms() };
    report(cx, command, CommandWaiter::Nobody);
}

/// Queues a command whose failure needs no handling, unless the home is fenced.
fn report(cx: &mut SlotCx<'_>, command: SessionCommand, waiter: CommandWaiter) {
    if !cx.home.shared.fence.is_raised() {
        cx.worker.outbox.command(Command::Session(command), waiter);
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
        CloseReason::Kicked if close == Close::user_removed() => "a client was disconnected",
        CloseReason::KeepAlive => "a client exceeded its keep-alive and was disconnected",
        CloseReason::Slow if close == Close::out_of_room() => {
            "the client with the largest queue was disconnected, and has lost that queue"
        }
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
        // A panic is counted where it is caught, because it may hit a session without a connection.
        CloseReason::Panic
        | CloseReason::Disconnect
        | CloseReason::Gone
        | CloseReason::Deposed
        | CloseReason::Planned => {}
    }
}
