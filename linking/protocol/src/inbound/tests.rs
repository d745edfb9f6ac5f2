use super::*;
use crate::message::{MessageProperties, Publisher, Qos, Sender};
use bytes::Bytes;

fn record(topic: &str) -> MessageRecord {
    MessageRecord {
        id: [9; 16],
        qos: Qos::AtLeastOnce,
        from: Sender::Client("pub".into()),
        retain: false,
        dup: false,
        topic: topic.into(),
        payload: Bytes::from_static(b"x"),
        timestamp_ms: 1,
        publisher: Publisher::default(),
        properties: MessageProperties::default(),
    }
}

fn topics(filters: &[&str]) -> TopicList {
    TopicList::new(&filters.iter().map(|f| (*f).to_owned()).collect::<Vec<_>>()).unwrap()
}

fn link<'a>(topics: &'a TopicList, rule: &'a InboundRule) -> InboundLink<'a> {
    static NONE: Prefixes = Prefixes { local: String::new(), remote: String::new() };
    InboundLink { enabled: true, prefixes: &NONE, topics, rule, holder: None }
}

fn received(topic: &str) -> Result<Received<MessageRecord>, MessageError> {
    Ok(Received { message: record(topic), trailing_bytes: 0 })
}

fn dropped<T>(decision: Result<T, Dropped>) -> Option<(u8, DropCause)> {
    decision.err().map(|dropped| (dropped.code.into(), dropped.why))
}

#[test]
fn wrong_client_identity_is_refused_even_if_the_link_is_disabled() {
    let (topics, rule) = (topics(&["t/#"]), InboundRule::default());
    let client = ClientIdentity::default();
    let refused = admit(None, &client);
    assert_eq!(dropped(refused), Some((0x87, DropCause::UnknownLink)));

    let holder = Principal::User("clink".into());
    let held = InboundLink { holder: Some(&holder), enabled: false, ..link(&topics, &rule) };
    let refused = admit(Some(held), &client);
    assert_eq!(dropped(refused), Some((0x87, DropCause::IdentityMismatch)));

    let disabled = InboundLink { enabled: false, ..link(&topics, &rule) };
    let refused = admit(Some(disabled), &client);
    assert_eq!(dropped(refused), Some((0x89, DropCause::LinkDisabled)));

    assert!(admit(Some(link(&topics, &rule)), &client).is_ok());
}

#[test]
fn only_messages_matching_the_link_topics_are_delivered() {
    let (topics, rule) = (topics(&["t/#", "$SYS/brokers/+"]), InboundRule::default());
    let seen = DedupWindow::default();
    let decide = |topic: &str| decide(link(&topics, &rule), received(topic), Some(&seen));
    assert_eq!(decide("t/1"), Ok(record("t/1")));
    assert_eq!(decide("$SYS/brokers/n1"), Ok(record("$SYS/brokers/n1")));
    assert_eq!(dropped(decide("other")), Some((0x10, DropCause::Filtered)));
    assert_eq!(dropped(decide("$SYS/other")), Some((0x10, DropCause::Filtered)));
}

#[test]
fn control_topics_and_invalid_topics_are_dropped() {
    let (topics, rule) = (topics(&["#"]), InboundRule::default());
    let seen = DedupWindow::default();
    for topic in ["$LINK/cluster/route/x", "$share/g/t", "$x", "", "a/+", "a/#", "a\0b"] {
        let decision = decide(link(&topics, &rule), received(topic), Some(&seen));
        assert_eq!(dropped(decision), Some((0x10, DropCause::BadTopic)), "{topic:?}");
    }
}

#[test]
fn malformed_payload_is_acknowledged_and_dropped() {
    let (topics, rule) = (topics(&["#"]), InboundRule::default());
    let error = MessageError::NotARecord;
    let decision = decide(link(&topics, &rule), Err(error.clone()), None);
    assert_eq!(dropped(decision), Some((0x10, DropCause::BadPayload(error))));
}

#[test]
fn duplicate_is_acknowledged_with_success_and_dropped() {
    let (topics, rule) = (topics(&["#"]), InboundRule::default());
    let mut seen = DedupWindow::default();
    seen.record([9; 16]);
    let decision = decide(link(&topics, &rule), received("t"), Some(&seen));
    assert_eq!(dropped(decision), Some((0x00, DropCause::Duplicate)));
}

#[test]
fn dollar_topic_of_the_remote_arrives_only_under_a_local_prefix() {
    let (topics, rule) = (topics(&["$app/#"]), InboundRule::default());
    let prefixes = &Prefixes { local: "eu/".into(), remote: String::new() };
    let (bare, prefixed) = (link(&topics, &rule), InboundLink { prefixes, ..link(&topics, &rule) });
    assert_eq!(dropped(decide(bare, received("$app/a"), None)), Some((0x10, DropCause::BadTopic)));
    assert_eq!(dropped(decide(prefixed, received("$app/a"), None)), None);
}
