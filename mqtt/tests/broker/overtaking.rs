//! Messages from a peer that follow one which a session has refused for lack of disk space.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use spanmq_mqtt::PeerPass;
use spanmq_mqtt::config::Durability;
use spanmq_mqtt::ports::{BUSY, Done, NO_SPACE, Outcome, Outcomes, PeerMessage};
use spanmq_segment::{DiskSpace, DiskUsage};
use spanmq_test_client::Version::V5;

use crate::support::forward::forward;
use crate::support::{TestBroker, client};

const CAPACITY: u64 = 1 << 40;

/// Delivers the numbered messages as one batch from `node`, whose number selects the routing worker.
fn deliver(broker: &TestBroker, node: u64, pass: &PeerPass, numbers: &[u16]) -> Outcomes {
    let message = |number: &u16| PeerMessage { pass: Some(pass.id()), ..forward(*number, 0) };
    let (reply, answer) = std::sync::mpsc::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| reply.send(outcomes).unwrap());
    let batch = numbers.iter().map(message).collect();
    broker.home.receive_peer((node, &mut Default::default()), batch, done);
    answer.recv_timeout(Duration::from_secs(10)).unwrap().unwrap()
}

#[test]
fn session_that_has_refused_a_message_takes_no_later_one_of_that_pass() {
    let free = Arc::new(AtomicU64::new(CAPACITY));
    let probed = free.clone();
    let probe = move || Some(DiskUsage { capacity: CAPACITY, free: probed.load(Ordering::SeqCst) });
    let space = DiskSpace::new(Some(1 << 30), probe);
    let set_free = |bytes| {
        free.store(bytes, Ordering::SeqCst);
        space.measure().unwrap();
    };
    let broker = TestBroker::with(|config| {
        (config.store.durability, config.store.space) = (Durability::Local, space.clone());
    });
    let mut keeper = client::dial(broker.address(), V5);
    keeper.handshake(&client::resume("keeper", 600)).unwrap();
    keeper.try_subscribe("t", 1).unwrap();
    let refused = |code| Outcomes::All(Outcome::Refused(code));
    // One of the two nodes is read by the session's worker, and the other is not.
    for (node, first) in [(2, 10), (3, 20)] {
        let pass = broker.home.begin_pass();
        set_free(0);
        assert_eq!(deliver(&broker, node, &pass, &[first]), refused(NO_SPACE));
        set_free(CAPACITY);
        assert_eq!(deliver(&broker, node, &pass, &[first + 1]), refused(BUSY));
        assert_eq!(deliver(&broker, node, &pass, &[first + 2, first + 3]), refused(BUSY));
        let all = Vec::from_iter(first..first + 4);
        assert_eq!(deliver(&broker, node, &pass.successor(), &all), Outcomes::All(Outcome::Held));
        for number in all {
            assert_eq!(keeper.payload().unwrap(), number.to_be_bytes());
        }
    }
}
