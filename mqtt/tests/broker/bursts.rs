//! Publishes that arrive in one read travel to and from other nodes as bursts. These tests
//! check that clients see no difference.

use std::collections::HashSet;
use std::sync::Arc;

use spanmq_mqtt::config::BrokerConfig;
use spanmq_mqtt::ports::{Done, Outcome, PeerMessage};
use spanmq_session::codec::BurstWriter;
use spanmq_session::{Message, Overflow, QoS};
use spanmq_test_client::Version::V5;
use spanmq_test_client::{Client, Property};

use crate::support::client::at_once;
use crate::support::forward::numbered;
use crate::support::{TestBroker, client, eventually};

/// Starts a broker whose peer, node 2, has a route for all topics.
fn broker(change: impl FnOnce(&mut BrokerConfig)) -> TestBroker {
    let broker = TestBroker::with(change);
    broker.node.add_route(2, "#");
    broker
}

/// Publishes to `t` in one write, once per packet ID, with the ID as payload.
fn publish_all(client: &mut Client, flags: u8, ids: impl IntoIterator<Item = u16>) {
    at_once(client, |it| {
        ids.into_iter().for_each(|id| it.publish_raw(flags, "t", id, &id.to_be_bytes()).unwrap())
    });
}

/// Waits for exactly `count` messages to be forwarded to `node`, and returns them.
fn forwarded(broker: &TestBroker, node: u64, count: usize) -> Vec<Arc<Message>> {
    let all = || -> Vec<_> {
        let forwards = broker.outside.forwards.lock();
        forwards.iter().filter(|it| it.0 == node).map(|it| it.1.message.clone()).collect()
    };
    eventually("the messages are forwarded", || all().len() >= count);
    assert_eq!(all().len(), count);
    all()
}

fn numbers(messages: &[Arc<Message>]) -> Vec<u16> {
    messages.iter().map(|it| u16::from_be_bytes([it.payload[0], it.payload[1]])).collect()
}

#[test]
fn long_burst_reaches_every_peer_in_order_with_the_same_message_ids() {
    let broker = broker(|_| {});
    broker.node.add_route(3, "t");
    let mut client = client::v5(broker.address(), "c");
    publish_all(&mut client, 0, 1..=600);
    let messages = forwarded(&broker, 2, 600);
    assert_eq!(numbers(&messages), Vec::from_iter(1..=600));
    assert_eq!(messages.iter().map(|it| it.id).collect::<HashSet<_>>().len(), 600);
    assert_eq!(forwarded(&broker, 3, 600), messages);
    assert_eq!(broker.outside.bursts.lock().iter().max(), Some(&256));
    let metrics = broker.handle.metrics();
    assert_eq!((metrics.publishes_received.get(), metrics.messages_forwarded.get()), (600, 1_200));
}

#[test]
fn each_puback_of_a_batch_combines_the_outcomes_of_all_peers() {
    let broker = broker(|_| {});
    broker.node.add_route(3, "t");
    let (held, refused) = (Outcome::Held, Outcome::Refused(0x80.into()));
    let by_peer = [[held, refused, held, held], [held, held, refused, held]];
    broker.outside.outcomes.lock().extend(by_peer.concat());
    let mut client = client::v5(broker.address(), "c");
    publish_all(&mut client, 2, [65_534, 65_535, 1, 2]);
    let answers = [(); 4].map(|()| client.read_ack(4).unwrap()).map(|it| (it.id, it.code));
    assert_eq!(answers, [(65_534, 0), (65_535, 0x80), (1, 0x80), (2, 0)]);
}

#[test]
fn batched_publishes_respect_the_receive_maximum() {
    let broker = broker(|config| config.limits.receive_max = 4);
    let mut client = client::v5(broker.address(), "c");
    publish_all(&mut client, 2, 1..=30);
    (1..=30).for_each(|id| assert_eq!(client.read_ack(4).unwrap().id, id));
    assert_eq!(numbers(&forwarded(&broker, 2, 30)), Vec::from_iter(1..=30));
    assert_eq!(broker.outside.bursts.lock().iter().max(), Some(&4));
}

#[test]
fn duplicate_packet_id_within_a_batch_is_not_forwarded_twice() {
    let broker = broker(|_| {});
    let mut client = client::v5(broker.address(), "c");
    publish_all(&mut client, 2, [1, 2, 2, 3]);
    assert_eq!(numbers(&forwarded(&broker, 2, 3)), [1, 2, 3]);
}

#[test]
fn topic_alias_remapped_within_a_batch_resolves_to_the_new_topic() {
    let broker = broker(|_| {});
    let mut client = client::v5(broker.address(), "c");
    let sent =
        [("a", 1), ("b", 2), ("", 1), ("", 1), ("", 2), ("c", 1), ("c", 1), ("", 1), ("", 1)];
    at_once(&mut client, |packets| {
        for (topic, alias) in sent {
            packets.publish_raw_with(0, topic, 0, &[Property::Two(0x23, alias)], b"").unwrap();
        }
    });
    let topics: String = forwarded(&broker, 2, 9).iter().map(|it| it.topic.as_str()).collect();
    assert_eq!(topics, "abaabcccc");
}

#[test]
fn denied_topic_is_refused_even_if_the_previous_allowed_topic_is_its_prefix() {
    let broker = broker(|_| {});
    let mut client = client::v5(broker.address(), "c");
    let topics = ["sec", "sec", "secret", "secret", "sec"];
    at_once(&mut client, |it| {
        (1..).zip(topics).for_each(|(id, topic)| it.publish_raw(2, topic, id, b"").unwrap())
    });
    assert_eq!(topics.map(|_| client.read_ack(4).unwrap().code), [0, 0, 0x87, 0x87, 0]);
    assert!(forwarded(&broker, 2, 3).iter().all(|it| it.topic == "sec"));
}

#[test]
fn bad_packet_disconnects_but_earlier_publishes_are_still_forwarded() {
    for (id, bytes, code) in [(0, 0, 0x82), (3, 300, 0x95)] {
        let broker = broker(|config| config.listeners[0].packet_bytes_max = 200);
        let mut client = client::v5(broker.address(), "c");
        at_once(&mut client, |packets| {
            for (id, bytes) in [(1, 0), (2, 0), (id, bytes), (4, 0)] {
                packets.publish_raw(2, "t", id, &vec![0; bytes]).unwrap();
            }
        });
        assert_eq!(client.read_until_closed().unwrap(), Some(code));
        forwarded(&broker, 2, 2);
    }
}

#[test]
fn batch_with_mixed_payload_sizes_is_forwarded_in_order() {
    let broker = broker(|_| {});
    let mut client = client::v5(broker.address(), "c");
    let sizes = [3_000, 1, 0, 0, 2_040, 2_047, 2_048, 5, 70_000, 6, 7];
    at_once(&mut client, |it| {
        sizes.iter().for_each(|size| it.publish_raw(0, "t", 0, &vec![7; *size]).unwrap())
    });
    let messages = forwarded(&broker, 2, sizes.len());
    assert_eq!(Vec::from_iter(messages.iter().map(|it| it.payload.len())), sizes);
}

#[test]
fn last_of_several_retained_publishes_in_one_read_is_stored() {
    let broker = broker(|_| {});
    let mut client = client::v5(broker.address(), "c");
    publish_all(&mut client, 3, 1..=5);
    (1..=5).for_each(|id| assert_eq!(client.read_ack(4).unwrap().id, id));
    client.try_subscribe("t", 0).unwrap();
    assert_eq!(client.read_publish().unwrap().payload, [0, 5]);
}

#[test]
fn local_subscribers_get_every_message_of_a_batch_that_also_goes_to_a_peer() {
    for (filter, workers) in [("t", 1), ("t", 2), ("$share/g/t", 2)] {
        let broker = broker(|config| config.workers = workers);
        let mut subscriber = client::v5(broker.address(), "s");
        subscriber.try_subscribe(filter, 0).unwrap();
        let mut client = client::v5(broker.address(), "c");
        publish_all(&mut client, 0, 1..=5);
        (1..=5)
            .for_each(|number| assert_eq!(subscriber.read_publish().unwrap().payload, [0, number]));
        assert_eq!(numbers(&forwarded(&broker, 2, 5)), [1, 2, 3, 4, 5]);
    }
}

#[test]
fn messages_for_a_shared_group_on_a_peer_are_forwarded_individually() {
    let broker = broker(|_| {});
    broker.node.add_member(3, "g", "t");
    let mut client = client::v5(broker.address(), "c");
    publish_all(&mut client, 2, 1..=3);
    assert_eq!(forwarded(&broker, 2, 3), forwarded(&broker, 3, 3));
    assert_eq!(*broker.outside.bursts.lock(), [1, 1, 1, 3]);
}

/// Passes bursts with these topics to the broker as if from a peer, and returns each message's
/// outcome. The payloads count up from 0.
fn from_peer(broker: &TestBroker, lane: u64, qos: QoS, bursts: &[&[&str]]) -> Vec<Outcome> {
    let (like, mut count) = (numbered(0), 0);
    let mut message = |topic: &&str| {
        let Message { id, payload, .. } = numbered(count);
        count += 1;
        Message { id, payload, qos, topic: topic.parse().unwrap(), ..like.clone() }
    };
    let burst = |topics: &&[&str]| {
        let (first, mut rest) = (message(&topics[0]), BurstWriter::default());
        assert!(topics[1..].iter().all(|topic| rest.push(&first, &message(topic))));
        let rest = (rest.count() > 0).then(|| Box::new(rest.into()));
        PeerMessage { rest, ..PeerMessage::plain(&first, lane).unwrap() }
    };
    let (reply, answer) = std::sync::mpsc::channel();
    let done = Done::new(move |outcomes| reply.send(outcomes).unwrap());
    broker.home.receive_peer(
        (2, &mut Default::default()),
        bursts.iter().map(burst).collect(),
        done,
    );
    let outcomes = answer.recv_timeout(std::time::Duration::from_secs(10)).unwrap().unwrap();
    (0..count.into()).map(|index| outcomes.get(index)).collect()
}

#[test]
fn bursts_and_single_messages_from_a_peer_stay_in_order_on_any_worker() {
    let bursts: [&[&str]; 5] =
        [&["a"], &["a", "b", "b", "a"], &["b"], &["a", "x", "b"], &["b", "b"]];
    for (workers, lane) in [(1, 0), (2, 0), (2, 1)] {
        let broker = TestBroker::with(|config| config.workers = workers);
        let mut client = client::v5(broker.address(), "c");
        client.try_subscribe("a", 0).unwrap();
        client.try_subscribe("b", 1).unwrap();
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            let outcomes = from_peer(&broker, lane, qos, &bursts);
            for ((number, topic), outcome) in (0..).zip(bursts.concat()).zip(outcomes) {
                if topic == "x" {
                    assert!(outcome == Outcome::NoSubscribers || qos == QoS::AtMostOnce);
                    continue;
                }
                let got = client.read_publish().unwrap();
                let qos = if topic == "a" { 0 } else { qos.as_u8() };
                assert_eq!((&*got.topic, got.payload[1], got.qos), (topic, number, qos));
                assert_eq!(outcome, Outcome::Held);
            }
            client.expect_idle().unwrap();
        }
    }
}

#[test]
fn queue_filling_up_mid_burst_refuses_only_the_remaining_messages() {
    for lane in [0, 1] {
        let broker = TestBroker::with(|config| {
            (config.limits.inbox_messages_max, config.limits.spill_messages_max) = (3, 0);
            config.limits.overflow = Overflow::DropNewest;
        });
        let mut client = client::dial(broker.address(), V5);
        client.handshake(&client::resume("c", 600)).unwrap();
        client.try_subscribe("t", 1).unwrap();
        client.send_packet(0xe0, &[]).unwrap();
        client.read_until_closed().unwrap();
        let (held, full) = (Outcome::Held, Outcome::Refused(0x97.into()));
        let outcomes = from_peer(&broker, lane, QoS::AtLeastOnce, &[&["t"; 5]]);
        assert_eq!(outcomes, [held, held, held, full, full]);
    }
}

#[test]
fn connected_subscriber_gets_all_messages_of_bursts_that_exceed_its_inbox() {
    for lane in [0, 1] {
        let broker = TestBroker::with(|config| config.limits.inbox_messages_max = 600);
        let mut client = client::v5(broker.address(), "c");
        client.try_subscribe("t", 0).unwrap();
        from_peer(&broker, lane, QoS::AtMostOnce, &[&["t"; 250][..]; 3]);
        (0..750_u16)
            .for_each(|it| assert_eq!(client.read_publish().unwrap().payload, it.to_be_bytes()));
    }
}
