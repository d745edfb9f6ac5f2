use proptest::prelude::*;

use super::*;

fn publish(inbound: &mut Inbound, packet_id: u16, qos: QoS) -> InboundDecision {
    inbound.on_publish(packet_id, qos, u16::MAX, u32::MAX, |_| {})
}

#[test]
fn lookup_of_ascending_packet_ids_needs_no_linear_scan_even_when_they_wrap_around() {
    let mut inbound = Inbound::default();
    let ids = || (65_000..=u16::MAX).chain(1..500).step_by(3);
    for id in ids() {
        assert!(inbound.places(id).is_empty());
        publish(&mut inbound, id, QoS::AtLeastOnce);
    }
    for (index, id) in ids().enumerate() {
        assert_eq!(inbound.places(id), index..index + 1);
    }
}

proptest! {
    /// The property must hold for any packet IDs that the client chooses, and any order in which
    /// their QoS exchanges complete.
    #[test]
    fn packet_id_counts_as_duplicate_exactly_until_its_qos_exchange_completes(
        first in any::<u16>(),
        steps in prop::collection::vec(
            (
                prop_oneof![12 => 1..3u16, 1 => 65_530..=u16::MAX, 1 => Just(0), 1 => any::<u16>()],
                any::<bool>(),
                prop::option::of(any::<prop::sample::Index>()),
            ),
            0..100,
        ),
    ) {
        let (mut inbound, mut open, mut id) = (Inbound::default(), Vec::<FlowId>::new(), first);
        for (step, qos2, ending) in steps {
            id = id.wrapping_add(step).max(1);
            let qos = if qos2 { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
            let is_open = open.iter().any(|flow| flow.packet_id == id && flow.qos == qos);
            let decision = publish(&mut inbound, id, qos);
            prop_assert_eq!(decision == InboundDecision::Pending, is_open);
            if let InboundDecision::Route(flow) = decision {
                open.push(flow);
            }
            if let Some(index) = ending.filter(|_| !open.is_empty()) {
                let flow = open.remove(index.index(open.len()));
                prop_assert!(inbound.on_held(flow).is_some());
                prop_assert!(flow.qos == QoS::AtLeastOnce || inbound.on_pubrel(flow.packet_id));
            }
        }
        prop_assert_eq!(inbound.len(), open.len());
    }
}
