use std::time::Duration;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::config::{LinkConfig, ParseContext, PathBase, Receiver, Reveal, all_errors_text, merge};
use crate::config::{parse_create, parse_stored, parse_update, redact};
use crate::message::{MessageRecord, Qos, Sender};
use crate::reason::ReasonWord;
use crate::send::{Answer, Protocol};

const CONTEXT: ParseContext<'static> = ParseContext { local_cluster: "us" };

fn parsed(more: &Value) -> Result<LinkConfig, String> {
    let mut body =
        json!({ "name": "out", "protocol": "http", "server": "https://h/in", "send": ["t/#"] });
    merge(&mut body, more);
    parse_create(&body, CONTEXT).map_err(|errors| all_errors_text(&errors, PathBase::Create))
}

fn kafka(section: Value) -> Value {
    json!({ "protocol": "kafka", "server": "k1,k2:9093", "kafka": section })
}

fn record(client_id: &str, topic: &str, payload: &[u8]) -> MessageRecord {
    MessageRecord {
        id: [0xAB; 16],
        qos: Qos::AtLeastOnce,
        from: Sender::Client(client_id.into()),
        retain: false,
        dup: false,
        topic: topic.into(),
        payload: payload.to_vec().into(),
        timestamp_ms: 1_000,
        publisher: Default::default(),
        properties: Default::default(),
    }
}

type Request = (String, Vec<(String, String)>, Vec<u8>);

fn request(settings: Value, record: &MessageRecord) -> Result<Request, Refusal> {
    let link = parsed(&settings).unwrap();
    let Receiver::Http(http) = &link.sink.as_ref().unwrap().receiver else { panic!() };
    let credentials = HttpCredentials::read(&link, http, |it| Ok(it.reveal().to_owned())).unwrap();
    let mut request = HttpRequest::new(http, &credentials);
    request.add(Event { record, node: "n1" })?;
    let body = request.finish(&credentials, 7).unwrap();
    Ok((request.url, request.headers, body.to_vec()))
}

fn kafka_record(section: Value, record: &MessageRecord) -> Result<KafkaRecord, Refusal> {
    let link = parsed(&kafka(section)).unwrap();
    let Receiver::Kafka(kafka) = &link.sink.as_ref().unwrap().receiver else { panic!() };
    KafkaRecord::of(kafka, Event { record, node: "n1" })
}

#[test]
fn message_in_a_batch_of_lines_ends_with_one_line_feed() {
    let line = |body: &str, payload: &str| {
        let http = json!({ "http": { "body": body, "batch_size": 9, "batch_format": "lines" } });
        let sent = request(http, &record("c", "t/1", payload.as_bytes()));
        sent.ok().map(|(.., body)| String::from_utf8(body).unwrap())
    };
    for (body, payload, expected) in [
        ("${payload}", "t v=1", Some("t v=1\n")),
        ("${payload}", "\nt v=1\nt v=2\r\n\n", Some("t v=1\nt v=2\n")),
        ("${payload}", "{\r\n \"a\": \"b\\nc\"\r\n}", Some("{ \"a\": \"b\\nc\"}\n")),
        ("${payload}", " \r\n", None),
        ("{\n\"p\":${payload}}", "a\nb", Some("{\"p\":\"a\\nb\"}\n")),
        ("{\"p\":${payload}}", "[1,\n2]\n", Some("{\"p\":[1,2]}\n")),
    ] {
        assert_eq!(line(body, payload).as_deref(), expected, "{payload:?}");
    }
}

#[test]
fn batches_of_lines_need_a_body_and_only_that_format_is_stored() {
    let lines = |method| parsed(&json!({ "http": { "method": method, "batch_format": "lines" } }));
    assert!(lines("GET").unwrap_err().contains("Lines need a body"));
    let (link, plain) = (lines("POST").unwrap(), parsed(&json!({})).unwrap());
    assert_eq!(link.to_json(Reveal::Stored)["http"]["batch_format"], "lines");
    let raw = parsed(&json!({ "http": { "batch_size": 9, "body": "${payload}" } })).unwrap();
    assert_eq!(raw.to_json(Reveal::Stored)["http"]["batch_format"], "lines");
    assert_eq!(plain.to_json(Reveal::Stored)["http"].get("batch_format"), None);
}

#[test]
fn sink_settings_round_trip_and_secrets_stay_hidden() {
    let headers = json!({ "Authorization": "Bearer planted", "X-Api-Key": "file:///key", "X-Of": "${clientid}" });
    let http = json!({ "http": { "headers": headers, "hmac_secret": "planted" }, "dead_letter_topic": "dead" });
    for settings in
        [http, kafka(json!({ "topic": "t", "key": "", "acks": 1, "sasl": "scram-sha-512" }))]
    {
        let link = parsed(&settings).unwrap();
        let (stored, shown) = (link.to_json(Reveal::Stored), link.to_json(Reveal::Redacted));
        assert_eq!(parse_stored(&stored, CONTEXT).unwrap(), link);
        assert_eq!(parse_update(&shown, &link, CONTEXT).unwrap(), link);
        assert!(!format!("{link:?} {shown} {}", redact(&stored)).contains("planted"));
        assert_eq!(link.clientid, "us-out");
    }
    let ports = |link: LinkConfig| {
        Vec::from_iter(link.server.addresses().iter().map(|it| (it.port, link.ssl.enable)))
    };
    assert_eq!(ports(parsed(&json!({})).unwrap()), [(443, true)]);
    assert_eq!(ports(parsed(&json!({ "server": "http://[::1]?a=b,c" })).unwrap()), [(80, false)]);
    assert_eq!(
        ports(parsed(&kafka(json!({ "topic": "t" }))).unwrap()),
        [(9092, false), (9093, false)]
    );
}

#[test]
fn invalid_sink_settings_are_refused_with_advice() {
    for (settings, advice) in [
        (json!({ "server": "h:80" }), "http://"),
        (json!({ "server": "https://${clientid}.example/" }), "only in the path"),
        (json!({ "server": "https://h${topic}" }), "only in the path"),
        (json!({ "server": "https://me:planted@h/" }), "username and password"),
        (json!({ "server": "https://h/a b" }), "Percent-encode"),
        (json!({ "server": "https://h/${payload}" }), "only in http.body"),
        (json!({ "server": "http://h", "ssl": { "enable": true } }), "https://"),
        (json!({ "protocol": null, "send": null, "topics": [] }), "protocol = http"),
        (json!({ "send": [] }), "Name the topic filters"),
        (json!({ "send": ["$events/message_acked"] }), "$events/client_connected"),
        (json!({ "topics": ["t"] }), "belong in the send setting"),
        (json!({ "username": "me" }), "both username and password"),
        (json!({ "dead_letter_topic": "dead/#" }), "without wildcards"),
        (json!({ "kafka": {} }), "protocol = kafka"),
        (
            json!({ "http": { "body": "${payload.temp}" } }),
            "There is no placeholder ${payload.temp}",
        ),
        (json!({ "http": { "body": "t=${topic}" } }), "JSON with placeholders"),
        (json!({ "http": { "body": r#"{"t":"\${topic}"}"# } }), "JSON with placeholders"),
        (json!({ "http": { "headers": { "Host": "${username}" } } }), "Remove the placeholders"),
        (json!({ "http": { "headers": { "X-Token": "${planted}" } } }), "into a file"),
        (json!({ "http": { "headers": { "A": "b\r\nC: d" } } }), "one line"),
        (json!({ "server": "https://h/${topic}", "http": { "batch_size": 9 } }), "one URL"),
        (
            json!({ "http": { "batch_size": 9, "body": "${payload}", "batch_format": "array" } }),
            "JSON array",
        ),
        (json!({ "protocol": "kafka", "server": "k" }), "Name a Kafka topic"),
        (kafka(json!({ "topic": "a/b" })), "Name a Kafka topic"),
    ] {
        let error = parsed(&settings).unwrap_err();
        assert!(error.contains(advice) && !error.contains("planted"), "{settings}: {error}");
    }
}

#[test]
fn body_template_decides_if_a_binary_payload_is_base64_raw_or_refused() {
    let binary = record("c", "t/1", &[0xFF, 0, 1]);
    let body = |http| request(json!({ "http": http }), &binary).map(|request| request.2);
    let all: Value = serde_json::from_slice(&body(json!({})).unwrap()).unwrap();
    assert_eq!((&all["payload"], &all["payload_encoding"]), (&json!("/wAB"), &json!("base64")));
    assert_eq!(body(json!({ "body": "${payload}" })).unwrap(), [0xFF, 0, 1]);
    assert_eq!(
        body(json!({ "body": "[${payload}]", "payload_encoding": "base64" })).unwrap(),
        br#"["/wAB"]"#
    );
    assert_eq!(
        body(json!({ "body": "[${payload}]" })).unwrap_err().reason.word,
        ReasonWord::MessageUnsendable
    );
}

#[test]
fn url_placeholders_are_escaped_and_path_traversal_is_refused() {
    let settings = json!({ "server": "https://h/in/${topic}?c=${clientid}" });
    let url =
        |client_id, topic| request(settings.clone(), &record(client_id, topic, b"")).map(|it| it.0);
    assert_eq!(url("a&b=#..", "t/ä?").unwrap(), "https://h/in/t%2F%C3%A4%3F?c=a%26b%3D%23..");
    assert!(
        request(json!({ "server": "https://h/devices/${topic.2}" }), &record("c", "t", b""))
            .is_err()
    );
    for topic in ["..", "t/../../admin", r"t\..\x", &"x".repeat(9_000)] {
        assert!(url("c", topic).is_err(), "{topic}");
    }
}

#[test]
fn http_status_decides_if_a_message_is_delivered_or_which_error_is_reported() {
    let verdict = |status| match (HttpResponse { status, ..Default::default() }).verdict(0) {
        Verdict::Failed(reason, _) => reason.word.as_str(),
        other => other.refusal().map_or("delivered", |it| it.reason.word.as_str()),
    };
    for (statuses, word) in [
        (&[200, 204][..], "delivered"),
        (&[301, 307], "http_redirected"),
        (&[401, 403], "http_denied"),
        (&[404, 405, 415], "http_wrong_target"),
        (&[408, 429, 500, 502, 599], "http_unavailable"),
        (&[400, 409, 413, 422], "message_refused"),
    ] {
        statuses.iter().for_each(|status| assert_eq!(verdict(*status), word, "{status}"));
    }
    for (text, seconds) in
        [("7", Some(7)), ("Thu, 01 Jan 1970 00:01:00 GMT", Some(50)), ("soon", Some(0))]
    {
        let verdict =
            HttpResponse { status: 429, retry_after: Some(text), ..Default::default() }.verdict(10);
        assert!(
            matches!(verdict, Verdict::Failed(_, pause) if pause == seconds.map(Duration::from_secs))
        );
    }
}

#[test]
fn kafka_headers_keep_repeated_user_properties_but_drop_one_named_spanmq_id() {
    let mut message = record("c", "plant 7/ä/temp", b"");
    let pairs = [("k", "1"), ("spanmq-id", "forged"), ("k", "2")];
    message.properties.user_properties = pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    let made =
        kafka_record(json!({ "topic": "in.${topic}", "key": "${topic.3}" }), &message).unwrap();
    assert_eq!((&*made.topic, made.key), ("in.plant_7._.temp", Some("temp".into())));
    assert_eq!(
        Vec::from_iter(made.headers.iter().map(|it| &it.0)),
        ["spanmq-id", "spanmq-topic", "k", "k"]
    );
    assert!(kafka_record(json!({ "topic": "in.${topic.4}" }), &message).is_err());
    for topic in ["__consumer_offsets", ".", &"x".repeat(250)] {
        assert!(kafka_record(json!({ "topic": "${topic}" }), &record("c", topic, b"")).is_err());
    }
}

#[test]
fn client_connected_event_omits_peername_if_the_link_hides_client_addresses() {
    let event =
        record("c", "$events/client_connected", br#"{"peername":"10.0.0.1:5","keepalive":9}"#);
    let body: Value = serde_json::from_slice(&request(json!({}), &event).unwrap().2).unwrap();
    assert_eq!(body, json!({ "event": "client.connected", "id": "AB".repeat(16), "keepalive": 9 }));
}

#[test]
fn http_status_is_about_a_message_only_if_it_was_sent_alone() {
    let answer = |status, count, batch_max, has_dead_letters| {
        let verdict = HttpResponse { status, ..Default::default() }.verdict(0);
        match classify(&vec![verdict; count], Protocol::Http { batch_max }, has_dead_letters)[0] {
            Answer::Suspect(_) => "halve",
            Answer::Down(..) => "pause",
            Answer::Unavailable(..) => "wait",
            Answer::Refused(_) => "try others",
            Answer::Dropped(_) => "drop",
            _ => "other",
        }
    };
    for (status, alone, alone_in_batch, shared) in [
        (400, "try others", "try others", "halve"),
        (422, "drop", "drop", "halve"),
        (404, "wait", "wait", "halve"),
        (500, "wait", "wait", "halve"),
        (429, "wait", "pause", "pause"),
        (503, "wait", "pause", "pause"),
    ] {
        let found =
            [(1, 1), (1, 9), (9, 9)].map(|(count, most)| answer(status, count, most, false));
        assert_eq!(found, [alone, alone_in_batch, shared], "{status}");
    }
    assert_eq!([400, 404].map(|status| answer(status, 1, 1, true)), ["drop", "wait"]);
}

proptest! {
    #[test]
    fn arbitrary_text_is_escaped_in_json_and_in_headers(text in "(?s).{0,40}") {
        let http = json!({ "headers": { "x-of": "${clientid}" }, "body": r#"{"a\"":"<${clientid}>","b":${clientid},"c":"${payload}","d":${payload}}"# });
        let (_, headers, body) = request(json!({ "http": http }), &record(&text, "t", text.as_bytes())).unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap();
        let embedded = serde_json::from_str(&text).unwrap_or(json!(text));
        prop_assert_eq!(body, json!({ "a\"": format!("<{text}>"), "b": text, "c": text, "d": embedded }));
        let (_, _, all) = request(json!({}), &record(&text, &text, text.as_bytes())).unwrap();
        let all: Value = serde_json::from_slice(&all).unwrap();
        prop_assert!(["clientid", "topic", "payload"].iter().all(|it| all[it] == text), "{}", all);
        prop_assert!(headers.iter().all(|(_, value)| value.bytes().all(|byte| matches!(byte, b' '..=b'~'))));
    }
}
