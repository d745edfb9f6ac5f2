//! Finds the CONNECTs that may be older than another connection of their client (decision 72).
//!
//! A connection is *late* if its CONNECT has waited through a hang, and its client has sent more packets
//! and closed it. That client may be a sleeping device, or may have given up and connected again. So its
//! messages get the date of the connection's start. It is also *sessionless*, and leaves the session
//! alone, if that may belong to a newer connection.

use std::mem::MaybeUninit;

use socket2::SockRef;
use spanmq_reason_code::ReasonCode;
use spanmq_session::ConnectTerms;
use spanmq_state::Millis;
use tokio::net::TcpStream;

use crate::clock::expiry_clock_ms;
use crate::codec::{self, Connect, Version, kind};
use crate::net::transport::Opened;
use crate::net::waiting::{Late, Waited};
use crate::ports::Client;
use crate::worker::WorkerCell;
use crate::worker::directory::catch_up;
use crate::worker::home::Home;
use crate::worker::shared::Shared;

/// Whether the CONNECT has waited through a lapse of this worker, or for a home whose node did not answer.
/// `None` too if that makes no difference for it.
pub(super) fn waited(
    (worker, shared): (&WorkerCell, &Shared),
    opened: &Opened,
    client: &Client,
    connect: &Connect,
) -> Option<Waited> {
    let Opened { io, socket, timeline, .. } = opened;
    let has_input = io.with_read_dst(|input| !input.is_empty());
    if timeline.reported.is_some_and(|it| it.late.is_some())
        || !has_input && !shared.ports.link_out.regions().selects(&client.client_id)
    {
        return timeline.reported;
    }
    let waited = timeline.reported.or_else(|| {
        let idle = socket.inspect(spanmq_tcp::idle_times).unwrap_or_default();
        let age = timeline.age(spanmq_clock::Instant::now(), idle)?;
        let before_lapse = worker.borrow_mut().cx.stamp_before_lapse(age);
        let stamp = before_lapse.or(timeline.unanswered.get().copied())?;
        let now_ms = shared.ports.retained.clock().now_ms;
        let since_ms = now_ms.saturating_sub(age.as_millis() as Millis);
        Some(Waited { since_ms, stamp: stamp.max(since_ms), late: None })
    })?;
    // The end of a large input has not been read yet.
    let is_closed = !io.is_active() || socket.inspect(spanmq_tcp::is_closed_by_peer) == Some(true);
    let will = connect.will.as_ref().filter(|it| it.retain).map(|it| it.topic.as_str());
    let late = || {
        let has_more = socket.inspect(has_unread) == Some(true);
        io.with_read_dst(|input| late_terms(input, has_more, will))
    };
    Some(Waited { late: (has_input && is_closed).then(late), ..waited })
}

fn has_unread(socket: &TcpStream) -> bool {
    SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]).is_ok_and(|count| count > 0)
}

/// What a closed connection with this `input` needs. Without a session, it keeps its retained will only to
/// replace its own value on that topic. If it `has_more` input, that may contain anything.
fn late_terms(mut input: &[u8], has_more: bool, will_topic: Option<&str>) -> Late {
    let mut late = Late { keeps_will: has_more && will_topic.is_some(), may_have_qos_2: has_more };
    while let Ok(Some(frame)) = codec::cut(Version::V311, input, u32::MAX) {
        let (packet, rest) = input.split_at(frame.total.min(input.len()));
        input = rest;
        if frame.kind() != kind::PUBLISH {
            continue;
        }
        let (qos, is_retained) = (frame.first >> 1 & 3, frame.first & 1 == 1);
        late.may_have_qos_2 |= qos == 2;
        if let Some((length, body)) = packet[frame.header..].split_first_chunk() {
            let topic = body.get(..usize::from(u16::from_be_bytes(*length)));
            late.keeps_will |=
                is_retained && will_topic.is_some_and(|it| Some(it.as_bytes()) == topic);
        }
    }
    late
}

/// What this cluster knows about the other connections of a late connection's client.
#[derive(Debug, Clone, Copy)]
enum Others {
    NoSession,
    Older,
    MaybeNewer,
}

/// Whether a late connection claims its session like any other.
fn claims(late: Late, others: Others, resumes: bool, is_persistent: bool) -> bool {
    let is_newest = match others {
        // A newer connection on the same terms would have left a session.
        Others::NoSession => is_persistent,
        Others::Older => true,
        Others::MaybeNewer => false,
    };
    // Only the session recognises a QoS 2 message that the client sends again.
    is_newest || late.may_have_qos_2 && (resumes || is_persistent)
}

/// Whether the connection is late and is served without a claim. If its client ID has another owner, the
/// claim must decide (A6). The caller must hold the lock on the client ID.
///
/// # Errors
/// The CONNACK code if there is no quorum, or the home has moved.
pub(super) async fn may_skip_claim(
    home: &Home,
    client: &Client,
    (connect, terms): (&Connect, &ConnectTerms),
    waited: Option<Waited>,
) -> Result<bool, ReasonCode> {
    let Some(Waited { since_ms, late: Some(late), .. }) = waited else { return Ok(false) };
    let (client_id, ports) = (&client.client_id, &home.shared.ports);
    catch_up(home, client_id).await?;
    let here = home.ask_session(client_id, |worker, key| {
        let slot = worker.homes.slot(key)?;
        let (meta, connected_ms) =
            (slot.session.meta(), slot.conn.as_ref().map(|it| it.connected_at_ms));
        Some((slot.client.principal.clone(), meta.epoch, connected_ms.or(meta.offline_since_ms)))
    });
    let here = here.await.flatten();
    let (owner, used_ms) = match (ports.propose.owner_of(client_id), here) {
        (Some((owner, listed)), Some((_, epoch, used_ms))) if listed == epoch => {
            (Some(owner), used_ms)
        }
        (Some((owner, _)), _) => (Some(owner), ports.propose.will_set_ms(client_id)),
        // A single node does not list all sessions in the directory.
        (None, Some((owner, _, used_ms))) => (Some(owner), used_ms),
        (None, None) => (None, None),
    };
    let age_ms = ports.retained.clock().now_ms.saturating_sub(since_ms);
    let others = match used_ms {
        _ if owner.is_none() => Others::NoSession,
        Some(ms) if ms < expiry_clock_ms().saturating_sub(age_ms) => Others::Older,
        _ => Others::MaybeNewer,
    };
    let claims = claims(late, others, !connect.clean_start, terms.expiry.is_persistent());
    Ok(!claims && owner.is_none_or(|it| it == client.principal))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBSCRIBE: &[u8] = b"\x82\x06\0\x01\0\x01s\0";
    const BIRTH: &[u8] = b"\x31\x04\0\x01s1";
    const READING: &[u8] = b"\x31\x04\0\x01r1";
    const QOS_2: &[u8] = b"\x34\x05\0\x01s\0\x01";

    #[test]
    fn will_is_kept_only_if_a_retained_write_on_its_topic_may_precede_it() {
        let keeps_will = |input: &[&[u8]]| late_terms(&input.concat(), false, Some("s")).keeps_will;
        assert!(keeps_will(&[SUBSCRIBE, BIRTH, READING]));
        assert!(!keeps_will(&[SUBSCRIBE, READING, QOS_2, &BIRTH[..4]]));
        assert!(late_terms(READING, true, Some("s")).keeps_will);
    }

    #[test]
    fn possible_qos_2_message_needs_a_session_that_is_resumed_or_kept() {
        let needs = |late| {
            [(true, false), (false, true), (false, false)]
                .map(|(resumes, is_kept)| claims(late, Others::MaybeNewer, resumes, is_kept))
        };
        assert_eq!(needs(late_terms(&[READING, QOS_2].concat(), false, None)), [true, true, false]);
        assert_eq!(needs(late_terms(READING, true, None)), [true, true, false]);
        assert_eq!(needs(late_terms(READING, false, None)), [false; 3]);
    }

    #[test]
    fn session_is_claimed_if_no_newer_connection_can_exist() {
        let late = late_terms(READING, false, None);
        assert!(claims(late, Others::Older, false, false));
        assert!(claims(late, Others::NoSession, false, true));
        assert!(!claims(late, Others::NoSession, false, false));
    }
}
