//! Decides whether a client's next packet has to stay unread.

use spanmq_clock::Instant;
use spanmq_session::QoS;

use super::control::PREFIX;
use super::{filters, publish};
use crate::codec::{self, Frame, Packet, Version, kind};
use crate::ports::{Action, Ruling};
use crate::worker::context::SlotCx;
use crate::worker::route_waits::SUBACKS_PENDING_MAX;
use crate::worker::slot::{Question, Step};

/// Maximum total size in bytes of one connection's uncommitted Raft commands (L7).
const PROPOSED_MAX: usize = 1 << 20;

/// If the uncommitted Raft commands of all of a worker's connections reach this many bytes, each
/// connection may have only one.
const WORKER_PROPOSED_MAX: usize = 4 << 20;

/// The prefix of the principal (the authenticated identity) of a site that logs in with an
/// invitation.
const SITE: &str = "site:";

/// What the connection's task must do first, if the packet at the start of `input` has to wait.
/// Otherwise counts a PUBLISH against the connection's limits. `rulings_max` is
/// [`Authorize::rulings_max`](crate::ports::Authorize::rulings_max).
#[inline]
pub(crate) fn before_packet(
    cx: &mut SlotCx<'_>,
    (version, frame): (Version, Frame),
    input: &[u8],
    rulings_max: Option<usize>,
) -> Option<Step> {
    let is_limited =
        cx.slot.conn.as_ref().is_some_and(|it| it.limiter.is_some() || it.pacing.is_some());
    if is_backpressured(cx, frame) {
        return Some(stuck_or(cx, Step::Full));
    }
    if is_limited && is_paced(cx, frame, input) {
        return Some(Step::Pause);
    }
    if (is_limited || may_propose(frame)) && is_throttled(cx, frame) {
        return Some(stuck_or(cx, Step::Pause));
    }
    if rulings_max.is_some_and(|max| needs_lookup(cx, version, frame, &input[..frame.total], max)) {
        return Some(Step::LookUp);
    }
    if is_limited && frame.kind() == kind::PUBLISH {
        spend(cx, frame.total);
    }
    None
}

/// Whether this packet must stay unread because too many of the client's publishes or
/// (un)subscribes await an acknowledgement. Sending one resumes reading.
fn is_backpressured(cx: &mut SlotCx<'_>, frame: Frame) -> bool {
    let is_publish = is_acknowledged_publish(frame);
    if !is_publish && !matches!(frame.kind(), kind::SUBSCRIBE | kind::UNSUBSCRIBE) {
        return false;
    }

    let Some(conn) = cx.slot.conn.as_mut() else { return false };
    conn.is_backpressured = match is_publish {
        true => cx.slot.session.is_full(),
        false => conn.subacks_pending >= SUBACKS_PENDING_MAX,
    };
    if conn.is_backpressured && !is_publish {
        cx.worker.shared.metrics.subscribes_delayed.inc();
    }
    conn.is_backpressured
}

/// Whether the packet at the start of `input` has to wait for the connection's next portion.
fn is_paced(cx: &mut SlotCx<'_>, frame: Frame, input: &[u8]) -> bool {
    let pacing = cx.slot.conn.as_mut().and_then(|conn| conn.pacing.as_mut());
    let Some(pacing) = pacing.filter(|_| frame.kind() == kind::PUBLISH) else { return false };
    if pacing.pacer.is_none() {
        let body = input.get(frame.header..frame.total).unwrap_or_default();
        let source = source_of(body, &cx.slot.client.client_id);
        pacing.pacer = source.and_then(|source| cx.worker.shared.ports.link_in.pacer(source));
    }
    pacing.is_waiting = pacing.pacer.is_some() && pacing.taken >= pacing.portion;
    pacing.is_waiting
}

/// Whether the packet has to stay in the socket until `throttle::pause` ends.
fn is_throttled(cx: &mut SlotCx<'_>, frame: Frame) -> bool {
    let Some(conn) = cx.slot.conn.as_mut() else { return false };
    let proposed_max =
        if cx.worker.proposed.bytes() < WORKER_PROPOSED_MAX { PROPOSED_MAX } else { 1 };
    if may_propose(frame) && conn.proposed >= proposed_max {
        cx.worker.shared.metrics.writes_delayed.inc();
        return true;
    }
    let is_link = conn.link.is_some() || cx.slot.client.principal.starts_with(SITE);
    if is_link && conn.limiter.as_ref().is_some_and(|it| !it.rates.limit_links) {
        conn.limiter = None;
    }
    let is_limited = frame.kind() == kind::PUBLISH && conn.ready_at(cx.worker.now).is_some();
    if is_limited {
        cx.worker.shared.metrics.publishes_rate_limited.inc();
    }
    is_limited
}

/// Counts a PUBLISH of `bytes` against the rate limits and the portion of a paced connection.
fn spend(cx: &mut SlotCx<'_>, bytes: usize) {
    let Some(conn) = cx.slot.conn.as_mut() else {
        return;
    };
    if let Some(limiter) = &mut conn.limiter {
        limiter.spend(cx.worker.now, bytes as u64);
    }
    conn.pacing.iter_mut().for_each(|pacing| pacing.count_publish());
}

/// Returns `step`, which stops reading, or [`Step::Stuck`] if that may outlast a ping timeout.
fn stuck_or(cx: &SlotCx<'_>, step: Step) -> Step {
    let Some(conn) = cx.slot.conn.as_ref() else { return step };
    let is_stuck = match step {
        Step::Pause => conn.proposed > 0 && !cx.worker.routes.has_lease(),
        _ => conn.is_stuck(),
    };
    if is_stuck && !conn.output.io.is_closed() { Step::Stuck } else { step }
}

/// Whether the packet has to wait until `look_up` has asked the external authorization
/// service.
fn needs_lookup(
    cx: &mut SlotCx<'_>,
    version: Version,
    frame: Frame,
    bytes: &[u8],
    cached_max: usize,
) -> bool {
    let Some(mut questions) = questions(cx, version, frame, bytes) else { return false };

    let Some(conn) = cx.slot.conn.as_mut() else { return false };
    let (rules, lookups) =
        (&cx.worker.shared.ports.authorize, conn.lookups.get_or_insert_default());
    let (revision, is_answered) =
        (rules.revision_for(&cx.slot.client), std::mem::take(&mut lookups.is_answered));
    if std::mem::replace(&mut lookups.revision, revision) != revision {
        lookups.rulings.clear();
    } else if is_answered {
        return false;
    }
    if let excess @ 1.. = lookups.rulings.len().saturating_sub(cached_max) {
        lookups.rulings.drain(..excess);
        cx.worker.shared.metrics.authorization_cache_evictions.add(excess as u64);
    }
    questions.retain(|question| {
        let is_fresh = |(ruling, at): &(Ruling, Instant)| {
            cx.worker.now.saturating_duration_since(*at) < ruling.ttl
        };
        let (action, topic) = question;
        !lookups.rulings.get(question).is_some_and(is_fresh)
            && !rules.allows(&cx.slot.client, *action, topic)
            && !rules.denies(&cx.slot.client, *action, topic)
    });
    lookups.open = questions;
    lookups.is_waiting()
}

/// The operations in a packet that need authorization. `None` for a malformed packet, whose
/// error is reported when it is handled.
fn questions(
    cx: &mut SlotCx<'_>,
    version: Version,
    frame: Frame,
    bytes: &[u8],
) -> Option<Vec<Question>> {
    if frame.kind() == kind::PUBLISH {
        let packet = codec::parse_publish(version, frame.first, bytes.get(frame.header..)?).ok()?;
        let action = Action::Publish { qos: QoS::from_u8(packet.qos)?, retain: packet.retain };
        return Some(vec![(action, publish::topic_of(cx, &packet).ok()?.as_str().into())]);
    }
    let packet = (frame.kind() == kind::SUBSCRIBE).then(|| codec::decode(version, frame, bytes))?;
    let Ok(Packet::Subscribe(packet)) = packet else { return None };
    let questions = packet.filters.iter().filter_map(|(text, options)| {
        let qos = options.qos.min(cx.worker.shared.config.rules.qos_max);
        Some((
            Action::Subscribe { qos },
            filters::filter_of(cx, text).ok()?.filter().as_str().into(),
        ))
    });
    let filters_max = cx.worker.limits.filters_per_subscribe_max as usize;
    (packet.filters.len() <= filters_max).then(|| questions.collect())
}

/// Whether the frame is a PUBLISH with QoS 1 or 2.
fn is_acknowledged_publish(frame: Frame) -> bool {
    frame.kind() == kind::PUBLISH && frame.first & 0b0110 != 0
}

/// The source of a connection that sends a PUBLISH with this body. `None` for a control topic that
/// carries no messages.
fn source_of<'a>(body: &'a [u8], client_id: &'a str) -> Option<&'a str> {
    let (length, rest) = body.split_first_chunk::<2>()?;
    let topic = str::from_utf8(rest.get(..usize::from(u16::from_be_bytes(*length)))?).ok()?;
    topic.strip_prefix(PREFIX).map_or(Some(client_id), |control| control.strip_prefix("msg/"))
}

/// Whether the packet may cause a Raft command: a retained PUBLISH, SUBSCRIBE or UNSUBSCRIBE.
fn may_propose(frame: Frame) -> bool {
    match frame.kind() {
        kind::PUBLISH => frame.first & 1 != 0,
        kind => kind == kind::SUBSCRIBE || kind == kind::UNSUBSCRIBE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_the_remote_of_a_cluster_link_or_else_the_client() {
        let body = |topic: &str| [&[0, topic.len() as u8], topic.as_bytes(), b"rest"].concat();
        assert_eq!(source_of(&body("$LINK/cluster/msg/east"), "c"), Some("east"));
        assert_eq!(source_of(&body("$LINK/cluster/route/east"), "c"), None);
        assert_eq!(source_of(&body("data/1"), "c"), Some("c"));
        assert_eq!(source_of(&[0, 9, b'a'], "c"), None);
    }
}
