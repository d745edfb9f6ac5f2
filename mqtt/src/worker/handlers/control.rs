//! Intercepts the control topics of cluster links (W-1…W-3, W-24, W-25), after authorisation and
//! before any routing.

use std::sync::Arc;

use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{FlowId, QoS};

use super::answers;
use crate::codec::PublishIn;
use crate::ports::{ControlKind, ControlPublish, Done, LinkClient, Outcome, Verdict};
use crate::worker::close_reason::{Close, LINK_REFUSED};
use crate::worker::context::SlotCx;
use crate::worker::mail::Mail;

pub(super) const PREFIX: &str = "$LINK/cluster/";

/// Queues a PUBLISH that a remote sent to a link control topic. The queued ones are passed to
/// the `linking` crate as one batch at the end of the tick.
pub(crate) fn on_control(cx: &mut SlotCx<'_>, control: ControlPublish, flow: Option<FlowId>) {
    let client = &cx.slot.client;
    let Some(conn) = cx.slot.conn.as_mut() else { return };
    conn.link.get_or_insert_with(|| {
        Arc::new(LinkClient {
            connection: conn.number,
            connected_at_ms: conn.connected_at_ms,
            client_id: client.client_id.clone(),
            username: client.verified_username().cloned(),
            cert_cn: client.cert_cn.clone(),
            peer: client.peer,
            lane: u64::from(cx.worker.id),
        })
    });
    if let Some(pacing) = conn.pacing.as_mut().filter(|_| control.kind == ControlKind::Msg) {
        pacing.count_bundle(&control.payload);
    }
    if conn.control.is_empty() {
        cx.worker.outbox.control(cx.key);
    }
    conn.control.push(control);
    conn.control_flows.push(flow);
}

pub(crate) fn send(cx: &mut SlotCx<'_>) {
    let mailbox = cx.worker.mailbox().clone();
    let Some(conn) = cx.slot.conn.as_mut() else {
        return;
    };
    let Some(client) = conn.link.clone() else { return };
    let batch = std::mem::take(&mut conn.control);
    let flows = std::mem::take(&mut conn.control_flows);
    let (key, connection) = (cx.key, conn.number);
    let done = Done::new(move |verdicts| {
        mailbox.send(Mail::Verdicts { connection, key, flows, verdicts });
    });
    cx.worker.shared.ports.link_in.receive(client, batch, done);
}

/// Acknowledges a batch of publishes to link control topics, according to the result of
/// processing each (`verdicts`). A protocol error closes the connection without PUBACK (W-25).
pub(crate) fn on_verdicts(
    cx: &mut SlotCx<'_>,
    connection: u64,
    flows: Vec<Option<FlowId>>,
    verdicts: Option<Vec<Verdict>>,
) -> Result<(), Close> {
    if cx.slot.conn_numbered(connection).is_none() {
        return Ok(());
    }
    // Without verdicts, `linking` has stopped and processed none of the publishes.
    let verdicts = verdicts
        .ok_or_else(|| Close::code(ReasonCode::SERVER_BUSY, "cluster linking is not available"))?;
    for (verdict, flow) in verdicts.into_iter().zip(flows) {
        match (verdict, flow) {
            (Verdict::Disconnect(code), _) => {
                let text = match code {
                    ReasonCode::SERVER_BUSY => "the node cannot take the link's messages now",
                    _ => LINK_REFUSED,
                };
                return Err(Close::code(code, text));
            }
            (Verdict::Ack(code), Some(flow)) => answer_control(cx, flow, code),
            (Verdict::AckWith(property), Some(flow)) => {
                if let Some(conn) = cx.slot.conn_numbered(connection) {
                    conn.ack_properties.push((flow.packet_id, property));
                }
                answer_control(cx, flow, ReasonCode::SUCCESS);
            }
            (Verdict::Ack(_) | Verdict::AckWith(_), None) => {}
        }
    }
    Ok(())
}

fn answer_control(cx: &mut SlotCx<'_>, flow: FlowId, code: ReasonCode) {
    let outcome = match code {
        ReasonCode::SUCCESS => Outcome::Held,
        ReasonCode::NO_MATCHING_SUBSCRIBERS => Outcome::NoSubscribers,
        code if code.is_failure() => Outcome::Refused(code),
        _ => Outcome::Held,
    };
    answers::answer_flow(cx, flow, outcome);
}

/// Converts a PUBLISH to a link control message if its topic is a control topic below
/// `$LINK/cluster/`. The retain flag is ignored. `last` caches the cluster name from the previous
/// such topic, which is usually the same.
#[inline]
pub(super) fn intercept(
    topic: &str,
    packet: &PublishIn<'_>,
    qos: QoS,
    last: &mut Arc<str>,
) -> Option<ControlPublish> {
    let (kind, cluster) = topic.strip_prefix(PREFIX)?.split_once('/')?;
    let kind = match kind {
        "route" => ControlKind::Route,
        "msg" => ControlKind::Msg,
        "site" => ControlKind::Site,
        _ => return None,
    };
    if **last != *cluster {
        *last = cluster.into();
    }
    Some(ControlPublish {
        kind,
        cluster: last.clone(),
        payload: Bytes::copy_from_slice(packet.payload),
        qos,
        response_topic: packet.properties.response_topic.map(Into::into),
        correlation_data: packet.properties.correlation_data.map(Bytes::copy_from_slice),
    })
}
