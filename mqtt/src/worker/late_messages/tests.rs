use spanmq_clock::Instant;
use spanmq_session::{
    MessageId, Origin, Properties, ProtocolVersion, Publisher, QoS, RetainHandling,
    SubscriptionOptions,
};

use super::*;

fn message(topic: &str, number: u8) -> Arc<Message> {
    Arc::new(Message {
        id: MessageId([number; 16]),
        topic: topic.parse().unwrap(),
        payload: "p".into(),
        qos: QoS::ExactlyOnce,
        retain: false,
        properties: Properties::default().into(),
        from: "publisher".into(),
        publisher: Publisher { username: None, peer: None, version: ProtocolVersion::V5 },
        timestamp_ms: 0,
        received: Instant::now(),
        origin: Origin::Local,
        repeated: false,
    })
}

fn wants(filters: &[&str]) -> Subscriptions {
    let options = SubscriptionOptions {
        qos: QoS::AtLeastOnce,
        no_local: false,
        retain_as_published: false,
        retain_handling: RetainHandling::Skip,
        id: None,
    };
    filters.iter().map(|filter| (filter.parse().unwrap(), options)).collect()
}

fn take(left: &LateMessages<u8>, from: NodeId, topic: &str, number: u8) -> usize {
    let (wanted, refused) = left.take(from, &message(topic, number), |_| false, || number);
    assert_eq!(refused, [0; 0]);
    wanted
}

fn parts(left: &LateMessages<u8>) -> Vec<(String, usize)> {
    let parts = left.parts().into_iter();
    parts.map(|part| (part.client_id.to_string(), part.count)).collect()
}

#[test]
fn message_for_a_moved_session_is_acknowledged_only_after_it_is_forwarded() {
    let left = LateMessages::new(None, Overflow::DropOldest);
    assert!(!left.any());
    left.keep(&"c".into(), wants(&["a/+", "a/#", "$share/g/b"]), [2, 3], []);
    assert!(left.any());
    assert_eq!(take(&left, 2, "a/1", 1), 1, "once, though two filters match");
    assert_eq!(take(&left, 2, "x", 2), 0);
    assert_eq!(take(&left, 2, "b", 3), 0, "a shared group has other members");
    assert_eq!(take(&left, 4, "a/1", 4), 0, "node 4 is not a pending source");
    assert_eq!(take(&left, 3, "a/2", 5), 1);
    let all = left.parts();
    assert_eq!((all.len(), all[0].count), (1, 2));
    assert!(all[0].export.messages.iter().all(|message| message.repeated));
    assert_eq!(left.given("c", 1), [1]);
    assert_eq!(parts(&left), [("c".to_owned(), 1)]);
    assert_eq!(left.given("c", 9), [5]);
    assert!(left.any(), "the pending sources may send more");
}

#[test]
fn forwarding_to_a_moved_session_ends_once_no_node_routes_to_its_old_node() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    left.keep(&"c".into(), wants(&["a"]), [2, 3], []);
    let (nodes, upto) = left.pending_sources();
    assert_eq!(nodes, [2, 3].into());
    left.keep(&"d".into(), wants(&["a"]), [2], []);
    left.settled(2, upto);
    assert_eq!(take(&left, 2, "a", 1), 1, "d moved after the mark was taken");
    left.settled(3, upto);
    let (nodes, upto) = left.pending_sources();
    assert_eq!(nodes, [2].into());
    left.settled(2, upto);
    assert!(left.any(), "one message is still queued");
    assert_eq!(left.given("d", 1), [0; 0], "not forwarded yet");
    assert_eq!(parts(&left), [("d".to_owned(), 1)]);
    assert_eq!(left.given("d", 1), [1]);
    assert!(!left.any());
}

#[test]
fn session_that_moves_again_keeps_queued_messages_and_uses_its_new_filters() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    let options = MatchedOptions { qos: QoS::AtLeastOnce, ..MatchedOptions::default() };
    left.keep(&"c".into(), wants(&["a"]), [], [(message("a", 1), options)]);
    assert_eq!(parts(&left), [("c".to_owned(), 1)]);
    left.keep(&"c".into(), wants(&["b"]), [2], []);
    assert_eq!(parts(&left), [("c".to_owned(), 1)]);
    assert_eq!(take(&left, 2, "a", 2), 0, "only the filters of the latest move apply");
    assert_eq!(take(&left, 2, "b", 3), 1);
    assert_eq!(left.forget("c"), [3]);
    assert!(!left.any());
    assert_eq!(left.given("c", 1), [0; 0]);
}

#[test]
fn messages_arriving_during_a_move_are_forwarded_once_in_order() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    let options = MatchedOptions { qos: QoS::AtLeastOnce, ..MatchedOptions::default() };
    let had = |numbers: &[u8]| -> Vec<_> {
        numbers.iter().map(|number| (message("a", *number), options.clone())).collect()
    };
    left.keep(&"c".into(), wants(&["a"]), [2], had(&[1]));
    assert_eq!(parts(&left), [("c".to_owned(), 1)], "being forwarded");
    left.leaving("c", true);
    let here = |_: &str| true;
    assert_eq!(left.take(2, &message("a", 3), here, || 3).0, 1, "also queued while leaving");
    left.keep(&"c".into(), wants(&["a"]), [2], had(&[2, 3]));
    assert_eq!(left.take(2, &message("a", 4), here, || 4).0, 0, "the session is local again");
    assert!(left.given("c", 1).is_empty());
    let all = left.parts();
    let ids = all[0].export.messages.iter().map(|message| message.id);
    assert_eq!(ids.collect::<Vec<_>>(), [MessageId([2; 16]), MessageId([3; 16])]);
    assert_eq!(left.given("c", 2), [3]);
}

#[test]
fn nothing_is_forwarded_for_a_session_that_has_moved_back_to_this_node() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    left.keep(&"c".into(), wants(&["a"]), [2], []);
    let (wanted, _) = left.take(2, &message("a", 1), |client_id| client_id == "c", || 1);
    assert_eq!(wanted, 0);
}

#[test]
fn moved_sessions_take_turns_in_having_their_messages_forwarded() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    for number in 0..PARTS + 2 {
        left.keep(&number.to_string().into(), wants(&["a"]), [2], []);
    }
    take(&left, 2, "a", 1);
    let mut seen: Vec<_> = parts(&left).into_iter().map(|(name, _)| name).collect();
    assert_eq!(seen.len(), PARTS);
    seen.extend(parts(&left).into_iter().take(2).map(|(name, _)| name));
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen.len(), PARTS + 2);
}

#[test]
fn too_many_moved_sessions_end_forwarding_for_the_oldest_one() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    for number in 0..=SESSIONS_MAX {
        let refused = left.keep(&number.to_string().into(), wants(&["a"]), [2], []);
        assert_eq!(refused, if number == SESSIONS_MAX { vec![7] } else { vec![] });
        if number == 0 {
            take(&left, 2, "a", 7);
        }
    }
    assert_eq!(left.given("0", 1), [0; 0]);
}

#[test]
fn too_many_messages_for_moved_sessions_drop_the_oldest_of_the_longest_queue() {
    let message = message("a", 1);
    let full = |overflow| {
        let left = LateMessages::new(None, overflow);
        left.keep(&"few".into(), wants(&["b"]), [2], []);
        left.keep(&"many".into(), wants(&["a"]), [2], []);
        assert_eq!(take(&left, 2, "b", 7), 1);
        for number in 1..WAITING_MAX {
            let (wanted, refused) = left.take(2, &message, |_| false, || (number % 100) as u8);
            assert_eq!((wanted, refused), (1, vec![]));
        }
        left
    };
    let left = full(Overflow::DropOldest);
    assert_eq!(left.take(2, &message, |_| false, || 200), (1, vec![1]));
    assert_eq!(left.take(2, &message, |_| false, || 201), (1, vec![2]));
    assert_eq!(left.given("few", 1), [0; 0], "not forwarded yet");
    assert_eq!(parts(&left)[0], ("few".to_owned(), 1));
    assert_eq!(left.given("few", 1), [7]);
    let left = full(Overflow::DropNewest);
    assert_eq!(left.take(2, &message, |_| false, || 200), (1, vec![200]));
}
