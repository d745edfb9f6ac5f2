//! Bytes take a short way between socket and worker while nothing is buffered, and the long one
//! otherwise. A client must not notice the change.

use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::TestBroker;
use crate::support::client::{Client, Connect, packet, put};

const PINGREQ: [u8; 2] = [0xc0, 0];

/// A QoS 1 PUBLISH of 3.1.1 to `t`, whose payload tells its number.
fn numbered(id: u16, bytes: usize) -> Vec<u8> {
    let mut body = Vec::new();
    put(b"t", &mut body);
    body.extend(id.to_be_bytes());
    body.extend(payload(id, bytes));
    packet(0x32, &body)
}

fn payload(id: u16, bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at % 251) as u8 ^ id as u8).collect()
}

#[test]
fn packets_may_be_cut_at_any_byte() {
    let broker = TestBroker::start();
    let mut subscriber = Client::v3(broker.address(), "subscriber");
    subscriber.subscribe("t", 0);
    let mut publisher = Client::v3(broker.address(), "publisher");
    publisher.stream().set_nodelay(true).unwrap();
    // Its length takes two bytes.
    let three: Vec<u8> = [numbered(1, 3), numbered(2, 130), numbered(3, 0)].concat();
    for cut in 1..three.len() {
        publisher.send(&three[..cut]);
        std::thread::sleep(Duration::from_millis(2));
        publisher.send(&three[cut..]);
        for (id, bytes) in [(1, 3), (2, 130), (3, 0)] {
            assert_eq!(publisher.read_kind(4).id(), id, "cut at {cut}");
            assert_eq!(subscriber.read_publish().payload, payload(id, bytes), "cut at {cut}");
        }
    }
}

// The socket takes a part of a write, and a PINGRESP must not get into the middle of the packet.
#[test]
fn a_slow_reader_gets_large_and_small_packets_whole_and_in_order() {
    let broker = TestBroker::start();
    let mut subscriber = Client::v3(broker.address(), "subscriber");
    subscriber.subscribe("t", 0);
    let mut publisher = Client::v3(broker.address(), "publisher");
    let size = |id: u16| [10, 16_383, 16_384, 700_000][usize::from(id % 4)];
    for id in 1..=40 {
        publisher.send(&numbered(id, size(id)));
        publisher.read_kind(4);
        subscriber.send(&PINGREQ);
    }
    let (mut next, mut pongs) = (1, 0);
    while next <= 40 || pongs < 40 {
        let raw = subscriber.read();
        if raw.kind() == 13 {
            pongs += 1;
        } else {
            assert!(subscriber.parse_publish(&raw).payload == payload(next, size(next)), "{next}");
            next += 1;
        }
    }
}

#[test]
fn what_comes_with_the_disconnect_or_the_end_is_handled() {
    let broker = TestBroker::start();
    let mut subscriber = Client::v3(broker.address(), "subscriber");
    subscriber.subscribe("t", 0);
    let mut polite = Client::v3(broker.address(), "polite");
    polite.send(&[&PINGREQ[..], &numbered(1, 5), &[0xe0, 0]].concat());
    polite.read_kind(13);
    assert_eq!(subscriber.read_publish().payload, payload(1, 5));
    let mut abrupt = Client::v3(broker.address(), "abrupt");
    abrupt.send(&(2..=900).flat_map(|id| numbered(id, 100)).collect::<Vec<_>>());
    abrupt.stream().shutdown(Shutdown::Write).unwrap();
    for id in 2..=900 {
        assert_eq!(subscriber.read_publish().payload, payload(id, 100));
    }
}

#[test]
fn a_client_that_never_stops_writing_leaves_room_for_the_others_of_its_worker() {
    let broker = TestBroker::with(|config| config.workers = 1);
    let (mut flooder, mut quiet) =
        (Client::v3(broker.address(), "flooder"), Client::v3(broker.address(), "quiet"));
    // 64 bytes each, so that every read ends with a packet.
    let flood = packet(0x30, &[&[0, 1, b't'][..], &[0; 59]].concat()).repeat(4_096);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                flooder.send(&flood);
            }
        });
        let answered = (0..20).all(|_| {
            quiet.send(&PINGREQ);
            quiet.try_read().is_ok_and(|raw| raw.is_some_and(|raw| raw.kind() == 13))
        });
        is_over.store(true, Ordering::Relaxed);
        assert!(answered);
    });
}

#[test]
fn a_burst_for_a_group_on_several_workers_is_acknowledged_whole_and_shared_evenly() {
    let broker = TestBroker::start();
    let mut members = ["one", "two"].map(|id| Client::v3(broker.address(), id));
    members.iter_mut().for_each(|member| assert_eq!(member.subscribe("$share/g/t", 0), 0));
    let mut publisher = Client::v3(broker.address(), "publisher");
    for burst in 1..=8 {
        publisher.send(&(1..=burst).flat_map(|id| numbered(id, 1)).collect::<Vec<_>>());
        (1..=burst).for_each(|id| assert_eq!(publisher.read_kind(4).id(), id));
    }
    for member in &mut members {
        (0..18).for_each(|_| drop(member.read_publish()));
        member.assert_silent();
    }
}

// Were the first PUBACK held for the second, the group's message would be given up before it came.
#[test]
fn a_message_that_waits_for_a_full_group_does_not_hold_up_the_answer_before_it() {
    let broker = TestBroker::with(|config| config.limits.inbox_messages_max = 1);
    let mut member = Client::dial(broker.address(), true);
    let one_in_flight = Connect { properties: vec![0x21, 0, 1], ..Connect::new("member") };
    assert_eq!(member.connect(&one_in_flight).body[1], 0);
    member.subscribe("$share/g/t", 1);
    // On the other worker.
    let mut publisher = Client::v3(broker.address(), "publisher");
    for id in 1..=2 {
        publisher.send(&numbered(id, 1));
        publisher.read_kind(4);
    }
    let elsewhere = packet(0x32, &[0, 1, b'u', 0, 9]);
    publisher.send(&[elsewhere, numbered(3, 1)].concat());
    assert_eq!(publisher.read_kind(4).id(), 9);
    for id in 1..=3 {
        let publish = member.read_publish();
        assert_eq!(publish.payload, payload(id, 1));
        member.ack(4, publish.id);
    }
    assert_eq!(publisher.read_kind(4).id(), 3);
}

#[test]
fn retained_messages_come_for_the_few_of_many_filters_that_have_one() {
    let broker = TestBroker::start();
    let mut client = Client::v5(broker.address(), "c");
    for topic in ["r/0", "r/299", "r/599"] {
        client.publish(0x03, topic, 1, b"kept");
        client.read_kind(4);
    }
    let filters: Vec<String> = (0..600).map(|number| format!("r/{number}")).collect();
    for some in filters.chunks(100) {
        client.send_subscribe(1, &some.iter().map(|it| (&**it, 0)).collect::<Vec<_>>(), &[]);
    }
    let all: Vec<_> = (0..9).map(|_| client.read()).filter(|raw| raw.kind() == 3).collect();
    let topics: Vec<_> = all.iter().map(|raw| client.parse_publish(raw).topic).collect();
    assert_eq!(topics, ["r/0", "r/299", "r/599"]);
}

#[test]
fn a_storm_of_connections_is_accepted_whole_and_so_is_the_next_client() {
    let broker = TestBroker::start();
    let mut storm: Vec<_> = (0..400).map(|_| Client::dial(broker.address(), true)).collect();
    for (number, client) in storm.iter_mut().enumerate() {
        assert_eq!(client.connect(&Connect::new(&format!("c{number}"))).body[1], 0);
    }
    Client::v5(broker.address(), "late");
}
