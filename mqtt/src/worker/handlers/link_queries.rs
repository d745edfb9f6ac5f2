//! Authorizes the queries of another SpanMQ cluster about retained messages: for digests (decision 49)
//! and for values (decision 101). A query is a SUBSCRIBE that adds no subscription. The port `LinkIn`
//! computes the answer.

use std::num::NonZeroU16;
use std::time::Duration;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{QoS, QueuePart, SubscriptionOptions};
use spanmq_state::{CONCURRENT_MS, Millis};
use spanmq_topic::{Subscription, TopicFilter};

use super::{backlog, filters};
use crate::codec::{PublishOut, QueryKind, Subscribe, Version};
use crate::ports::{BoxFuture, DigestQuery, FetchQuery, VisibleName};
use crate::worker::context::SlotCx;
use crate::worker::route_waits::{Requester, SUBACKS_PENDING_MAX};

/// An upper bound for the size of an answer's PUBLISH without its payload.
const ANSWER_HEAD_BYTES: usize = 32;

type Answer = BoxFuture<Option<Vec<u8>>>;

pub(crate) fn on_query(
    cx: &mut SlotCx<'_>,
    connection: u64,
    packet: &Subscribe,
    (kind, text): (QueryKind, String),
) {
    let (id, count) = (packet.id, packet.filters.len());
    // The weight leaves the connection's next SUBSCRIBE unread while it has too many queries. Values are
    // fetched on a link's own connection, where that would hold up its messages.
    let (topic, weight, answer) = match kind {
        QueryKind::Digest => ("$LINK/digest", SUBACKS_PENDING_MAX, digest(cx, packet, text)),
        QueryKind::Fetch => {
            ("$LINK/retained", SUBACKS_PENDING_MAX / 8, fetch(cx, connection, packet, text))
        }
    };
    let answer = match answer {
        Ok(answer) => answer,
        Err(code) => return cx.write(|encoder, out| encoder.suback(id, &vec![code; count], out)),
    };
    let Some(conn) = cx.slot.conn_numbered(connection) else { return };
    conn.subacks_pending += weight;
    let later = cx.later();
    tokio::task::spawn_local(async move {
        let answer = answer.await;
        later.run(move |cx| {
            let Some(conn) = cx.slot.conn_numbered(connection) else { return };
            conn.subacks_pending -= weight;
            conn.resume_reading();
            send_answer(cx, (id, count), topic, answer);
        });
    });
}

fn digest(cx: &mut SlotCx<'_>, packet: &Subscribe, text: String) -> Result<Answer, ReasonCode> {
    let [filter] = &packet.filters[..] else { return Err(ReasonCode::UNSPECIFIED_ERROR) };
    let (filter, name) = authorized(cx, packet.id, filter)?;
    Ok(cx.worker.shared.ports.link_in.digest(DigestQuery { filter, text, name }))
}

fn fetch(
    cx: &mut SlotCx<'_>,
    connection: u64,
    packet: &Subscribe,
    text: String,
) -> Result<Answer, ReasonCode> {
    if packet.filters.len() > SUBACKS_PENDING_MAX {
        return Err(ReasonCode::QUOTA_EXCEEDED);
    }
    let client = cx.slot.client.clone();
    let is_cluster_link = cx.worker.shared.ports.link_in.is_link(&client.client_id);
    let keeps = cx.worker.shared.config.rules.retainer.keeps;
    let filters = packet.filters.iter().map(|filter| match is_cluster_link {
        true => {
            let name: VisibleName = Box::new(|topic| Some(topic.into()));
            TopicFilter::new(filter.0.as_str()).ok().filter(|_| keeps).zip(Some(name))
        }
        false => authorized(cx, packet.id, filter).ok(),
    });
    let (filters, unsent_since_ms) = (filters.collect(), unsent_since_ms(cx));
    let query = FetchQuery { client, connection, text, filters, is_cluster_link, unsent_since_ms };
    Ok(cx.worker.shared.ports.link_in.answer_fetch(query))
}

/// The date from which messages may wait behind the session's window, where an answer overtakes them.
fn unsent_since_ms(cx: &mut SlotCx<'_>) -> Option<Millis> {
    if cx.slot.session.has_replay_room(QoS::AtLeastOnce) {
        return None;
    }
    let first = cx.slot.session.waiting(QueuePart::Queued, None, 1).pop()?;
    let waited = match (first.message, first.entry.retain) {
        (Some(message), _) => cx.worker.now.saturating_duration_since(message.arrived()),
        // The age of a queue leaves out retained messages, so nothing reads the date of this one from disk.
        (None, true) => Duration::MAX,
        (None, false) => backlog::wait_of_queue(cx)?,
    };
    let waited_ms = waited.as_millis().try_into().unwrap_or(Millis::MAX);
    Some(cx.worker.read_clock().saturating_sub(waited_ms).saturating_sub(CONCURRENT_MS))
}

/// Checks a filter as for a subscription. Returns it with the names of the topics that it may get.
fn authorized(
    cx: &mut SlotCx<'_>,
    id: NonZeroU16,
    (filter, options): &(String, SubscriptionOptions),
) -> Result<(TopicFilter, VisibleName), ReasonCode> {
    let qos = options.qos.min(cx.worker.shared.config.rules.qos_max);
    let options = SubscriptionOptions { qos, ..*options };
    // Without a retainer, or in a shared subscription, a client gets no retained messages.
    let filter = match filters::check_filter(cx, filter, options, &Requester::Client(id))? {
        Subscription::Plain(filter) if cx.worker.shared.config.rules.retainer.keeps => filter,
        _ => return Err(ReasonCode::UNSPECIFIED_ERROR),
    };
    let client = cx.slot.client.clone();
    let rules = cx.worker.shared.ports.authorize.clone();
    let narrowed = rules.is_narrowed(&client, qos, &filter).then(|| filter.clone());
    let name = move |topic: &str| {
        let name = topic.strip_prefix(client.mountpoint()).filter(|it| !it.is_empty())?;
        let may_read = |it: &TopicFilter| rules.may_receive(&client, qos, Some(it), topic);
        narrowed.as_ref().is_none_or(may_read).then(|| name.into())
    };
    Ok((filter, Box::new(name)))
}

fn send_answer(
    cx: &mut SlotCx<'_>,
    (id, filters): (NonZeroU16, usize),
    topic: &str,
    answer: Option<Vec<u8>>,
) {
    cx.write(|encoder, out| {
        let bytes_max = encoder.packet_max.map_or(usize::MAX, |max| max as usize);
        let Some(payload) = answer.filter(|it| it.len() + ANSWER_HEAD_BYTES <= bytes_max) else {
            return encoder.suback(id, &vec![ReasonCode::UNSPECIFIED_ERROR; filters], out);
        };
        let publish = PublishOut {
            dup: false,
            retain: false,
            qos: 0,
            topic,
            packet_id: None,
            properties: &[],
            payload: &payload,
        };
        publish.write_head(Version::V5, out);
        out.extend_from_slice(&payload);
        encoder.suback(id, &vec![ReasonCode::GRANTED_QOS_0; filters], out);
    });
}
