//! A successful SUBACK guarantees that the route exists, even if the cluster fails mid-subscribe.

use spanmq_test_client::Client;

use crate::support::node::Step;
use crate::support::{TestBroker, client, eventually};

#[test]
fn both_clients_subscribing_to_a_filter_are_refused_if_adding_its_route_fails() {
    for step in [Step::Propose, Step::Visible] {
        let broker = TestBroker::start();
        let [mut first, mut second] = ["a", "b"].map(|id| client::v5(broker.address(), id));
        assert_eq!(first.try_subscribe("earlier", 0).unwrap(), 0);
        let stalled =
            broker.node.stall(step, || first.send_subscribe(2, &[("t", 0)], &[]).unwrap());
        second.send_subscribe(1, &[("t", 0), ("own", 0)], &[]).unwrap();
        eventually("the route for `own`", || broker.node.route_nodes("own") == [1]);
        drop(stalled);
        assert_eq!(first.read_suback().unwrap().codes, [0x80], "{step:?}");
        assert_eq!(second.read_suback().unwrap().codes, [0x80, 0x80], "{step:?}");

        eventually("a successful retry", || second.try_subscribe("t", 0).unwrap() == 0);
        assert_eq!(broker.node.route_nodes("t"), [1]);
        assert_eq!(broker.node.route_nodes("earlier"), [1]);
        eventually("the refused route's removal", || broker.node.route_nodes("own").is_empty());
    }
}

#[test]
fn pipelined_subscribes_are_throttled_and_all_acknowledged() {
    const SENT: u16 = 3_000;
    let broker = TestBroker::start();
    let mut eager = client::v5(broker.address(), "a");
    assert_eq!(eager.try_subscribe("earlier", 0).unwrap(), 0);
    let stalled =
        broker.node.stall(Step::Propose, || eager.send_subscribe(1, &[("1", 0)], &[]).unwrap());
    for id in 2..=SENT {
        eager.send_subscribe(id, &[(&id.to_string(), 0)], &[]).unwrap();
    }
    let metrics = broker.handle.metrics();
    eventually("throttling", || metrics.subscribes_delayed.get() > 0);
    assert_eq!(metrics.subscriptions.get(), 1 + 1_024);
    drop(stalled);
    for id in 1..=SENT {
        assert_eq!(eager.read_suback().unwrap().id, id);
    }
}

#[test]
fn disconnect_behind_delayed_subscribes_is_handled_before_a_takeover() {
    let broker = TestBroker::start();
    let mut old = client::v5(broker.address(), "a");
    assert_eq!(old.try_subscribe("earlier", 0).unwrap(), 0);
    let _stalled =
        broker.node.stall(Step::Visible, || old.send_subscribe(1, &[("1", 0)], &[]).unwrap());
    for id in 2..=1_024 {
        old.send_subscribe(id, &[(&id.to_string(), 0)], &[]).unwrap();
    }
    // One more SUBSCRIBE, and DISCONNECT.
    old.send(b"\x82\x07\x10\0\0\0\x01t\0\xe0\0").unwrap();
    let metrics = broker.handle.metrics();
    eventually("throttling", || metrics.subscribes_delayed.get() > 0);
    let _new = client::v5(broker.address(), "a");
    assert_eq!(metrics.closed_taken_over.get(), 0);
}

#[test]
fn refused_subscription_is_removed_from_the_directory() {
    let broker = TestBroker::start();
    let mut keeper = Client::connect(broker.address().port(), &client::resume("a", 600)).unwrap().0;
    assert_eq!(keeper.try_subscribe("earlier", 0).unwrap(), 0);
    drop(broker.node.stall(Step::Visible, || keeper.send_subscribe(2, &[("t", 0)], &[]).unwrap()));
    assert_eq!(keeper.read_suback().unwrap().codes, [0x80]);
    eventually("the removal", || broker.node.subscriptions_of("a") == 1);
}
