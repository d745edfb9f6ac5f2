use super::rig::{QOS0, QOS1, QOS2, Rig, message, v5};
use crate::window::distance;
use crate::{ConnectTerms, Limits, Message, RegionRank, SessionExpiry, WindowLimit};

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
            Limits { in_flight_max, packet_id_block, ..Limits::default() }
                .qos2_packet_ids(RegionRank::ONLY)
        };
        for (one, next) in (0..600).map(|number| (block(number), block(number + 1))) {
            assert!(one.end() < next.start() || next.end() < one.start(), "{one:?}, {next:?}");
            assert!(*one.start() > 0 && one.len() > in_flight_max.into());
        }
    }
    let all = Limits { in_flight_max: u16::MAX, packet_id_block: 7, ..Limits::default() };
    assert_eq!(all.qos2_packet_ids(RegionRank::ONLY), 1..=u16::MAX);
}

#[test]
fn regions_share_no_qos_2_packet_id_whatever_their_epochs_and_windows() {
    let names = ["ap", "eu", "us"];
    let [ap, eu, us] = names.map(|own| {
        let region = RegionRank::among(own, names.into_iter().filter(|it| *it != own));
        let (mut first, mut last) = (u16::MAX, 0);
        for in_flight_max in [1, 129, 16_383, u16::MAX] {
            for packet_id_block in 0..300 {
                let limits = Limits { in_flight_max, packet_id_block, ..Limits::default() };
                let ids = limits.qos2_packet_ids(region);
                assert!(ids.len() > in_flight_max.min(16_383).into());
                (first, last) = (first.min(*ids.start()), last.max(*ids.end()));
            }
        }
        first..=last
    });
    assert_eq!([ap, eu, us], [1..=21_845, 21_846..=43_690, 43_691..=u16::MAX]);
}

#[test]
fn window_limit_names_the_lower_limit_only_while_a_message_waits() {
    for (receive_max, size, limit) in [
        (2, 2, WindowLimit::ReceiveMaximum),
        (3, 3, WindowLimit::InFlightMax),
        (u16::MAX, 3, WindowLimit::InFlightMax),
    ] {
        let terms = ConnectTerms { receive_max, ..v5(SessionExpiry::After(60)) };
        let mut rig = Rig::new(Limits { in_flight_max: 3, ..Limits::default() }, &terms);
        (0..size).for_each(|number| _ = rig.deliver(number, QOS1));
        let (_, first, _) = rig.pumped()[0];
        rig.deliver(8, QOS0);
        assert_eq!(rig.session.window_max(), Some(size.into()));
        assert_eq!(rig.session.window_limit(false), None, "QoS 0 needs no room in the window");
        rig.deliver(9, QOS1);
        assert_eq!(rig.session.window_limit(false), Some(limit));
        rig.session.on_puback(first, &mut rig.ops);
        assert_eq!(rig.session.window_limit(false), None);
        rig.pump();
        rig.deliver(10, QOS1);
        rig.disconnect();
        assert_eq!((rig.session.window_max(), rig.session.window_limit(false)), (None, None));
    }
}

#[test]
fn retransmissions_wait_for_a_smaller_receive_maximum() {
    let mut rig = Rig::persistent();
    (0..2).for_each(|number| _ = rig.deliver(number, QOS1));
    rig.pump();
    rig.disconnect();
    rig.connect(&ConnectTerms { receive_max: 1, ..v5(SessionExpiry::After(60)) });
    rig.pump();
    assert_eq!(rig.session.window_limit(false), Some(WindowLimit::ReceiveMaximum));
}

#[test]
fn large_messages_fill_the_window_by_their_bytes() {
    let limits = Limits { inbox_bytes_max: 3_000, ..Limits::default() };
    let mut rig = Rig::new(limits, &v5(SessionExpiry::AtClose));
    for number in 0..3 {
        rig.deliver_message(Message {
            payload: vec![number; 2_000].into(),
            ..message(number, QOS1)
        });
        rig.pump();
    }
    assert_eq!(
        (rig.session.in_flight(), rig.session.window_limit(false)),
        (2, Some(WindowLimit::Bytes))
    );
}
