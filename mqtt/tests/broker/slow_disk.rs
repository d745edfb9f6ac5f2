//! Retained replays while the disk with their payloads is stalled.

use std::sync::mpsc;

use spanmq_test_client::Version::V5;
use spanmq_test_client::{Packet, unsubscribe};

use crate::support::{TestBroker, client};

#[test]
fn stalled_disk_read_delays_only_the_retained_message_and_a_later_unsuback() {
    let (broker, (disk, reads)) = (TestBroker::start(), mpsc::channel());
    broker.node.disk.set(disk).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_retained("kept", &[7; 1_000], 1).unwrap();
    let mut reader = client::v5(broker.address(), "reader");
    reader.try_subscribe("kept", 0).unwrap();
    let read = reads.recv().unwrap();
    reader.send(&unsubscribe(V5, 9, &[b"barrier"])).unwrap();
    reader.expect_idle().unwrap();
    read();
    reads.recv().unwrap()();
    assert_eq!(reader.read_publish().unwrap().payload, [7; 1_000]);
    assert!(matches!(reader.read().unwrap(), Packet::UnsubAck { id: 9, .. }));
}
