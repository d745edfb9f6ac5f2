//! Several homes in one broker: messages between them, and homes that arrive and leave.

use std::sync::{Arc, Weak};
use std::time::Duration;

use spanmq_mqtt::config::Durability;
use spanmq_mqtt::ports::Done;
use spanmq_mqtt::{HomeHandle, HomeJournal, Mirrors};
use spanmq_session::{Message, Origin, QoS};
use spanmq_test_client::Client;
use spanmq_test_client::Version::V5;
use tempfile::TempDir;

use crate::support::{TestBroker, block_on, client, eventually, open_journal};

const LIMIT: Duration = Duration::from_secs(5);

/// A mirror that confirms nothing.
struct Silent;

impl Mirrors for Silent {
    fn appended(&self, _: u64, _: Vec<&[u8]>) {}

    fn needed_from(&self) -> u64 {
        0
    }

    fn can_take_over(&self) -> bool {
        false
    }
}

/// A broker with home 1, and the folder of home 2, whose offline session `2:sub` subscribes to `t`.
fn with_absent_home() -> (TestBroker, TempDir) {
    let broker = TestBroker::with(|config| config.store.durability = Durability::Local);
    let dir = tempfile::tempdir().unwrap();
    let home = broker.add_home(2, open_journal(dir.path()));
    resume(&broker, "2:sub").try_subscribe("t", 2).unwrap();
    remove(&home);
    (broker, dir)
}

/// Serves home 2, but confirms none of its journal writes.
fn add_unconfirmed(broker: &TestBroker, dir: &TempDir) -> (HomeHandle, Arc<HomeJournal>) {
    let journal = open_journal(dir.path());
    journal.replicate(Weak::<Silent>::new());
    (broker.add_home(2, journal.clone()), journal)
}

fn remove(home: &HomeHandle) {
    home.raise_fence();
    block_on(home.release(None));
    block_on(home.stop(LIMIT));
}

fn resume(broker: &TestBroker, id: &str) -> Client {
    let mut client = client::dial(broker.address(), V5);
    assert_eq!(client.handshake(&client::resume(id, 600)).unwrap().code, 0);
    client
}

/// The payloads that have entered the queues of homes.
fn queued(broker: &TestBroker) -> Vec<Vec<u8>> {
    broker.outside.forwards.lock().iter().map(|(_, it)| it.message.payload.to_vec()).collect()
}

#[test]
fn messages_between_homes_of_a_node_enter_no_queue() {
    let (broker, dir) = with_absent_home();
    let home = broker.add_home(2, open_journal(dir.path()));
    let (mut subscriber, mut publisher) = (resume(&broker, "2:sub"), resume(&broker, "pub"));
    let mut member = resume(&broker, "2:member");
    member.try_subscribe("$share/g/t", 1).unwrap();
    for qos in 0..3 {
        assert_eq!(publisher.publish("t", &[qos], qos).unwrap(), 0);
        assert_eq!(subscriber.payload().unwrap(), [qos]);
        assert_eq!(member.payload().unwrap(), [qos]);
    }
    assert!(queued(&broker).is_empty());
    remove(&home);
}

/// A broker with one worker, and a client in home 2 that subscribes to `filter` with a queue of this size.
fn with_subscriber(filter: &str, queue: u32) -> (TestBroker, Client, (HomeHandle, TempDir)) {
    let broker = TestBroker::with(|config| {
        (config.workers, config.limits.inbox_messages_max) = (1, queue);
        config.store.durability = Durability::Local;
    });
    let dir = tempfile::tempdir().unwrap();
    let home = broker.add_home(2, open_journal(dir.path()));
    let mut subscriber = resume(&broker, "2:sub");
    subscriber.try_subscribe(filter, 0).unwrap();
    (broker, subscriber, (home, dir))
}

/// Publishes `count` numbers to `t` at QoS 0, with one write.
fn publish_numbers(publisher: &mut Client, count: u16) {
    let packet = |[high, low]: [u8; 2]| [0x30, 6, 0, 1, b't', 0, high, low];
    publisher.send(&Vec::from_iter((0..count).map(u16::to_be_bytes).flat_map(packet))).unwrap();
}

fn expect_numbers(subscriber: &mut Client, count: u16) {
    (0..count).for_each(|number| assert_eq!(subscriber.payload().unwrap(), number.to_be_bytes()));
}

#[test]
fn read_with_more_messages_than_a_queue_holds_reaches_a_reading_subscriber() {
    let (broker, mut subscriber, _home) = with_subscriber("t", 1_000);
    let mut publisher = resume(&broker, "pub");
    publish_numbers(&mut publisher, 2_000);
    expect_numbers(&mut subscriber, 2_000);
}

#[test]
fn api_batch_with_more_messages_than_a_queue_holds_reaches_a_reading_subscriber() {
    let (broker, mut subscriber, _home) = with_subscriber("t", 1_000);
    let numbered = |number: u16| {
        let (qos, payload) = (QoS::AtMostOnce, number.to_be_bytes().to_vec().into());
        Arc::new(Message { qos, payload, ..(*crate::links::message("t", Origin::Local)).clone() })
    };
    broker.handle.publish((0..5_000).map(numbered).collect(), Done::ignore());
    expect_numbers(&mut subscriber, 5_000);
}

#[test]
fn qos_0_waits_for_a_full_group_in_another_home() {
    let (broker, mut member, _home) = with_subscriber("$share/g/t", 1);
    let mut publisher = resume(&broker, "pub");
    publish_numbers(&mut publisher, 20);
    expect_numbers(&mut member, 20);
}

#[test]
fn publisher_waits_until_the_other_home_has_confirmed_its_journal() {
    let (broker, dir) = with_absent_home();
    let (_home, journal) = add_unconfirmed(&broker, &dir);
    let mut publisher = resume(&broker, "pub");
    publisher.publish_raw(2, "t", 1, b"x").unwrap();
    publisher.expect_silence().unwrap();
    journal.confirm(u64::MAX);
    assert_eq!(publisher.read_ack(4).unwrap().code, 0);
}

#[test]
fn unconfirmed_messages_go_to_the_next_primary_in_order_and_qos_0_is_not_repeated() {
    let (broker, dir) = with_absent_home();
    let (home, _journal) = add_unconfirmed(&broker, &dir);
    let mut publisher = resume(&broker, "pub");
    for (flags, id, payload) in [(2, 1, b"a"), (0, 0, b"0"), (2, 2, b"b")] {
        publisher.publish_raw(flags, "t", id, payload).unwrap();
    }
    publisher.expect_idle().unwrap();
    remove(&home);
    publisher.publish_raw(2, "t", 3, b"c").unwrap();
    for id in 1..=3 {
        let ack = publisher.read_ack(4).unwrap();
        assert_eq!((ack.id, ack.code), (id, 0));
    }
    assert_eq!(queued(&broker), [b"a", b"b", b"c"]);
}

#[test]
fn messages_for_an_arriving_home_do_not_overtake_its_queue() {
    let (broker, dir) = with_absent_home();
    *broker.outside.draining.lock() = Some(Vec::new());
    let _home = broker.add_home(2, open_journal(dir.path()));
    let (mut subscriber, mut publisher) = (resume(&broker, "2:sub"), resume(&broker, "pub"));
    assert_eq!(publisher.publish("t", b"queued", 1).unwrap(), 0);
    assert_eq!(queued(&broker), [b"queued"]);
    subscriber.expect_idle().unwrap();

    let questions = broker.outside.draining.lock().take().unwrap();
    questions.into_iter().for_each(|it| it.answer(()));
    // A worker that has not repeated its question yet passes one more message to the queue.
    eventually("a direct message", || {
        let before = queued(&broker).len();
        publisher.publish("t", b"direct", 1).unwrap();
        queued(&broker).len() == before
    });
    assert_eq!(subscriber.payload().unwrap(), b"direct");
}

#[test]
fn fenced_home_neither_answers_nor_routes_nor_delays_other_homes() {
    let (broker, dir) = with_absent_home();
    let home = broker.add_home(2, open_journal(dir.path()));
    let mut watcher = client::v5(broker.address(), "watcher");
    watcher.try_subscribe("w", 1).unwrap();
    let mut deposed = client::dial(broker.address(), V5);
    deposed.handshake(&client::resume("2:pub", 600).will("w", b"will", 1, false)).unwrap();
    home.raise_fence();
    deposed.publish_raw(2, "w", 1, b"deposed").unwrap();
    deposed.expect_silence().unwrap();
    remove(&home);
    assert_eq!(resume(&broker, "pub").publish("w", b"served", 1).unwrap(), 0);
    assert_eq!(watcher.payload().unwrap(), b"served");
    watcher.expect_silence().unwrap();
}

#[test]
fn removed_home_leaves_no_sessions_and_disconnects_only_its_own_clients() {
    let (broker, dir) = with_absent_home();
    let mut bystander = resume(&broker, "bystander");
    let home = broker.add_home(2, open_journal(dir.path()));
    let mut subscriber = resume(&broker, "2:sub");
    remove(&home);
    subscriber.read_until_closed().unwrap();
    let metrics = broker.handle.metrics();
    eventually("the sessions are freed", || metrics.sessions.get() == 1);
    assert_eq!((metrics.clients.get(), metrics.subscriptions.get()), (1, 0));
    bystander.expect_idle().unwrap();
}
