//! Finds the CONNECTs that may be older than another connection of their client (decision 72).
//!
//! A connection is *late* if its CONNECT has waited, and its client has sent more packets and closed it.
//! That client may be a sleeping device, or may have given up and connected again. So its messages are
//! published with the date of the connection's start, and its session is left alone.

use spanmq_reason_code::ReasonCode;
use spanmq_state::Millis;

use crate::codec::{self, Connect, Version, kind};
use crate::net::transport::Opened;
use crate::net::waiting::{Late, Waited};
use crate::ports::Client;
use crate::worker::directory::catch_up;
use crate::worker::home::Home;
use crate::worker::shared::Shared;

/// Whether the CONNECT has waited. `None` too if that makes no difference for it.
pub(super) fn waited(
    shared: &Shared,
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
    let since_ms = timeline.reported.map(|it| it.since_ms).or_else(|| {
        let idle = socket.inspect(spanmq_tcp::idle_times).unwrap_or_default();
        let age = timeline.age(spanmq_clock::Instant::now(), idle)?;
        let clock = shared.ports.retained.clock();
        clock.is_shared.then(|| clock.now_ms.saturating_sub(age.as_millis() as Millis))
    })?;
    // The end of a large input has not been read yet.
    let is_closed = !io.is_active() || socket.inspect(spanmq_tcp::is_closed_by_peer) == Some(true);
    let will = connect.will.as_ref().filter(|it| it.retain).map(|it| it.topic.as_str());
    let late = || io.with_read_dst(|input| late_terms(input, !connect.clean_start, will));
    Some(Waited { since_ms, late: (has_input && is_closed).then(late).flatten() })
}

/// How a closed connection with this `input` is served. It keeps its retained will only to replace its
/// own value on that topic. `None` if it needs the session that it `resumes`, because only that
/// recognises a QoS 2 message that the client sends again.
fn late_terms(mut input: &[u8], resumes: bool, will_topic: Option<&str>) -> Option<Late> {
    let mut keeps_will = false;
    while let Ok(Some(frame)) = codec::cut(Version::V311, input, u32::MAX) {
        let (packet, rest) = input.split_at(frame.total.min(input.len()));
        input = rest;
        if frame.kind() != kind::PUBLISH {
            continue;
        }
        let (qos, is_retained) = (frame.first >> 1 & 3, frame.first & 1 == 1);
        if resumes && qos == 2 {
            return None;
        }
        if let Some((length, body)) = packet[frame.header..].split_first_chunk() {
            let topic = body.get(..usize::from(u16::from_be_bytes(*length)));
            keeps_will |= is_retained && will_topic.is_some_and(|it| Some(it.as_bytes()) == topic);
        }
    }
    Some(Late { keeps_will })
}

/// Whether a late connection may use its client ID without a claim. If that has another owner, the claim
/// must decide (A6). The caller must hold the lock on the client ID.
///
/// # Errors
/// The CONNACK code if there is no quorum, or the home has moved.
pub(super) async fn may_skip_claim(home: &Home, client: &Client) -> Result<bool, ReasonCode> {
    catch_up(home, &client.client_id).await?;
    let owner = match home.shared.ports.propose.principal_of(&client.client_id) {
        Some(owner) => Some(owner),
        // A single node does not list all sessions in the directory.
        None => {
            let asked = home.ask_session(&client.client_id, |worker, key| {
                Some(worker.homes.slot(key)?.client.principal.clone())
            });
            asked.await.flatten()
        }
    };
    Ok(owner.is_none_or(|it| it == client.principal))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBSCRIBE: &[u8] = b"\x82\x06\0\x01\0\x01s\0";
    const BIRTH: &[u8] = b"\x31\x04\0\x01s1";
    const READING: &[u8] = b"\x31\x04\0\x01r1";
    const QOS_2: &[u8] = b"\x34\x05\0\x01s\0\x01";

    #[test]
    fn will_is_kept_only_after_a_retained_write_on_its_topic() {
        let keeps_will =
            |input: &[&[u8]]| late_terms(&input.concat(), false, Some("s")).unwrap().keeps_will;
        assert!(keeps_will(&[SUBSCRIBE, BIRTH, READING]));
        assert!(!keeps_will(&[SUBSCRIBE, READING, QOS_2, &BIRTH[..4]]));
    }

    #[test]
    fn qos_2_message_needs_the_session_that_its_client_resumes() {
        let input = [READING, QOS_2].concat();
        assert!(late_terms(&input, true, None).is_none());
        assert!(late_terms(&input, false, None).is_some());
        assert!(late_terms(READING, true, None).is_some());
    }
}
