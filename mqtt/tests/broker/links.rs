//! Link control topics, authorization of `$` topics, and messages exchanged with peers and links.

use std::sync::Arc;

use spanmq_mqtt::InterestEvent;
use spanmq_mqtt::config::Minority;
use spanmq_mqtt::ports::{
    BUSY, ControlKind, Done, Outcome, Outcomes, PeerMessage, UNREACHABLE, Verdict,
};
use spanmq_session::codec::{BurstRest, BurstWriter};
use spanmq_session::{Message, MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS};
use spanmq_test_client::Version::V5;
use spanmq_test_client::{Ack, Client, Packet, Property};

use crate::support::{TestBroker, block_on, client, eventually};

fn link_client(broker: &TestBroker) -> Client {
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::clean("us-east:routesync:1").user("link")).unwrap();
    client
}

// Link protocol rules W-1 and W-24: control publishes are not routed, and get PUBACK code 0x10.
#[test]
fn link_control_publishes_go_to_the_link_handler_not_to_subscribers() {
    let broker = TestBroker::start();
    let mut spy = link_client(&broker);
    spy.try_subscribe("$LINK/#", 0).unwrap();
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::clean("actor").user("link")).unwrap();
    let list = [Property::Text(0x08, "resp".into()), Property::Binary(0x09, b"id".into())];
    client.publish_raw_with(2, "$LINK/cluster/route/us-east", 1, &list, b"term").unwrap();
    assert_eq!(client.read_ack(4).unwrap().code, 0x10);
    client.publish_raw(5, "$LINK/cluster/msg/us-east", 2, b"record").unwrap();
    assert_eq!(client.read_ack(5).unwrap().code, 0x10);
    client.ack(6, 2).unwrap();
    assert_eq!(client.read_ack(7).unwrap().code, 0);
    client.publish_raw(0, "$LINK/cluster/route/us-east", 0, b"heartbeat").unwrap();
    client.expect_idle().unwrap();
    spy.expect_idle().unwrap();
    let seen = broker.outside.control.lock().clone();
    assert_eq!(seen.len(), 3);
    assert_eq!((seen[0].kind, &*seen[0].cluster), (ControlKind::Route, "us-east"));
    assert_eq!(seen[0].response_topic.as_deref(), Some("resp"));
    assert_eq!(seen[0].correlation_data.as_deref(), Some(&b"id"[..]));
    assert_eq!((seen[1].kind, &seen[1].payload[..]), (ControlKind::Msg, &b"record"[..]));
    drop(client);
    eventually("the close notification", || broker.outside.closed.lock().len() == 1);
}

#[test]
fn puback_for_several_link_messages_in_one_publish_can_carry_a_reason_code_for_each() {
    let broker = TestBroker::start();
    let codes = ("spanmq-link-codes", "0*2,151".to_owned());
    *broker.outside.verdict.lock() = Some(Verdict::AckWith(codes));
    let mut client = link_client(&broker);
    client.publish_raw(2, "$LINK/cluster/msg/us-east", 1, b"bundle").unwrap();
    let ack = client.read_ack(4).unwrap();
    let codes = Property::User("spanmq-link-codes".into(), "0*2,151".into());
    assert_eq!(ack, Ack { id: 1, code: 0, properties: vec![codes] });
}

// Link protocol rule W-25: a protocol error closes the connection without a PUBACK.
#[test]
fn a_protocol_error_of_a_link_ends_its_connection_without_puback() {
    let broker = TestBroker::start();
    *broker.outside.verdict.lock() = Some(Verdict::Disconnect(0x83.into()));
    let mut client = link_client(&broker);
    client.publish_raw(2, "$LINK/cluster/route/us-east", 1, b"garbage").unwrap();
    let packet = client.read().unwrap();
    assert!(matches!(packet, Packet::Disconnect { code: 0x83, .. }), "{packet:?}");
}

// Access rules A4 and A-6: `$SYS` and `$LINK` topics are closed to ordinary clients.
#[test]
fn ordinary_clients_are_denied_reserved_dollar_topics() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    for topic in ["$LINK/cluster/route/x", "$LINK/cluster/msg/x", "$SYS/x", "$LINK/y"] {
        client.publish_raw(2, topic, 1, b"").unwrap();
        assert_eq!(client.read_ack(4).unwrap().code, 0x87, "{topic}");
    }
    for filter in ["$LINK/#", "$share/g/$LINK/cluster/resp/+/+", "secret/#", "$share/g/secret"] {
        assert_eq!(client.try_subscribe(filter, 0).unwrap(), 0x87, "{filter}");
    }
    assert!(broker.outside.control.lock().is_empty());
    assert_eq!(broker.handle.metrics().subscriptions.get(), 0, "a refused filter is not stored");
    let mut old = client::v3(broker.address(), "old");
    old.publish_raw(2, "secret/x", 1, b"").unwrap();
    assert_eq!(old.read_ack(4).unwrap().id, 1, "3.1.1 gets a plain PUBACK");
}

#[test]
fn acl_change_invalidates_the_cached_authorization_of_a_topic() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    for id in 1..3 {
        client.publish_raw(2, "closed", id, b"").unwrap();
        assert_eq!(client.read_ack(4).unwrap().code, 0x10);
    }
    broker.rules.change();
    client.publish_raw(2, "closed", 3, b"").unwrap();
    assert_eq!(client.read_ack(4).unwrap().code, 0x87);
}

#[test]
fn topic_alias_does_not_inherit_the_authorization_of_the_previous_topic() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    let (allowed, denied) = (0x10, 0x87);
    let publishes = [
        ("secret/x", Some(1), denied),
        ("open", None, allowed),
        ("", Some(1), denied),
        ("open", Some(2), allowed),
        ("", Some(2), allowed),
        ("secret/x", Some(2), denied),
        ("open", None, allowed),
        ("", Some(2), denied),
    ];
    for (id, (topic, alias, code)) in (1..).zip(publishes) {
        let alias = alias.map(|alias| Property::Two(0x23, alias));
        client.publish_raw_with(2, topic, id, alias.as_slice(), b"").unwrap();
        assert_eq!(client.read_ack(4).unwrap().code, code, "publish {id}");
    }
}

pub(crate) fn message(topic: &str, origin: Origin) -> Arc<Message> {
    Arc::new(Message {
        id: MessageId([9; 16]),
        topic: topic.parse().unwrap(),
        payload: "p".into(),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: Properties::default().into(),
        from: "remote".into(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: 0,
        received: spanmq_clock::Instant::now(),
        origin,
        link_wait_s: 0,
        repeated: false,
    })
}

fn answer<T: Send + 'static>(send: impl FnOnce(Done<T>)) -> T {
    let (reply, answer) = std::sync::mpsc::channel();
    send(Done::new(move |value: Option<T>| reply.send(value).unwrap()));
    answer.recv_timeout(std::time::Duration::from_secs(10)).unwrap().unwrap()
}

// Link protocol rule W-24: the outcome of a link's message says whether it had a subscriber.
#[test]
fn messages_from_a_link_are_delivered_and_their_outcomes_reported() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("t/+", 1).unwrap();
    let link = Origin::Link("us-east".into());
    let batch = vec![message("t/1", link.clone()), message("nobody", link)];
    let outcomes = answer(|done| broker.handle.publish(batch, done));
    assert_eq!(outcomes, Outcomes::Each(vec![Outcome::Held, Outcome::NoSubscribers]));
    assert_eq!(client.read_publish().unwrap().topic, "t/1");
}

#[test]
fn peer_batch_from_several_publishers_reaches_local_sessions() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("#", 0).unwrap();
    client.send_subscribe(2, &[("$share/g/s", 0)], &[]).unwrap();
    client.read_suback().unwrap();
    let forward = |lane, plain, topic: &str| PeerMessage {
        plain,
        groups: if plain { vec![] } else { vec![("g".into(), "s".into())] },
        ..PeerMessage::plain(&message(topic, Origin::Local), lane).unwrap()
    };
    let batch = vec![forward(1, true, "a"), forward(2, true, "b"), forward(2, false, "s")];
    let outcomes =
        answer(|done| broker.home.receive_peer((2, &mut Default::default()), batch, done));
    assert!((0..3).all(|index| outcomes.get(index) == Outcome::Held));
    let mut topics: Vec<_> = (0..3).map(|_| client.read_publish().unwrap().topic).collect();
    topics.sort_unstable();
    assert_eq!(topics, ["a", "b", "s"]);
    assert!(broker.outside.forwards.lock().is_empty(), "never forwarded again");
}

/// Publishes one message for the shared group `g`, to which peers respond with `outcomes`. Returns
/// the PUBACK code and the nodes that were sent the message, each with whether a member on another
/// node could take it instead.
fn offer(broker: &TestBroker, outcomes: &[Outcome]) -> (u8, Vec<(u64, bool)>) {
    broker.outside.outcomes.lock().extend(outcomes);
    broker.outside.forwards.lock().clear();
    let mut publisher = client::v5(broker.address(), "pub");
    publisher.publish_raw(2, "s", 1, b"x").unwrap();
    let code = publisher.read_ack(4).unwrap().code;
    assert!(broker.outside.outcomes.lock().is_empty(), "all outcomes were used");
    let forwards = broker.outside.forwards.lock();
    (code, forwards.iter().map(|(node, forward)| (*node, forward.elsewhere)).collect())
}

// docs/guarantees.md: a shared-group message that no reachable member accepts is kept for a member
// on an unreachable node.
#[test]
fn shared_message_tries_each_node_and_is_then_kept_for_an_unreachable_one() {
    let broker = TestBroker::start();
    for node in [2, 3] {
        broker.node.add_member(node, "g", "s");
    }
    let (full, away) = (Outcome::Refused(0x97.into()), Outcome::Refused(UNREACHABLE));
    let (code, asked) = offer(&broker, &[full, Outcome::Held]);
    assert_eq!((code, asked.len()), (0, 2), "{asked:?}");
    assert_ne!(asked[0].0, asked[1].0);
    let (code, asked) = offer(&broker, &[full, full, Outcome::Held]);
    assert_eq!((code, asked.len()), (0, 3), "taken beyond a base size: {asked:?}");
    let (code, asked) = offer(&broker, &[full; 4]);
    assert_eq!((code, asked.len()), (0, 4), "dropped and counted by the group: {asked:?}");
    let (code, asked) = offer(&broker, &[full, Outcome::Refused(BUSY)]);
    assert_eq!((code, asked.len()), (0x97, 2), "a full disk refuses the publish: {asked:?}");
    let (code, asked) = offer(&broker, &[away, full, full, full, Outcome::Held]);
    assert_eq!((code, asked.len()), (0, 5), "{asked:?}");
    assert_eq!(asked[4], (asked[0].0, false), "kept for the unreachable node");
    assert!(asked[0].1 && asked[1].1);

    // Add a local member, which takes the messages that the other nodes refuse.
    let mut member = client::v5(broker.address(), "member");
    member.try_subscribe("$share/g/s", 1).unwrap();
    for _ in 0..6 {
        broker.outside.outcomes.lock().clear();
        broker.outside.outcomes.lock().extend([away, away]);
        let mut publisher = client::v5(broker.address(), "pub");
        publisher.publish_raw(2, "s", 1, b"x").unwrap();
        assert_eq!(publisher.read_ack(4).unwrap().code, 0);
        let publish = member.read_publish().unwrap();
        member.ack(4, publish.id).unwrap();
    }
}

// On `NoSubscribers`, the publisher's node picks another member of the group (docs/guarantees.md).
#[test]
fn message_waiting_for_a_full_group_reports_no_subscribers_when_its_last_member_leaves() {
    let broker = TestBroker::with(|config| {
        config.limits.inbox_messages_max = 1;
        config.limits.in_flight_max = 1;
    });
    let mut member = client::v5(broker.address(), "member");
    member.try_subscribe("$share/g/s", 1).unwrap();
    let forward = |lane| PeerMessage {
        plain: false,
        groups: vec![("g".into(), "s".into())],
        ..PeerMessage::plain(&message("s", Origin::Local), lane).unwrap()
    };
    let (sender, receiver) = std::sync::mpsc::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| sender.send(outcomes).unwrap());
    broker.home.receive_peer((2, &mut Default::default()), (0..4).map(forward).collect(), done);
    // Wait for the first message. By then all four have been routed, because that happens in one
    // tick.
    member.read_publish().unwrap();
    drop(member);
    let outcomes = receiver.recv().unwrap().unwrap();
    assert_eq!((outcomes.get(0), outcomes.get(3)), (Outcome::Held, Outcome::NoSubscribers));
}

#[test]
fn qos_0_from_a_peer_waits_for_a_full_member_although_the_group_has_members_elsewhere() {
    let broker = TestBroker::with(|config| config.limits.inbox_messages_max = 1);
    broker.node.add_member(2, "g", "s");
    let mut member = client::v5(broker.address(), "member");
    member.try_subscribe("$share/g/s", 0).unwrap();
    let forward = |number: u8| {
        let (qos, payload) = (QoS::AtMostOnce, vec![number].into());
        let message = Message { qos, payload, ..(*message("s", Origin::Local)).clone() };
        let groups = vec![("g".into(), "s".into())];
        PeerMessage { plain: false, groups, ..PeerMessage::plain(&message, 0).unwrap() }
    };
    let forwards = (0..20).map(forward).collect();
    broker.home.receive_peer((2, &mut Default::default()), forwards, Done::new(drop));
    (0..20).for_each(|number| assert_eq!(member.payload().unwrap(), [number]));
}

// A peer's message that cannot be decoded is refused with 0x99, and the others are delivered.
#[test]
fn undecodable_message_from_a_peer_does_not_affect_the_rest_of_its_batch() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("a", 1).unwrap();
    let good = PeerMessage::plain(&message("a", Origin::Local), 0).unwrap();
    let cut = PeerMessage { record: good.record.slice(..20), ..good.clone() };
    let outcomes = answer(|done| {
        broker.home.receive_peer((2, &mut Default::default()), vec![cut, good], done)
    });
    assert_eq!((outcomes.get(0), outcomes.get(1)), (Outcome::Refused(0x99.into()), Outcome::Held));
    assert_eq!(client.read_publish().unwrap().topic, "a");
}

#[test]
fn each_message_gets_its_own_outcome_even_in_a_truncated_burst() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("a", 1).unwrap();
    let first = Message::clone(&message("a", Origin::Local));
    let later = ["b", "a"].map(|topic| Message { topic: topic.parse().unwrap(), ..first.clone() });
    let mut rest = BurstWriter::default();
    assert!(later.iter().all(|message| rest.push(&first, message)));
    let BurstRest { count, bytes } = rest.into();
    let burst = |lane, count| PeerMessage {
        rest: Some(Box::new(BurstRest { count, bytes: bytes.clone() })),
        ..PeerMessage::plain(&first, lane).unwrap()
    };
    let batch = vec![burst(0, count + 2), burst(1, count)];
    let outcomes =
        answer(|done| broker.home.receive_peer((2, &mut Default::default()), batch, done));
    let (held, nobody, unread) =
        (Outcome::Held, Outcome::NoSubscribers, Outcome::Refused(0x99.into()));
    let expected = [held, nobody, held, unread, unread, held, nobody, held];
    assert_eq!(std::array::from_fn(|index| outcomes.get(index)), expected);
    (0..4).for_each(|_| assert_eq!(client.read_publish().unwrap().topic, "a"));
    client.expect_idle().unwrap();
}

#[test]
fn links_are_told_this_nodes_subscribed_filters_and_later_changes() {
    let broker = TestBroker::start();
    let mut one = client::v5(broker.address(), "one");
    one.try_subscribe("a/#", 0).unwrap();
    let mut interest = broker.handle.local_interest();
    let first = block_on(interest.next());
    assert_eq!(first, InterestEvent::Snapshot(vec!["a/#".parse().unwrap()]));
    let mut two = client::v5(broker.address(), "two");
    two.try_subscribe("a/#", 0).unwrap();
    two.try_subscribe("$share/g/b", 0).unwrap();
    let InterestEvent::Changes(changes) = block_on(interest.next()) else { panic!() };
    assert_eq!(changes.len(), 1);
    assert_eq!((changes[0].filter.to_string().as_str(), changes[0].wanted), ("$share/g/b", true));
    drop((one, two));
    eventually("the route's removal", || broker.node.route_nodes("a/#").is_empty());
}

// docs/guarantees.md: a node without quorum refuses connects and subscriptions, but routes QoS 0.
#[test]
fn without_quorum_connects_and_subscriptions_are_refused_and_qos_0_flows() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("t", 0).unwrap();
    broker.node.quorum.store(false, std::sync::atomic::Ordering::SeqCst);
    assert_eq!(client.try_subscribe("u", 0).unwrap(), 0x80);
    let mut other = client::dial(broker.address(), V5);
    assert_eq!(other.handshake(&client::clean("other")).unwrap().outcome(), (false, 0x88));
    client.publish_raw(0, "t", 0, b"flows").unwrap();
    assert_eq!(client.read_publish().unwrap().payload, b"flows");
    broker.node.quorum.store(true, std::sync::atomic::Ordering::SeqCst);
    eventually("routes are announced again", || {
        client.try_subscribe("u", 0).unwrap() == 0 && broker.node.route_nodes("u") == [1]
    });
}

// P5: the cluster declared a stalled node dead and removed its routes, and the node does not know
// yet.
#[test]
fn node_declared_dead_reannounces_its_routes_before_the_next_suback() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("old", 0).unwrap();
    broker.node.collect_routes(1);
    assert!(broker.node.route_nodes("old").is_empty());
    assert_eq!(client.try_subscribe("new", 0).unwrap(), 0, "granted, not refused");
    assert_eq!(
        (broker.node.route_nodes("old"), broker.node.route_nodes("new")),
        (vec![1], vec![1])
    );
}

// docs/guarantees.md: a node checks its lease before it acknowledges a publish.
#[test]
fn without_a_lease_qos_1_publishes_are_delayed_and_keep_their_order() {
    let broker = TestBroker::start();
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("t", 1).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    broker.node.lease.store(false, std::sync::atomic::Ordering::SeqCst);
    publisher.publish_raw(2, "t", 1, b"1").unwrap();
    publisher.publish_raw(0, "t", 0, b"0").unwrap();
    assert_eq!(client.read_publish().unwrap().payload, b"0", "QoS 0 flows");
    publisher.expect_idle().unwrap();
    broker.node.lease.store(true, std::sync::atomic::Ordering::SeqCst);
    publisher.publish_raw(2, "t", 2, b"2").unwrap();
    assert_eq!((publisher.read_ack(4).unwrap().id, publisher.read_ack(4).unwrap().id), (1, 2));
    assert_eq!(client.read_publish().unwrap().payload, b"1");
    assert_eq!(client.read_publish().unwrap().payload, b"2");
    broker.node.lease.store(false, std::sync::atomic::Ordering::SeqCst);
    publisher.publish_raw(2, "t", 3, b"3").unwrap();
    assert_eq!(
        publisher.read_ack(4).unwrap().code,
        0,
        "the last known routes apply after a second"
    );
}

// docs/guarantees.md: `cluster.minority = strict` refuses a publish instead of using stale routes.
#[test]
fn without_a_lease_a_node_in_strict_minority_mode_refuses_qos_1() {
    let broker = TestBroker::with(|config| config.minority = Minority::Strict);
    let mut client = client::v5(broker.address(), "c");
    client.try_subscribe("t", 1).unwrap();
    let mut publisher = client::v5(broker.address(), "pub");
    broker.node.lease.store(false, std::sync::atomic::Ordering::SeqCst);
    publisher.publish_raw(2, "t", 1, b"1").unwrap();
    assert_eq!(publisher.read_ack(4).unwrap().code, 0x83);
    client.expect_idle().unwrap();
    publisher.publish_raw(0, "t", 0, b"0").unwrap();
    assert_eq!(client.read_publish().unwrap().payload, b"0", "QoS 0 flows");
}

// L11 (panic isolation)
#[test]
fn panic_while_handling_a_connection_closes_only_that_connection() {
    let broker = TestBroker::start();
    let mut bystander = client::v5(broker.address(), "bystander");
    bystander.try_subscribe("t", 0).unwrap();
    for _ in 0..4 {
        let mut client = client::v5(broker.address(), "victim");
        client.try_subscribe("t", 1).unwrap();
        client.publish_raw(2, "panic", 1, b"").unwrap();
        client.read_until_closed().unwrap();
    }
    assert_eq!(broker.handle.metrics().closed_panic.get(), 4);
    bystander.publish_raw(0, "t", 0, b"fine").unwrap();
    assert_eq!(bystander.read_publish().unwrap().payload, b"fine");
    eventually("their sessions are gone", || broker.handle.metrics().sessions.get() == 1);
}
