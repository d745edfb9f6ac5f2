//! Intercepts the control topics of cluster links (W-1…W-3, W-24, W-25), after authorisation and
//! before any routing.

use std::sync::Arc;

use bytes::Bytes;
use spanmq_reason_code::ReasonCode;
use spanmq_session::{FlowId, QoS};

use super::Worker;
use super::close_reason::Close;
use super::mail::{Mail, SlotKey};
use crate::codec::PublishIn;
use crate::ports::{ControlKind, ControlPublish, Done, LinkClient, Outcome, Verdict};

pub(super) const PREFIX: &str = "$LINK/cluster/";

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

impl Worker {
    /// Queues a PUBLISH that a remote sent to a link control topic. The queued ones are passed to
    /// the `linking` crate as one batch at the end of the tick.
    pub(super) fn on_control(
        &mut self,
        key: SlotKey,
        control: ControlPublish,
        flow: Option<FlowId>,
    ) {
        let Some(slot) = self.homes.slot_mut(key) else { return };
        let client = &slot.client;
        let Some(conn) = slot.conn.as_mut() else { return };
        conn.link.get_or_insert_with(|| {
            Arc::new(LinkClient {
                connection: conn.number,
                client_id: client.client_id.clone(),
                username: client.username.clone(),
                cert_cn: client.cert_cn.clone(),
                peer: client.peer,
                lane: u64::from(self.id),
            })
        });
        if let Some(pacing) = conn.pacing.as_mut().filter(|_| control.kind == ControlKind::Msg) {
            pacing.count_bundle(&control.payload);
        }
        if conn.control.is_empty() {
            self.outbox.control(key);
        }
        conn.control.push(control);
        conn.control_flows.push(flow);
    }

    pub(super) fn send_control_of(&mut self, key: SlotKey) {
        let mailbox = self.mailbox().clone();
        let Some(conn) = self.homes.slot_mut(key).and_then(|slot| slot.conn.as_mut()) else {
            return;
        };
        let Some(client) = conn.link.clone() else { return };
        let batch = std::mem::take(&mut conn.control);
        let flows = std::mem::take(&mut conn.control_flows);
        let connection = conn.number;
        let done = Done::new(move |verdicts| {
            mailbox.send(Mail::Verdicts { connection, key, flows, verdicts });
        });
        self.shared.ports.link_in.receive(client, batch, done);
    }

    /// Acknowledges a batch of publishes to link control topics, according to the result of
    /// processing each (`verdicts`). A protocol error closes the connection without PUBACK (W-25).
    pub(super) fn on_verdicts(
        &mut self,
        key: SlotKey,
        connection: u64,
        flows: Vec<Option<FlowId>>,
        verdicts: Option<Vec<Verdict>>,
    ) {
        let Some(verdicts) = verdicts else {
            // Close the connection, because `linking` has stopped and processed none of the
            // publishes.
            if self.conn(key, connection).is_some() {
                let text = "cluster linking is not available";
                self.close(key, Close::code(ReasonCode::SERVER_BUSY, text));
            }
            return;
        };
        for (verdict, flow) in verdicts.into_iter().zip(flows) {
            if self.conn(key, connection).is_none() {
                return;
            }
            match (verdict, flow) {
                (Verdict::Disconnect(code), _) => {
                    let text = match code {
                        ReasonCode::SERVER_BUSY => "the node cannot take the link's messages now",
                        _ => "cluster link protocol error",
                    };
                    self.close(key, Close::code(code, text));
                    return;
                }
                (Verdict::Ack(code), Some(flow)) => self.answer_control(key, flow, code),
                (Verdict::AckWith(property), Some(flow)) => {
                    if let Some(conn) = self.conn(key, connection) {
                        conn.ack_properties.push((flow.packet_id, property));
                    }
                    self.answer_control(key, flow, ReasonCode::SUCCESS);
                }
                (Verdict::Ack(_) | Verdict::AckWith(_), None) => {}
            }
        }
    }

    fn answer_control(&mut self, key: SlotKey, flow: FlowId, code: ReasonCode) {
        let outcome = match code {
            ReasonCode::SUCCESS => Outcome::Held,
            ReasonCode::NO_MATCHING_SUBSCRIBERS => Outcome::NoSubscribers,
            code if code.is_failure() => Outcome::Refused(code),
            _ => Outcome::Held,
        };
        self.answer_flow(key, flow, outcome);
    }
}
