//! The shares of a node's memory that filters and retained topics may take (L6, decision 90).

use spanmq_mqtt::config::MemoryGauge;
use spanmq_test_client::Client;
use spanmq_test_client::Version::V5;

use crate::support::{TestBroker, client};

/// A session's subscriptions get 1 MiB of this, and long filters and topics 256 KiB each.
const MEMORY_BYTES: u64 = 8 << 20;

fn small_broker() -> (TestBroker, MemoryGauge) {
    let gauge = MemoryGauge::default();
    gauge.set_limit(MEMORY_BYTES);
    (TestBroker::with(|config| config.connections.memory_is_high = gauge.clone()), gauge)
}

fn name(number: usize, length: usize) -> String {
    format!("{number:04}/{}", "x".repeat(length - 5))
}

/// Subscribes to filters of this length until one is refused, and returns how many were granted.
fn granted(client: &mut Client, length: usize) -> usize {
    let is_refused =
        |number: &usize| client.try_subscribe(&name(*number, length), 1).unwrap() == 0x97;
    (0..2_000).find(is_refused).expect("no filter was refused")
}

#[test]
fn filters_of_one_session_end_at_its_share_of_the_memory() {
    let (broker, _) = small_broker();
    let mut faulty = client::v5(broker.address(), "faulty");
    let count = granted(&mut faulty, 1_000);
    assert!((200..300).contains(&count), "{count}");
    assert_eq!(faulty.try_subscribe(&name(0, 1_000), 0).unwrap(), 0, "a known filter is renewed");
    assert_eq!(granted(&mut client::v5(broker.address(), "other"), 1_000), count);
}

#[test]
fn long_filters_of_all_sessions_have_one_share_which_an_ended_session_frees() {
    let (broker, _) = small_broker();
    let mut devices = ["a", "b", "c"].map(|id| client::v5(broker.address(), id));
    let counts = devices.each_mut().map(|device| granted(device, 30_000));
    assert_eq!(counts, [8, 2, 0]);
    assert_eq!(devices[2].try_subscribe("ordinary/#", 1).unwrap(), 1);
    let _clean_start = client::v5(broker.address(), "a");
    assert_eq!(granted(&mut devices[2], 30_000), 8);
}

#[test]
fn consumer_repeats_its_subscriptions_above_the_threshold() {
    let (broker, gauge) = small_broker();
    let mut consumer = client::dial(broker.address(), V5);
    consumer.handshake(&client::resume("consumer", 3_600)).unwrap();
    let mut newcomer = client::v5(broker.address(), "newcomer");
    let count = granted(&mut consumer, 1_000);
    gauge.set(true);
    assert_eq!(granted(&mut consumer, 1_000), count);
    assert_eq!(granted(&mut newcomer, 1_000), 15, "each session may have a few filters");
}

#[test]
fn long_retained_topics_end_at_their_share_of_the_memory() {
    let (broker, _) = small_broker();
    let mut device = client::v5(broker.address(), "device");
    let mut is_retained = |topic: &str, payload: &[u8]| {
        device.publish_raw(3, topic, 1, payload).unwrap();
        device.read_ack(4).unwrap().code < 0x80
    };
    assert_eq!((0..20).find(|number| !is_retained(&name(*number, 30_000), b"x")), Some(9));
    assert!(is_retained("ordinary", b"x") && is_retained(&name(0, 30_000), b"replaced"));
    assert!(is_retained(&name(0, 30_000), b"") && is_retained(&name(9, 30_000), b"x"));
}
