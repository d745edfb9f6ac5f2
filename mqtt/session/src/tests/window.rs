use super::rig::{QOS1, QOS2, Rig, v5};
use crate::window::distance;
use crate::{Limits, SessionExpiry};

#[test]
fn distance_between_packet_ids_skips_id_0_at_wraparound() {
    assert_eq!(distance(1, 1), 0);
    assert_eq!(distance(5, 9), 4);
    assert_eq!(distance(65_535, 1), 1);
    assert_eq!(distance(2, 1), 65_534);
}

#[test]
fn qos_2_packet_ids_stay_in_their_block_and_skip_open_flows() {
    let limits = Limits { packet_id_block: 2, ..Limits::default() };
    let mut rig = Rig::new(limits, &v5(SessionExpiry::After(60)));
    let mut send = |qos, is_completed: bool| {
        rig.deliver(1, qos);
        let id = rig.pump_one().packet_id.unwrap();
        if is_completed && qos == QOS1 {
            rig.session.on_puback(id, &mut rig.ops);
        } else if is_completed {
            rig.session.on_pubrec(id, 0.into(), &mut rig.ops);
            rig.session.on_pubcomp(id, &mut rig.ops);
        }
        id
    };
    assert_eq!([send(QOS1, false), send(QOS2, false), send(QOS1, false)], [1, 513, 514]);
    for round in 0..1_000 {
        assert!((515..=768).contains(&send(QOS2, true)), "round {round}");
        assert!(![1, 513, 514].contains(&send(QOS1, true)), "round {round}");
    }
}

#[test]
fn successive_blocks_of_packet_ids_do_not_overlap_and_hold_the_window() {
    for in_flight_max in [1, 100, 129, 16_383] {
        let block = |packet_id_block| {
            Limits { in_flight_max, packet_id_block, ..Limits::default() }.qos2_packet_ids()
        };
        for (one, next) in (0..600).map(|number| (block(number), block(number + 1))) {
            assert!(one.end() < next.start() || next.end() < one.start(), "{one:?}, {next:?}");
            assert!(*one.start() > 0 && one.len() > in_flight_max.into());
        }
    }
    let all = Limits { in_flight_max: u16::MAX, packet_id_block: 7, ..Limits::default() };
    assert_eq!(all.qos2_packet_ids(), 1..=u16::MAX);
}
