//! Bytes take a fast path between socket and worker while nothing is buffered, and a buffered path
//! otherwise. These tests check that clients do not notice the switch.

use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use spanmq_test_client::Version::V5;
use spanmq_test_client::{Packet, Property, Received, binary, framed};

use crate::support::{TestBroker, client};

const PINGREQ: [u8; 2] = [0xc0, 0];

/// Builds an MQTT 3.1.1 QoS 1 PUBLISH to `t`, with a payload derived from its packet ID.
fn numbered(id: u16, bytes: usize) -> Vec<u8> {
    let mut body = Vec::new();
    binary(&mut body, b"t");
    body.extend(id.to_be_bytes());
    body.extend(payload(id, bytes));
    framed(0x32, &body)
}

fn payload(id: u16, bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at % 251) as u8 ^ id as u8).collect()
}

#[test]
fn packets_split_at_any_byte_are_reassembled() {
    let broker = TestBroker::start();
    let mut subscriber = client::v3(broker.address(), "subscriber");
    subscriber.try_subscribe("t", 0).unwrap();
    let mut publisher = client::v3(broker.address(), "publisher");
    publisher.stream().set_nodelay(true).unwrap();
    // The second packet has a two-byte Remaining Length, so that field is split too.
    let three: Vec<u8> = [numbered(1, 3), numbered(2, 130), numbered(3, 0)].concat();
    for cut in 1..three.len() {
        publisher.send(&three[..cut]).unwrap();
        std::thread::sleep(Duration::from_millis(2));
        publisher.send(&three[cut..]).unwrap();
        for (id, bytes) in [(1, 3), (2, 130), (3, 0)] {
            assert_eq!(publisher.read_ack(4).unwrap().id, id, "cut at {cut}");
            assert_eq!(
                subscriber.read_publish().unwrap().payload,
                payload(id, bytes),
                "cut at {cut}"
            );
        }
    }
}

// After a partial socket write, a PINGRESP must not be inserted in the middle of a packet.
#[test]
fn a_slow_reader_gets_large_and_small_packets_whole_and_in_order() {
    let broker = TestBroker::start();
    let mut subscriber = client::v3(broker.address(), "subscriber");
    subscriber.try_subscribe("t", 0).unwrap();
    let mut publisher = client::v3(broker.address(), "publisher");
    let size = |id: u16| [10, 16_383, 16_384, 700_000][usize::from(id % 4)];
    for id in 1..=40 {
        publisher.send(&numbered(id, size(id))).unwrap();
        publisher.read_ack(4).unwrap();
        subscriber.send(&PINGREQ).unwrap();
    }
    let (mut next, mut pongs) = (1, 0);
    while next <= 40 || pongs < 40 {
        let packet = subscriber.read().unwrap();
        if packet == Packet::PingResp {
            pongs += 1;
        } else {
            assert!(
                Received::try_from(packet).unwrap().payload == payload(next, size(next)),
                "{next}"
            );
            next += 1;
        }
    }
}

#[test]
fn packets_just_before_disconnect_or_eof_are_processed() {
    let broker = TestBroker::start();
    let mut subscriber = client::v3(broker.address(), "subscriber");
    subscriber.try_subscribe("t", 0).unwrap();
    let mut polite = client::v3(broker.address(), "polite");
    polite.send(&[&PINGREQ[..], &numbered(1, 5), &[0xe0, 0]].concat()).unwrap();
    assert_eq!(polite.read().unwrap(), Packet::PingResp);
    assert_eq!(subscriber.read_publish().unwrap().payload, payload(1, 5));
    let mut abrupt = client::v3(broker.address(), "abrupt");
    abrupt.send(&(2..=900).flat_map(|id| numbered(id, 100)).collect::<Vec<_>>()).unwrap();
    abrupt.stream().shutdown(Shutdown::Write).unwrap();
    for id in 2..=900 {
        assert_eq!(subscriber.read_publish().unwrap().payload, payload(id, 100));
    }
}

#[test]
fn flooding_client_does_not_starve_others_on_its_worker() {
    let broker = TestBroker::with(|config| config.workers = 1);
    let (mut flooder, mut quiet) =
        (client::v3(broker.address(), "flooder"), client::v3(broker.address(), "quiet"));
    // Each packet has 64 bytes, so that every read ends at a packet boundary.
    let flood = framed(0x30, &[&[0, 1, b't'][..], &[0; 59]].concat()).repeat(4_096);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                flooder.send(&flood).unwrap();
            }
        });
        let answered = (0..20).all(|_| {
            quiet.send(&PINGREQ).unwrap();
            matches!(quiet.read(), Ok(Packet::PingResp))
        });
        is_over.store(true, Ordering::Relaxed);
        assert!(answered);
    });
}

#[test]
fn burst_to_a_shared_group_across_workers_is_acked_and_spread_evenly() {
    let broker = TestBroker::start();
    let mut members = ["one", "two"].map(|id| client::v3(broker.address(), id));
    members
        .iter_mut()
        .for_each(|member| assert_eq!(member.try_subscribe("$share/g/t", 0).unwrap(), 0));
    let mut publisher = client::v3(broker.address(), "publisher");
    for burst in 1..=8 {
        publisher.send(&(1..=burst).flat_map(|id| numbered(id, 1)).collect::<Vec<_>>()).unwrap();
        (1..=burst).for_each(|id| assert_eq!(publisher.read_ack(4).unwrap().id, id));
    }
    for member in &mut members {
        (0..18).for_each(|_| drop(member.read_publish().unwrap()));
        member.expect_idle().unwrap();
    }
}

// Two publishes arrive in one read, and the second must wait because a shared group's queue is
// full. The subscriber makes room only after the first PUBACK, so if that PUBACK waited too, the
// second message would be dropped.
#[test]
fn publish_waiting_for_a_full_shared_group_queue_does_not_delay_an_earlier_puback() {
    let broker = TestBroker::with(|config| config.limits.inbox_messages_max = 1);
    let mut member = client::dial(broker.address(), V5);
    let one_in_flight = client::clean("member").property(Property::Two(0x21, 1));
    assert_eq!(member.handshake(&one_in_flight).unwrap().code, 0);
    member.try_subscribe("$share/g/t", 1).unwrap();
    // Connect the publisher second, so that it is on a different worker than the group member.
    let mut publisher = client::v3(broker.address(), "publisher");
    for id in 1..=2 {
        publisher.send(&numbered(id, 1)).unwrap();
        publisher.read_ack(4).unwrap();
    }
    let elsewhere = framed(0x32, &[0, 1, b'u', 0, 9]);
    publisher.send(&[elsewhere, numbered(3, 1)].concat()).unwrap();
    assert_eq!(publisher.read_ack(4).unwrap().id, 9);
    for id in 1..=3 {
        let publish = member.read_publish().unwrap();
        assert_eq!(publish.payload, payload(id, 1));
        member.ack(4, publish.id).unwrap();
    }
    assert_eq!(publisher.read_ack(4).unwrap().id, 3);
}

#[test]
fn subscribing_to_hundreds_of_filters_delivers_all_matching_retained_messages() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    for topic in ["r/0", "r/299", "r/599"] {
        client.publish_raw(0x03, topic, 1, b"kept").unwrap();
        client.read_ack(4).unwrap();
    }
    let filters: Vec<String> = (0..600).map(|number| format!("r/{number}")).collect();
    for some in filters.chunks(100) {
        client
            .send_subscribe(1, &some.iter().map(|it| (&**it, 0)).collect::<Vec<_>>(), &[])
            .unwrap();
    }
    let all = (0..9).filter_map(|_| Received::try_from(client.read().unwrap()).ok());
    let topics: Vec<_> = all.map(|publish| publish.topic).collect();
    assert_eq!(topics, ["r/0", "r/299", "r/599"]);
}

#[test]
fn connection_storm_and_a_later_client_are_all_accepted() {
    let broker = TestBroker::start();
    let mut storm: Vec<_> = (0..400).map(|_| client::dial(broker.address(), V5)).collect();
    for (number, client) in storm.iter_mut().enumerate() {
        assert_eq!(client.handshake(&client::clean(&format!("c{number}"))).unwrap().code, 0);
    }
    client::v5(broker.address(), "late");
}
