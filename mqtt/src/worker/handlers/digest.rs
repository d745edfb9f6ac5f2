//! Answers the digest queries of another SpanMQ cluster's retained sync (decision 49). The port
//! `LinkIn` computes the answer.

use std::num::NonZeroU16;

use spanmq_reason_code::ReasonCode;
use spanmq_session::SubscriptionOptions;
use spanmq_topic::{Subscription, TopicFilter};

use super::filters;
use crate::codec::{PublishOut, Subscribe, Version};
use crate::ports::DigestQuery;
use crate::worker::context::SlotCx;
use crate::worker::route_waits::{Requester, SUBACKS_PENDING_MAX};

const ANSWER_TOPIC: &str = "$LINK/digest";

/// An upper bound for the size of an answer's PUBLISH without its payload.
const ANSWER_HEAD_BYTES: usize = 32;

/// Answers a SUBSCRIBE that carries a digest query. It is authorized like any other, but adds
/// no subscription.
pub(crate) fn on_digest_query(cx: &mut SlotCx<'_>, connection: u64, packet: &Subscribe) {
    let (id, text) = (packet.id, packet.digest_query.clone().unwrap_or_default());
    let query = match &packet.filters[..] {
        [filter] => digest_query(cx, id, filter, text),
        _ => Err(ReasonCode::UNSPECIFIED_ERROR),
    };
    let answer = match query {
        Ok(query) => cx.worker.shared.ports.link_in.digest(query),
        Err(code) => {
            let codes = vec![code; packet.filters.len()];
            return cx.write(|encoder, out| encoder.suback(id, &codes, out));
        }
    };
    let Some(conn) = cx.slot.conn_numbered(connection) else { return };
    // Leave the connection's next SUBSCRIBE unread, so that it has only one query at a time.
    conn.subacks_pending += SUBACKS_PENDING_MAX;
    let later = cx.later();
    tokio::task::spawn_local(async move {
        let answer = answer.await;
        later.run(move |cx| {
            let Some(conn) = cx.slot.conn_numbered(connection) else { return };
            conn.subacks_pending -= SUBACKS_PENDING_MAX;
            conn.resume_reading();
            send_digest(cx, id, answer);
        });
    });
}

fn digest_query(
    cx: &mut SlotCx<'_>,
    id: NonZeroU16,
    (filter, options): &(String, SubscriptionOptions),
    text: String,
) -> Result<DigestQuery, ReasonCode> {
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
    Ok(DigestQuery { filter, text, name: Box::new(name) })
}

fn send_digest(cx: &mut SlotCx<'_>, id: NonZeroU16, answer: Option<Vec<u8>>) {
    cx.write(|encoder, out| {
        let bytes_max = encoder.packet_max.map_or(usize::MAX, |max| max as usize);
        let Some(payload) = answer.filter(|it| it.len() + ANSWER_HEAD_BYTES <= bytes_max) else {
            return encoder.suback(id, &[ReasonCode::UNSPECIFIED_ERROR], out);
        };
        let publish = PublishOut {
            dup: false,
            retain: false,
            qos: 0,
            topic: ANSWER_TOPIC,
            packet_id: None,
            properties: &[],
            payload: &payload,
        };
        publish.write_head(Version::V5, out);
        out.extend_from_slice(&payload);
        encoder.suback(id, &[ReasonCode::GRANTED_QOS_0], out);
    });
}
