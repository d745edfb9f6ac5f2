//! Sessions that move between workers under load lose, duplicate and reorder no messages (P1–P3
//! within one node).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use spanmq_mqtt::ports::StoredWrite;
use spanmq_test_client::Version::V5;
use spanmq_test_client::{Client, Property};

use crate::support::{TestBroker, block_on, client};

#[test]
fn a_client_that_reconnects_all_the_time_gets_each_message_once_and_in_order() {
    let broker = broker_with_long_queues();
    let address = broker.address();
    let mut client = client::dial(address, V5);
    client.handshake(&client::resume("nomad", 600)).unwrap();
    client.try_subscribe("t/#", 1).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let publishers: Vec<_> = (0..2u8)
        .map(|n| {
            let stop = stop.clone();
            std::thread::spawn(move || {
                let mut publisher = client::v5(address, &format!("pub{n}"));
                let mut count = 0u32;
                while !stop.load(Ordering::SeqCst) {
                    publisher.publish_raw(2, &format!("t/{n}"), 1, &count.to_be_bytes()).unwrap();
                    assert_eq!(publisher.read_ack(4).unwrap().code, 0, "message {count} of {n}");
                    count += 1;
                }
                count
            })
        })
        .collect();
    let mut next = [0u32; 2];
    let take = |client: &mut Client, next: &mut [u32; 2]| {
        let publish = client.read_publish().unwrap();
        client.ack(4, publish.id).unwrap();
        let from = usize::from(publish.topic.as_bytes()[2] - b'0');
        let count = u32::from_be_bytes(publish.payload.try_into().unwrap());
        if count < next[from] {
            assert!(publish.dup, "message {count} of {from} came twice");
        } else {
            assert_eq!(count, next[from], "of {from}");
            next[from] += 1;
        }
    };
    for round in 0..40 {
        for _ in 0..20 {
            take(&mut client, &mut next);
        }
        if round % 2 == 0 {
            drop(client);
        }
        client = client::dial(address, V5);
        let connack = client.handshake(&client::resume("nomad", 600)).unwrap();
        assert_eq!(connack.outcome(), (true, 0), "round {round}");
    }
    stop.store(true, Ordering::SeqCst);
    let sent: Vec<u32> = publishers.into_iter().map(|thread| thread.join().unwrap()).collect();
    while next[..] != sent[..] {
        take(&mut client, &mut next);
    }
    assert_eq!(broker.handle.metrics().closed_panic.get(), 0);
}

#[test]
fn session_gets_no_correction_for_a_value_that_it_got_on_another_worker() {
    let broker = TestBroker::start();
    let connect = || {
        let mut client = client::dial(broker.address(), V5);
        client.handshake(&client::resume("nomad", 600)).unwrap();
        client
    };
    let writers = Vec::from_iter((0..8).map(|n| client::v5(broker.address(), &format!("w{n}"))));
    let mut nomad = connect();
    nomad.try_subscribe("t", 0).unwrap();
    for (n, mut writer) in (0u8..).zip(writers) {
        let id = writer.send_publish("t", &[n], 1, true, &[]).unwrap();
        assert_eq!(writer.finish_publish(id, 1).unwrap(), 0);
        assert_eq!(nomad.payload().unwrap(), [n]);
        // Its SUBACK shows that the routes of the last move are visible.
        nomad.try_subscribe(&format!("other/{n}"), 0).unwrap();
        let (topic, at_ms, revision) = ("t".into(), 0, 0);
        let write = StoredWrite {
            topic,
            at_ms,
            revision,
            is_contested: true,
            needs_comparison: false,
            is_fetched: false,
        };
        block_on(broker.handle.retained_stored([write].into()));
        // A worker sends its pending corrections when a session leaves it.
        for _ in 0..3 {
            nomad = connect();
            nomad.expect_silence().unwrap();
        }
    }
    assert_eq!(broker.handle.metrics().retained_corrections.get(), 0);
}

/// The Subscription Identifier of a message that matched one subscription (MQTT 5.0 §3.3.2.3.8).
fn subscription(properties: &[Property]) -> usize {
    let [Property::Variable(0x0b, id)] = properties else { panic!("{properties:?}") };
    *id as usize
}

// [MQTT-4.8.2]: a session with both a plain and a shared subscription gets one copy for each.
#[test]
fn session_moving_between_workers_gets_messages_of_shared_and_plain_subscriptions() {
    let broker = broker_with_long_queues();
    let address = broker.address();
    let mut client = client::dial(address, V5);
    client.handshake(&client::resume("nomad", 600)).unwrap();
    for (id, filter) in [(1, "t"), (2, "$share/g/t")] {
        client.send_subscribe(id, &[(filter, 1)], &[Property::Variable(0x0b, id.into())]).unwrap();
        assert_eq!(client.read_suback().unwrap().id, id);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let publisher = std::thread::spawn({
        let stop = stop.clone();
        move || {
            let mut publisher = client::v5(address, "pub");
            let mut count = 0u32;
            while !stop.load(Ordering::SeqCst) {
                publisher.publish_raw(2, "t", 1, &count.to_be_bytes()).unwrap();
                assert_eq!(publisher.read_ack(4).unwrap().code, 0, "message {count}");
                count += 1;
            }
            count
        }
    });
    let mut got = [BTreeSet::new(), BTreeSet::new()];
    let take = |client: &mut Client, got: &mut [BTreeSet<u32>; 2]| {
        let publish = client.read_publish().unwrap();
        client.ack(4, publish.id).unwrap();
        let count = u32::from_be_bytes(publish.payload.try_into().unwrap());
        let of = subscription(&publish.properties);
        let first = got[of - 1].insert(count);
        assert!(first || publish.dup, "message {count} came twice for subscription {of}");
    };
    for round in 0..60 {
        for _ in 0..20 {
            take(&mut client, &mut got);
        }
        if round % 2 == 0 {
            drop(client);
        }
        client = client::dial(address, V5);
        client.handshake(&client::resume("nomad", 600)).unwrap();
    }
    stop.store(true, Ordering::SeqCst);
    let sent = publisher.join().unwrap();
    // Publish a final message to mark the end of the stream.
    let mut last = client::v5(address, "last");
    last.publish_raw(2, "t", 1, &sent.to_be_bytes()).unwrap();
    assert_eq!(last.read_ack(4).unwrap().code, 0);
    while got.iter().any(|got| !got.contains(&sent)) {
        take(&mut client, &mut got);
    }
    client.expect_idle().unwrap();
    let all: BTreeSet<u32> = (0..=sent).collect();
    for (of, got) in got.iter().enumerate() {
        let missing: Vec<_> = all.difference(got).collect();
        assert!(missing.is_empty(), "subscription {} never got {missing:?}", of + 1);
    }
}

fn broker_with_long_queues() -> TestBroker {
    TestBroker::with(|config| {
        config.workers = 3;
        // Publishers are not slowed down by the subscriber, so its inbox must hold the whole
        // backlog.
        config.limits.inbox_messages_max = 1_000_000;
        config.limits.inbox_bytes_max = 1 << 30;
    })
}
