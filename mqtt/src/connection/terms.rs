//! The terms on which a client is accepted, and the CONNACK that announces them.

use std::time::Duration;

use spanmq_reason_code::ReasonCode;
use spanmq_session::{ConnectTerms, SessionExpiry};

use crate::codec::{ConnAck, Connect};
use crate::net::transport::Opened;
use crate::ports::LinkOffer;
use crate::worker::shared::Shared;

/// Lower bound of the keep-alive timeout (L5).
const SILENCE_FLOOR: Duration = Duration::from_secs(2);

pub(super) fn terms(connect: &Connect, shared: &Shared) -> ConnectTerms {
    let limits = shared.limits();
    let cap = limits.session_expiry_max_s;
    let expiry = if connect.version.is_v5() {
        SessionExpiry::from_v5(Some(connect.session_expiry_secs), cap)
    } else {
        let stays = shared.config.rules.session_expiry_v3_s;
        SessionExpiry::from_v3(connect.clean_start, Some(cap.map_or(stays, |cap| cap.min(stays))))
    };
    let expiry = crate::lifetimes::expiry_for(&connect.client_id, expiry, &limits);
    ConnectTerms {
        receive_max: connect.receive_max.unwrap_or(u16::MAX),
        packet_size_max: connect.max_packet_size,
        topic_alias_max: connect.topic_alias_max,
        send_max: link_offer(connect, shared).map(|offer| offer.receive_max),
        ..ConnectTerms::plain(connect.version, expiry)
    }
}

fn link_offer(connect: &Connect, shared: &Shared) -> Option<LinkOffer> {
    let is_bridge = connect.is_bridge && connect.version.is_v5();
    shared.ports.link_in.offer(&connect.client_id, is_bridge)
}

/// The effective keep-alive: the client's value, limited by the listener's cap. If there is a cap,
/// it also replaces a keep-alive of 0.
pub(super) fn granted_keep_alive(connect: &Connect, opened: &Opened) -> u16 {
    match (connect.keep_alive, opened.listener.config.keep_alive_max_s) {
        (asked, 0) => asked,
        (0, cap) => cap,
        (asked, cap) => asked.min(cap),
    }
}

/// The keep-alive timeout: `factor` (normally 1.5) times the keep-alive [MQTT-3.1.2-22], at least 2
/// s. Without a keep-alive it is the idle timeout.
pub(super) fn silence_max(keep_alive_s: u16, factor: f64, idle: Duration) -> Duration {
    match keep_alive_s {
        0 => idle,
        seconds => Duration::from_secs(seconds.into()).mul_f64(factor).max(SILENCE_FLOOR),
    }
}

pub(super) fn connack(
    connect: &Connect,
    terms: &ConnectTerms,
    shared: &Shared,
    opened: &Opened,
    assigned: Option<String>,
    keep_alive_s: u16,
) -> ConnAck {
    let granted = terms.expiry.interval();
    let (rules, limits) = (&shared.config.rules, shared.limits());
    ConnAck {
        code: ReasonCode::SUCCESS,
        session_present: false,
        assigned_client_id: assigned,
        session_expiry_secs: (granted != connect.session_expiry_secs).then_some(granted),
        receive_max: terms.send_max.unwrap_or(limits.receive_max),
        max_packet_size: opened.listener.config.packet_bytes_max,
        topic_alias_max: limits.topic_aliases_max,
        server_keep_alive: (keep_alive_s != connect.keep_alive).then_some(keep_alive_s),
        response_info: rules.response_information.clone().filter(|_| connect.request_response_info),
        offers: rules.into(),
        reason: None,
        reference: None,
        offer: link_offer(connect, shared),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // [MQTT-3.1.2-22]
    #[test]
    fn keep_alive_timeout_is_factor_times_keep_alive_and_at_least_2_s() {
        let idle = Duration::from_secs(1_000);
        assert_eq!(silence_max(60, 1.5, idle), Duration::from_secs(90));
        assert_eq!(silence_max(60, 2.0, idle), Duration::from_secs(120));
        assert_eq!(silence_max(1, 1.5, idle), Duration::from_secs(2));
        assert_eq!(silence_max(0, 1.5, idle), idle);
    }
}
