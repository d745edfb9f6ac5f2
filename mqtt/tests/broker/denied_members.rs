//! Shared groups with members that may not read some messages (`authorization.check_on_delivery`).

use spanmq_mqtt::config::BrokerConfig;
use spanmq_session::{Overflow, SharedStrategy};
use spanmq_test_client::Client;
use spanmq_test_client::Version::V5;

use crate::support::{TestBroker, client, eventually, open_journal};

const NO_SUBSCRIBERS: u8 = 0x10;
const QUOTA_EXCEEDED: u8 = 0x97;

fn broker(change: impl FnOnce(&mut BrokerConfig)) -> TestBroker {
    let broker = TestBroker::with(change);
    broker.rules.check_deliveries();
    broker
}

fn connect(broker: &TestBroker, id: &str, expiry_s: u32) -> Client {
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::resume(id, expiry_s)).unwrap();
    client
}

fn join(broker: &TestBroker, id: &str, expiry_s: u32) -> Client {
    let mut member = connect(broker, id, expiry_s);
    member.subscribe("$share/g/job/#", 1).unwrap();
    member
}

fn leave(broker: &TestBroker, member: Client) {
    let clients = broker.handle.metrics().clients.get();
    drop(member);
    eventually("the disconnect", || broker.handle.metrics().clients.get() < clients);
}

#[test]
fn every_strategy_skips_members_that_may_not_read() {
    use SharedStrategy::{HashClientid, HashTopic, Local, Random, RoundRobin, Sticky};
    for strategy in [RoundRobin, Random, Local, Sticky, HashClientid, HashTopic] {
        let broker = broker(|config| config.shared_strategy = strategy);
        let _guests = ["guest1", "guest2", "guest3"].map(|id| join(&broker, id, 0));
        let mut publisher = client::v5(broker.address(), "publisher");
        assert_eq!(publisher.publish("job/private", b"", 1).unwrap(), NO_SUBSCRIBERS);
        let mut reader = join(&broker, "reader", 0);
        for number in 0..12 {
            let topic = format!("job/private/{number}");
            assert_eq!(publisher.publish(&topic, b"", number % 2).unwrap(), 0);
            assert_eq!(reader.received().unwrap().topic, topic, "{strategy:?}");
        }
    }
}

#[test]
fn denied_message_goes_to_a_member_in_another_home() {
    let (dir, broker) = (tempfile::tempdir().unwrap(), broker(|_| {}));
    let _home = broker.add_home(2, open_journal(dir.path()));
    let (_guest, mut reader) = (join(&broker, "guest", 0), join(&broker, "2:reader", 0));
    let mut publisher = client::v5(broker.address(), "publisher");
    for number in 0..4 {
        assert_eq!(publisher.publish("job/sealed", b"", 1).unwrap(), NO_SUBSCRIBERS);
        assert_eq!(publisher.publish("job/private", &[number], 1).unwrap(), 0);
        assert_eq!(reader.received().unwrap().payload, [number]);
    }
}

#[test]
fn denied_message_is_queued_for_an_offline_member() {
    for workers in [1, 2] {
        let broker = broker(|config| config.workers = workers);
        let (_guest, reader) = (join(&broker, "guest", 0), join(&broker, "reader", 3_600));
        leave(&broker, reader);
        let mut publisher = client::v5(broker.address(), "publisher");
        assert_eq!(publisher.publish("job/private", b"", 1).unwrap(), 0);
        assert_eq!(connect(&broker, "reader", 3_600).received().unwrap().topic, "job/private");
    }
}

#[test]
fn redelivery_skips_members_that_may_not_read() {
    for (workers, expiry_s) in [(1, 0), (1, 3_600), (2, 0), (2, 3_600)] {
        let broker = broker(|config| config.workers = workers);
        let leaver = join(&broker, "leaver", expiry_s);
        let mut publisher = client::v5(broker.address(), "publisher");
        for _ in 0..4 {
            assert_eq!(publisher.publish("job/private", b"", 1).unwrap(), 0);
        }
        let _guests = ["guest1", "guest2", "guest3"].map(|id| join(&broker, id, 0));
        let mut reader = join(&broker, "reader", 0);
        drop(leaver);
        for _ in 0..4 {
            assert_eq!(reader.received().unwrap().topic, "job/private");
        }
    }
}

#[test]
fn unacknowledged_message_stays_if_no_other_member_may_read_it() {
    for workers in [1, 2] {
        let broker = broker(|config| config.workers = workers);
        let (_guest, mut leaver) = (join(&broker, "guest", 0), join(&broker, "leaver", 3_600));
        let mut publisher = client::v5(broker.address(), "publisher");
        assert_eq!(publisher.publish("job/private", b"", 1).unwrap(), 0);
        let first = leaver.received().unwrap();
        leave(&broker, leaver);
        let again = connect(&broker, "leaver", 3_600).received().unwrap();
        assert_eq!(again.topic, first.topic);
        assert!(workers > 1 || again.dup && again.id == first.id);
    }
}

#[test]
fn full_member_holds_up_only_the_messages_that_no_other_may_read() {
    for workers in [1, 2] {
        let broker = broker(|config| {
            config.workers = workers;
            (config.limits.in_flight_max, config.limits.inbox_messages_max) = (1, 1);
            config.limits.overflow = Overflow::DropNewest;
        });
        let (mut guest, _stalled) = (join(&broker, "guest", 0), join(&broker, "reader", 0));
        let mut publisher = client::v5(broker.address(), "publisher");
        for _ in 0..2 {
            assert_eq!(publisher.publish("job/private", b"", 1).unwrap(), 0);
        }
        let topics = ["job/private", "job/private", "job/sealed", "job/public"];
        client::at_once(&mut publisher, |packets| {
            for (id, topic) in (1..).zip(topics) {
                packets.publish_raw(2, topic, id, b"").unwrap();
            }
        });
        assert_eq!(guest.received().unwrap().topic, "job/public");
        let codes = [1, 2, 3, 4].map(|id| publisher.ack_code(4, id).unwrap());
        assert_eq!(codes, [QUOTA_EXCEEDED, QUOTA_EXCEEDED, NO_SUBSCRIBERS, 0]);
    }
}
