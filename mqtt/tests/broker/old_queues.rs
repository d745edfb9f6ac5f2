//! The queues in a journal that was set aside reach the sessions that have continued without it.

use spanmq_mqtt::config::{BrokerConfig, Durability};
use spanmq_mqtt::{HomeJournal, OldQueues};
use spanmq_test_client::Version::V5;

use crate::support::{OneNode, TestBroker, block_on, client, eventually};

const MESSAGES: u16 = 2_500;

fn offline_session(broker: &TestBroker) {
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::resume("keeper", 600)).unwrap();
    client.try_subscribe("t", 1).unwrap();
    drop(client);
    eventually("the client is gone", || broker.handle.metrics().clients.get() == 0);
}

#[test]
fn long_old_queue_arrives_in_order_in_several_batches() {
    let dir = tempfile::tempdir().unwrap();
    let durable = |config: &mut BrokerConfig| config.store.durability = Durability::Local;
    let former = TestBroker::in_dir(OneNode::new(), dir.path(), durable).unwrap();
    offline_session(&former);
    let mut publisher = client::v5(former.address(), "pub");
    for number in 0..MESSAGES {
        publisher.publish_raw(2, "t", 1, &number.to_be_bytes()).unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
    }
    drop(former);

    let queues = OldQueues::read(HomeJournal::open_files(dir.path()).unwrap().reader()).unwrap();
    let (mut entries, name) = (queues.entries("keeper"), "keeper".into());
    let next = TestBroker::with(|config| config.limits.inbox_messages_max = 10_000);
    let first = queues.batch(&name, &entries).unwrap().1;
    assert!(!block_on(next.handle.take_old_queue(&first)), "the session is not there");
    offline_session(&next);
    while !entries.is_empty() {
        let (count, batch) = queues.batch(&name, &entries).unwrap();
        assert!(count < MESSAGES.into() && block_on(next.handle.take_old_queue(&batch)));
        entries.drain(..count);
    }
    let mut client = client::dial(next.address(), V5);
    client.handshake(&client::resume("keeper", 600)).unwrap();
    for number in 0..MESSAGES {
        let publish = client.read_publish().unwrap();
        assert_eq!(publish.payload, number.to_be_bytes());
        client.ack(4, publish.id).unwrap();
    }
}
