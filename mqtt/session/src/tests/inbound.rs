use std::time::Duration;

use spanmq_reason_code::ReasonCode;

use super::rig::{QOS1, QOS2, Rig};
use crate::{
    ConnectTerms, FlowId, InboundDecision, JournalOp, Limits, ProtocolVersion, PublishAnswer,
    PubrelOutcome, QoS, SessionExpiry,
};

impl Rig {
    fn publish(&mut self, packet_id: u16, qos: QoS) -> InboundDecision {
        self.session.on_publish(packet_id, qos, &mut self.ops)
    }

    /// Gives the session a PUBLISH, expects it to be accepted for routing, and returns the ID under
    /// which the session tracks it.
    pub(super) fn route(&mut self, packet_id: u16, qos: QoS) -> FlowId {
        match self.publish(packet_id, qos) {
            InboundDecision::Route(flow) => flow,
            other => panic!("{other:?}"),
        }
    }

    fn held(&mut self, flow: FlowId) -> Option<PublishAnswer> {
        self.session.publish_held(flow, &mut self.ops)
    }

    fn pubrel(&mut self, packet_id: u16) -> PubrelOutcome {
        self.session.on_pubrel(packet_id, &mut self.ops)
    }
}

// [MQTT-4.3.2-4] [MQTT-4.3.2-5] [MQTT311-4.3.2-2]
#[test]
fn qos_1_packet_id_can_be_reused_after_puback() {
    let mut rig = Rig::clean();
    for _ in 0..2 {
        let flow = rig.route(1, QOS1);
        assert_eq!(rig.held(flow), Some(PublishAnswer::Puback));
    }
    assert_eq!(rig.session.inbound_flows(), 0);
}

// [MQTT-4.3.3-8] [MQTT-4.3.3-10] [MQTT-4.3.3-11] [MQTT-4.3.3-12] [MQTT311-4.3.3-2]
#[test]
fn qos_2_publish_with_the_same_packet_id_is_a_duplicate_until_pubrel() {
    let mut rig = Rig::clean();
    let flow = rig.route(1, QOS2);
    assert_eq!(rig.publish(1, QOS2), InboundDecision::Pending);
    assert_eq!(rig.held(flow), Some(PublishAnswer::Pubrec));
    assert_eq!(rig.publish(1, QOS2), InboundDecision::Repeat);
    assert_eq!(rig.pubrel(1), PubrelOutcome::Complete);
    rig.route(1, QOS2);
}

// [MQTT-4.3.3-10]
#[test]
fn a_qos_2_packet_id_is_remembered_over_a_reconnect() {
    let mut rig = Rig::persistent();
    let flow = rig.route(1, QOS2);
    rig.held(flow);
    rig.reconnect();
    assert_eq!(rig.publish(1, QOS2), InboundDecision::Repeat);
    assert_eq!(rig.pubrel(1), PubrelOutcome::Complete);
}

// [MQTT-4.3.3-9]
#[test]
fn a_refused_qos_2_publish_leaves_its_packet_id_free() {
    let mut rig = Rig::clean();
    let flow = rig.route(1, QOS2);
    assert_eq!(rig.session.publish_refused(flow, &mut rig.ops), Some(PublishAnswer::Pubrec));
    assert_eq!(rig.pubrel(1), PubrelOutcome::Unknown);
    rig.route(1, QOS2);
}

// [MQTT-4.3.3-11]
#[test]
fn a_pubrel_for_an_unknown_packet_id_is_answered_0x92() {
    let mut rig = Rig::clean();
    assert_eq!(rig.pubrel(7), PubrelOutcome::Unknown);
    assert_eq!(ReasonCode::PACKET_IDENTIFIER_NOT_FOUND, 0x92.into());
}

#[test]
fn publish_from_the_old_connection_is_not_acked_on_the_new_one_when_routing_ends() {
    let mut rig = Rig::persistent();
    let (one, two) = (rig.route(1, QOS1), rig.route(2, QOS2));
    rig.reconnect();
    let again = rig.route(1, QOS1);
    assert_eq!(rig.held(one), None, "the same packet id, another PUBLISH");
    assert_eq!(rig.held(again), Some(PublishAnswer::Puback));
    assert_eq!(rig.held(two), None, "not sent on this connection");
    assert_eq!(rig.publish(2, QOS2), InboundDecision::Repeat);
}

#[test]
fn publish_resent_during_routing_is_acked_once_on_the_new_connection() {
    let mut rig = Rig::persistent();
    let flow = rig.route(1, QOS2);
    rig.reconnect();
    assert_eq!(rig.publish(1, QOS2), InboundDecision::Pending);
    assert_eq!(rig.held(flow), Some(PublishAnswer::Pubrec));
    assert_eq!(rig.held(flow), None);
}

#[test]
fn at_most_receive_maximum_publishes_are_routed_at_a_time() {
    let mut rig = Rig::clean();
    let flows: Vec<_> = (1..=32).map(|id| rig.route(id, [QOS1, QOS2][id as usize % 2])).collect();
    assert!(rig.session.is_full());
    rig.held(flows[0]);
    assert!(!rig.session.is_full(), "a QoS 2 ID that awaits PUBREL does not count");
    rig.route(33, QOS1);
    assert!(rig.session.is_full());
}

// [MQTT-3.3.4-7]
#[test]
fn unreleased_qos_2_ids_far_above_receive_maximum_close_the_connection_with_0x93() {
    let limits = Limits { receive_max: 2, awaiting_release_max: 5, ..Limits::default() };
    let mut rig = Rig::new(limits, &super::rig::v5(SessionExpiry::AtClose));
    for packet_id in 1..=5 {
        let flow = rig.route(packet_id, QOS2);
        rig.held(flow);
    }
    assert_eq!(rig.publish(6, QOS2), InboundDecision::Close(0x93.into()));
    let flow = rig.route(6, QOS1);
    rig.held(flow);
    rig.pubrel(1);
    rig.route(7, QOS2);
    assert_eq!(rig.session.inbound_flows(), 5);
}

#[test]
fn client_may_resend_all_unreleased_qos_2_publishes_after_reconnect() {
    let limits = Limits { receive_max: 2, awaiting_release_max: 5, ..Limits::default() };
    let mut rig = Rig::new(limits, &super::rig::v5(SessionExpiry::Never));
    for packet_id in 1..=5 {
        let flow = rig.route(packet_id, QOS2);
        rig.held(flow);
    }
    rig.reconnect();
    (1..=5).for_each(|id| assert_eq!(rig.publish(id, QOS2), InboundDecision::Repeat));
    assert_eq!(rig.publish(6, QOS2), InboundDecision::Close(0x93.into()));
}

#[test]
fn qos_2_packet_ids_that_never_get_a_pubrel_neither_block_the_client_nor_accumulate() {
    let limits = Limits { receive_max: 2, awaiting_release_max: 2, ..Limits::default() };
    let mut rig = Rig::new(limits, &super::rig::v5(SessionExpiry::Never));
    for packet_id in 1..1_000 {
        let flow = rig.route(packet_id, QOS2);
        rig.held(flow);
        rig.reconnect();
        assert!(rig.session.inbound_flows() <= 4);
    }
}

#[test]
fn mqtt_3_1_1_client_has_its_own_limit_on_unacknowledged_publishes() {
    let terms = ConnectTerms::plain(ProtocolVersion::V311, SessionExpiry::AtClose);
    let mut rig = Rig::new(Limits { receive_v3_max: 100, ..Limits::default() }, &terms);
    (1..=99).for_each(|packet_id| {
        rig.route(packet_id, QOS1);
    });
    assert!(!rig.session.is_full());
    rig.route(100, QOS1);
    assert!(rig.session.is_full());
}

fn few() -> Limits {
    let awaiting_release_time = Duration::from_secs(300);
    Limits { awaiting_release_max: 2, awaiting_release_time, ..Limits::default() }
}

impl Rig {
    fn forget_unreleased(&mut self) {
        let now = self.now;
        self.session.forget_unreleased(now, &mut self.ops);
    }
}

#[test]
fn too_many_ids_awaiting_pubrel_refuse_new_qos_2_but_not_qos_1_publishes() {
    let mut rig = Rig::new(few(), &super::rig::v5(SessionExpiry::AtClose));
    for packet_id in [1, 2] {
        let flow = rig.route(packet_id, QOS2);
        rig.held(flow);
    }
    assert_eq!(rig.publish(3, QOS2), InboundDecision::Refuse(0x97.into()));
    assert_eq!(rig.publish(2, QOS2), InboundDecision::Repeat);
    rig.route(3, QOS1);
    rig.pubrel(1);
    rig.route(4, QOS2);
}

#[test]
fn qos_2_ids_of_earlier_connections_are_evicted_for_new_ones() {
    let mut rig = Rig::new(few(), &super::rig::v5(SessionExpiry::Never));
    for packet_id in [1, 2] {
        let flow = rig.route(packet_id, QOS2);
        rig.held(flow);
    }
    rig.reconnect();
    rig.route(3, QOS2);
    assert_eq!(rig.publish(2, QOS2), InboundDecision::Repeat, "the newer ID is still known");
    assert_eq!(rig.publish(4, QOS2), InboundDecision::Refuse(0x97.into()));
}

#[test]
fn unreleased_qos_2_id_times_out_only_while_connected() {
    let mut rig = Rig::new(few(), &super::rig::v5(SessionExpiry::Never));
    let flow = rig.route(1, QOS2);
    rig.held(flow);
    rig.forget_unreleased();
    rig.wait(200);
    rig.disconnect();
    assert!(!rig.session.awaits_release(), "no timeout while offline");
    rig.wait(1_000);
    rig.reconnect();
    rig.forget_unreleased();
    rig.wait(299);
    rig.forget_unreleased();
    assert_eq!(rig.publish(1, QOS2), InboundDecision::Repeat);
    rig.wait(1);
    rig.forget_unreleased();
    assert_eq!(rig.ops.last(), Some(&JournalOp::Qos2Done { packet_id: 1 }));
    rig.route(1, QOS2);
}
