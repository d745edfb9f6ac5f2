//! One link handshake outside the replication actor (W-7): for a link test, and to check the remote's
//! half (W-37). It sends no routes.

use std::num::NonZeroU16;

use spanmq_link_protocol::ids::RequestId;
use spanmq_link_protocol::message::{ActorInit, ControlOp, InitResult, PROTOCOL_VERSION};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_link_protocol::topics;
use spanmq_reason_code::ReasonCode;

use crate::client::{Connection, Packet, Purpose};

/// A handshake that waits for the remote's packets.
pub(crate) struct Handshake {
    init: ActorInit,
    route_topic: String,
    response_topic: String,
    request: RequestId,
    /// The ID of the SUBSCRIBE, and then of the PUBLISH.
    id: NonZeroU16,
    is_subscribed: bool,
    is_acknowledged: bool,
    /// Whether the remote wants a bootstrap, once it has accepted.
    accepted: Option<bool>,
}

impl Handshake {
    /// Subscribes to the response topic of `replies_to`. `names` are those of this cluster and of the
    /// remote, and `id` must be free on the connection until the handshake ends.
    pub(crate) fn begin(
        connection: &Connection,
        (cluster, remote): (&str, &str),
        (actor, incarnation): (&str, u64),
        replies_to: &str,
        id: NonZeroU16,
    ) -> Self {
        let response_topic = topics::response(cluster, replies_to);
        connection.subscribe(id, std::slice::from_ref(&response_topic), Purpose::Answers);
        let (actor, target_cluster) = (actor.to_owned(), remote.to_owned());
        Self {
            init: ActorInit {
                actor,
                incarnation,
                target_cluster,
                protocol_version: PROTOCOL_VERSION,
            },
            route_topic: topics::route(cluster),
            response_topic,
            request: RequestId::from_random(rand::random()),
            id,
            is_subscribed: false,
            is_acknowledged: false,
            accepted: None,
        }
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.is_subscribed
    }

    /// Handles a packet. Once the remote has accepted, returns whether it wants a bootstrap.
    ///
    /// # Errors
    /// The remote refuses the subscription or the handshake.
    pub(crate) fn receive(
        &mut self,
        connection: &Connection,
        packet: &Packet,
    ) -> Result<Option<bool>, Reason> {
        match packet {
            Packet::SubAck { codes, .. } if !self.is_subscribed => {
                let code = codes.first().copied().unwrap_or(ReasonCode::UNSPECIFIED_ERROR);
                if code.is_failure() {
                    let detail = format!("reason code {code:#04x}");
                    return Err(Reason::with_detail(ReasonWord::RespSubscriptionDenied, &detail));
                }
                self.is_subscribed = true;
                let answer = Some((self.response_topic.as_str(), self.request.as_str()));
                connection.control(
                    &self.route_topic,
                    Some(self.id),
                    &self.init.encode(),
                    answer,
                )?;
            }
            Packet::PubAck { id, code, .. } if *id == self.id => {
                if code.is_failure() {
                    return Err(ReasonWord::AclDenied.into());
                }
                self.is_acknowledged = true;
            }
            Packet::Publish(Ok(message), _) => {
                let request = message.properties.correlation_data.as_deref().unwrap_or_default();
                if self.request.answered_by(request) {
                    self.accepted = Some(answer(message.payload.clone())?);
                }
            }
            _ => {}
        }
        Ok(self.accepted.filter(|_| self.is_acknowledged))
    }
}

fn answer(payload: bytes::Bytes) -> Result<bool, Reason> {
    match ControlOp::decode(payload, DecodeLimits::default()).map(|received| received.message) {
        Ok(ControlOp::ActorInitAck(ack)) => match ack.result {
            InitResult::Accepted { need_bootstrap } => Ok(need_bootstrap),
            InitResult::Refused { reason } => Err(Reason::from_refusal(&reason)),
        },
        _ => {
            Err(Reason::with_detail(ReasonWord::ProtocolError, "invalid response to the handshake"))
        }
    }
}
