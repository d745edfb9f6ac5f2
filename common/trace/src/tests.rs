use std::time::{Duration, Instant};

use crate::trace::{EVENTS_MAX, MESSAGES_MAX};
use crate::*;

const ENDS_MS: u64 = 3_600_000;
const DEVICE: Who<'_> = Who { id: "device", ip: None };
const APP: Who<'_> = Who { id: "app", ip: None };

fn spec(client: Option<&str>, topic: Option<&str>) -> Spec {
    let selector =
        Selector { client: client.map(Into::into), topic: topic.map(Into::into), ip: None };
    Spec { selector, ends_ms: ENDS_MS, ..Spec::default() }
}

fn running(spec: Spec) -> Tracer {
    let tracer = Tracer::new();
    tracer.configure(vec![("t".into(), spec)], Instant::now(), 0);
    tracer
}

fn message(number: u128, topic: &str) -> Message<'_> {
    let id = number.to_be_bytes();
    Message { id, topic, publisher: DEVICE, qos: 1, retain: false, payload: b"secret", mark: None }
}

fn page(tracer: &Tracer) -> Page {
    tracer.get("t").unwrap().page(0, usize::MAX)
}

fn kinds(tracer: &Tracer) -> Vec<Kind> {
    page(tracer).events.iter().map(|it| it.kind).collect()
}

#[test]
fn trace_of_a_subscriber_follows_a_message_from_its_queue_on() {
    let (tracer, message) = (running(spec(Some("app"), None)), message(1, "a"));
    assert!(!tracer.message(&message, Step::new(Kind::Received)));
    assert!(tracer.message(&message, Step::new(Kind::Queued).client(APP)));
    tracer.followed(&message.id, Step::new(Kind::Acknowledged));
    tracer.followed(&[9; 16], Step::new(Kind::Dropped));
    assert_eq!(kinds(&tracer), [Kind::Queued, Kind::Acknowledged]);
}

#[test]
fn trace_of_a_topic_shows_overlapping_subscriptions_and_no_connections() {
    let tracer = running(spec(None, Some("a/+")));
    tracer.client(APP, None, Step::new(Kind::Connected));
    tracer.client(APP, Some("b/#"), Step::new(Kind::Unsubscribed));
    tracer.client(APP, Some("$share/g/+/1"), Step::new(Kind::Subscribed));
    assert_eq!(kinds(&tracer), [Kind::Subscribed]);
}

#[test]
fn ipv4_address_also_selects_its_mapped_form() {
    let selector = Selector { ip: "10.0.0.7".parse().ok(), ..Selector::default() };
    let tracer = running(Spec { selector, ..spec(None, None) });
    for ip in ["::ffff:10.0.0.7", "10.0.0.8"] {
        tracer.client(Who { id: "c", ip: ip.parse().ok() }, None, Step::new(Kind::Connected));
    }
    assert_eq!(kinds(&tracer), [Kind::Connected]);
}

#[test]
fn payloads_are_kept_only_on_request_and_link_topics_never() {
    for payloads in [false, true] {
        let tracer = running(Spec { payloads, ..spec(Some("device"), None) });
        tracer.message(&message(1, "$LINK/cluster/route/b"), Step::new(Kind::Denied));
        tracer.message(&message(2, "a"), Step::new(Kind::Received));
        let kept: Vec<_> = page(&tracer).events.into_iter().map(|it| it.payload).collect();
        assert_eq!(kept, [payloads.then(|| ("secret".to_owned(), false))]);
    }
}

#[test]
fn long_text_payload_is_cut_between_characters() {
    let (text, is_base64) = event::excerpt("温".repeat(1_000).as_bytes());
    assert_eq!((text.len(), is_base64), (1_023, false));
    assert_eq!(event::excerpt(&[0xE6]), ("5g==".to_owned(), true));
}

#[test]
fn flood_keeps_the_first_messages_whole_and_counts_the_rest() {
    let tracer = running(spec(None, Some("#")));
    (0..5_000).for_each(|it| _ = tracer.message(&message(it, "a"), Step::new(Kind::Received)));
    tracer.message(&message(0, "a"), Step::new(Kind::Delivered));
    let Page { events, dropped, .. } = page(&tracer);
    assert_eq!((events.len(), dropped), (MESSAGES_MAX + 1, 4_000));
    (0..20_000).for_each(|_| tracer.followed(&[0; 16], Step::new(Kind::Delivered)));
    let Page { events, dropped, .. } = page(&tracer);
    assert_eq!((events.len(), events.len() as u64 + dropped), (EVENTS_MAX, 25_001));
}

#[test]
fn ended_trace_keeps_its_events_and_records_no_more() {
    let tracer = running(spec(None, Some("#")));
    tracer.message(&message(1, "a"), Step::new(Kind::Received));
    tracer.configure(vec![("t".into(), spec(None, Some("#")))], Instant::now(), ENDS_MS);
    assert!(!tracer.is_on() && !tracer.message(&message(2, "a"), Step::new(Kind::Received)));
    assert_eq!(kinds(&tracer), [Kind::Received]);
}

#[test]
fn trace_stops_recording_at_its_end_without_being_configured_again() {
    let tracer = Tracer::new();
    tracer.configure(vec![("t".into(), spec(None, Some("#")))], Instant::now(), ENDS_MS - 20);
    std::thread::sleep(Duration::from_millis(20));
    assert!(!tracer.message(&message(1, "a"), Step::new(Kind::Received)));
    assert_eq!(kinds(&tracer), []);
}

#[test]
fn mark_continues_a_trace_at_the_hub_but_only_within_the_topics_of_the_site() {
    let site = running(Spec { remotes: vec!["hub".into()], ..spec(Some("device"), None) });
    assert_eq!(site.mark(&message(1, "a"), "other"), None);
    let mark = site.mark(&message(1, "a"), "hub");
    let hub = running(Spec { scope: Some(vec!["a".into()]), ..spec(Some("device"), None) });
    for (number, topic) in [(2, "a"), (3, "b")] {
        let arrived = Message { publisher: APP, mark: mark.as_deref(), ..message(number, topic) };
        hub.message(&arrived, Step::new(Kind::Received));
    }
    hub.client(DEVICE, None, Step::new(Kind::Connected));
    let shown: Vec<_> = page(&hub).events.into_iter().map(|it| it.message).collect();
    assert_eq!(shown, [Some(hex(&message(1, "a").id))]);
}

#[test]
fn events_of_a_remote_are_bounded_and_missing_ones_are_counted() {
    let tracer = running(spec(None, Some("#")));
    let event = Event {
        detail: Some("x".repeat(100_000)),
        payload: Some(("p".into(), false)),
        ..Event::default()
    };
    for (first, dropped) in [(0, 0), (4, 10)] {
        let page = Page { first, events: vec![event.clone()], dropped };
        tracer.get("t").unwrap().receive("b", "n1", page);
    }
    let Page { events, dropped, .. } = page(&tracer);
    assert_eq!((events.len(), dropped), (2, 13));
    assert!(events.iter().all(|it| it.bytes() < 1_000 && it.payload.is_none()));
}

#[test]
fn every_cause_has_a_code_and_words_of_its_own() {
    for cause in Cause::ALL {
        let (code, words) = (cause.code(), cause.words());
        assert_eq!(Cause::of_code(code), Some(*cause), "{code} is used twice");
        assert!(words.contains(' ') && !words.ends_with('.'), "{code}: {words:?}");
        assert_eq!(Cause::ALL.iter().filter(|it| it.words() == words).count(), 1, "{words}");
    }
}

#[test]
fn trace_of_a_subscriber_shows_messages_for_it_that_end_elsewhere() {
    let other = Who { id: "other", ip: None };
    let tracer = running(Spec { subscriptions: vec!["a/#".into()], ..spec(Some("app"), None) });
    tracer.client(APP, Some("$share/g/b"), Step::new(Kind::Subscribed));
    tracer.client(other, Some("c"), Step::new(Kind::Subscribed));
    assert!(tracer.message(&message(1, "a/1"), Step::new(Kind::Denied).client(DEVICE)));
    assert!(!tracer.message(&message(2, "a/1"), Step::new(Kind::Queued).client(other)));
    assert!(tracer.message(&message(3, "b"), Step::new(Kind::Delivered).client(other)));
    assert!(!tracer.message(&message(4, "c"), Step::new(Kind::Received).client(DEVICE)));
    // Remotes are not told the topics of other publishers.
    assert!(tracer.message(&message(5, "a/2"), Step::new(Kind::Received).client(DEVICE)));
    assert_eq!(tracer.get("t").unwrap().topics(0), [""; 0]);
}

#[test]
fn losses_from_before_the_trace_are_counted_for_their_client_only() {
    let (tracer, step) = (running(spec(Some("app"), None)), Step::new(Kind::Dropped));
    tracer.message(&message(1, "a"), Step::new(Kind::Queued).client(APP));
    tracer.lost(APP, (3, &[message(1, "a").id, message(2, "a").id]), step);
    tracer.lost(DEVICE, (3, &[]), step);
    let shown = Vec::from_iter(page(&tracer).events.into_iter().map(|it| (it.topic, it.detail)));
    let counted = "2 messages that this trace has not followed".to_owned();
    assert_eq!(shown[1..], [(Some("a".to_owned()), None), (None, Some(counted))]);
}

#[test]
fn connection_without_a_client_id_is_selected_by_its_address_only() {
    let ip = "10.0.0.7".parse().unwrap();
    let by_address =
        || Spec { selector: Selector { ip: Some(ip), ..Selector::default() }, ..spec(None, None) };
    let of_site = Spec { scope: Some(vec!["#".into()]), ..by_address() };
    for (spec, count) in [(by_address(), 1), (of_site, 0), (spec(Some(""), Some("#")), 0)] {
        let tracer = running(spec);
        tracer.address(ip, Step::new(Kind::ConnectFailed));
        tracer.address("10.0.0.8".parse().unwrap(), Step::new(Kind::ConnectFailed));
        assert_eq!(kinds(&tracer).len(), count);
    }
}

#[test]
fn message_that_waits_for_a_link_is_explained_once() {
    let tracer = running(spec(None, Some("#")));
    for (number, topic, last) in [(1, "sent", Kind::Sent), (2, "kept", Kind::Retrying)] {
        tracer.message(&message(number, topic), Step::new(Kind::Buffered).link("b"));
        tracer.message(&message(number, topic), Step::new(last).link("b"));
    }
    tracer.message(&message(3, "other"), Step::new(Kind::Buffered).link("c"));
    (0..2).for_each(|_| tracer.get("t").unwrap().explain_waiting("b", Cause::RemoteDisabled));
    let added = page(&tracer).events.split_off(5);
    let added = Vec::from_iter(added.iter().map(|it| (it.topic.as_deref(), it.cause.as_deref())));
    assert_eq!(added, [(Some("kept"), Some("remote_disabled"))]);
}
