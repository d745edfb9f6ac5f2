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
fn what_a_node_that_owes_brings_follows_the_session_and_is_answered_when_it_is_there() {
    let left = LateMessages::new(None, Overflow::DropOldest);
    assert!(!left.any());
    left.keep(&"c".into(), wants(&["a/+", "a/#", "$share/g/b"]), [2, 3], []);
    assert!(left.any());
    assert_eq!(take(&left, 2, "a/1", 1), 1, "once, though two filters match");
    assert_eq!(take(&left, 2, "x", 2), 0);
    assert_eq!(take(&left, 2, "b", 3), 0, "a shared group has other members");
    assert_eq!(take(&left, 4, "a/1", 4), 0, "its fence has passed");
    assert_eq!(take(&left, 3, "a/2", 5), 1);
    let all = left.parts();
    assert_eq!((all.len(), all[0].count), (1, 2));
    assert!(all[0].export.messages.iter().all(|message| message.repeated));
    assert_eq!(left.given("c", 1), [1]);
    assert_eq!(parts(&left), [("c".to_owned(), 1)]);
    assert_eq!(left.given("c", 9), [5]);
    assert!(left.any(), "the nodes may bring more");
}

#[test]
fn it_ends_when_each_node_has_let_a_fence_pass_that_was_asked_later() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    left.keep(&"c".into(), wants(&["a"]), [2, 3], []);
    let (nodes, upto) = left.pending_sources();
    assert_eq!(nodes, [2, 3].into());
    left.keep(&"d".into(), wants(&["a"]), [2], []);
    left.settled(2, upto);
    assert_eq!(take(&left, 2, "a", 1), 1, "d has left since");
    left.settled(3, upto);
    let (nodes, upto) = left.pending_sources();
    assert_eq!(nodes, [2].into());
    left.settled(2, upto);
    assert!(left.any(), "one message waits");
    assert_eq!(left.given("d", 1), [0; 0], "it was not given on yet");
    assert_eq!(parts(&left), [("d".to_owned(), 1)]);
    assert_eq!(left.given("d", 1), [1]);
    assert!(!left.any());
}

#[test]
fn what_came_after_the_copy_waits_too_and_a_second_leave_keeps_the_first() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    let options = MatchedOptions { qos: QoS::AtLeastOnce, ..MatchedOptions::default() };
    left.keep(&"c".into(), wants(&["a"]), [], [(message("a", 1), options)]);
    assert_eq!(parts(&left), [("c".to_owned(), 1)]);
    left.keep(&"c".into(), wants(&["b"]), [2], []);
    assert_eq!(parts(&left), [("c".to_owned(), 1)]);
    assert_eq!(take(&left, 2, "a", 2), 0, "the filters of the last time");
    assert_eq!(take(&left, 2, "b", 3), 1);
    assert_eq!(left.forget("c"), [3]);
    assert!(!left.any());
    assert_eq!(left.given("c", 1), [0; 0]);
}

#[test]
fn what_comes_while_a_session_leaves_follows_it_once_and_in_order() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    let options = MatchedOptions { qos: QoS::AtLeastOnce, ..MatchedOptions::default() };
    let had = |numbers: &[u8]| -> Vec<_> {
        numbers.iter().map(|number| (message("a", *number), options.clone())).collect()
    };
    left.keep(&"c".into(), wants(&["a"]), [2], had(&[1]));
    assert_eq!(parts(&left), [("c".to_owned(), 1)], "on its way");
    left.leaving("c", true);
    let here = |_: &str| true;
    assert_eq!(left.take(2, &message("a", 3), here, || 3).0, 1, "and into the session here");
    left.keep(&"c".into(), wants(&["a"]), [2], had(&[2, 3]));
    assert_eq!(left.take(2, &message("a", 4), here, || 4).0, 0, "it is here again");
    assert!(left.given("c", 1).is_empty());
    let all = left.parts();
    let ids = all[0].export.messages.iter().map(|message| message.id);
    assert_eq!(ids.collect::<Vec<_>>(), [MessageId([2; 16]), MessageId([3; 16])]);
    assert_eq!(left.given("c", 2), [3]);
}

#[test]
fn a_session_that_is_here_again_gets_its_messages_itself() {
    let left = LateMessages::<u8>::new(None, Overflow::DropOldest);
    left.keep(&"c".into(), wants(&["a"]), [2], []);
    let (wanted, _) = left.take(2, &message("a", 1), |client_id| client_id == "c", || 1);
    assert_eq!(wanted, 0);
}

#[test]
fn each_session_has_its_turn() {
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
fn the_oldest_session_is_given_up_for_one_too_many() {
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
fn when_too_much_waits_the_session_with_the_most_loses_its_oldest() {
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
    assert_eq!(left.given("few", 1), [0; 0], "not under way yet");
    assert_eq!(parts(&left)[0], ("few".to_owned(), 1));
    assert_eq!(left.given("few", 1), [7]);
    let left = full(Overflow::DropNewest);
    assert_eq!(left.take(2, &message, |_| false, || 200), (1, vec![200]));
}
