use serde_json::json;

use super::*;
use crate::config::{ParseContext, Reveal, parse_create};
use crate::mqtt::tests::{link, record};

#[test]
fn default_cluster_link_leaves_messages_unchanged_and_stores_no_optional_keys() {
    let plain = link(json!({ "protocol": "link" }));
    assert!(matches!(leave(&plain, &record(1), None, "us#1"), Ok(Cow::Borrowed(_))));
    let stored = plain.to_json(Reveal::Stored);
    assert!(
        ["protocol", "send", "mqtt", "local_prefix", "transit"]
            .iter()
            .all(|it| stored.get(it).is_none())
    );
}

#[test]
fn subscription_under_local_prefix_is_requested_under_remote_prefix() {
    let link = link(
        json!({ "topics": ["a/#", "$SYS/load"], "local_prefix": "l/", "remote_prefix": "r/1/" }),
    );
    let asked = |filter| {
        link.prefixes
            .requested_filters(&link.topics, filter)
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(asked("#"), ["r/1/a/#", "r/1/$SYS/load"]);
    assert_eq!(asked("+/+/x"), ["r/1/a/x"]);
    assert!(["a/#", "l", "l/", "+"].into_iter().all(|filter| asked(filter).is_empty()));
}

#[test]
fn removing_a_prefix_never_exposes_reserved_topics() {
    let link = link(
        json!({ "topics": ["#"], "send": ["#"], "local_prefix": "p/", "remote_prefix": "p/" }),
    );
    let mut message = MessageRecord { topic: "p/$LINK/cluster/msg/x".into(), ..record(1) };
    assert_eq!(leave(&link, &message, None, "us#1"), Err(DropCause::Filtered));
    assert_eq!(enter(&link, &mut message, "us#1"), Err(DropCause::Filtered));
}

#[test]
fn message_returning_to_its_origin_is_a_loop_even_if_its_topic_prefix_changed() {
    let out = link(json!({ "send": ["#"], "remote_prefix": "us/" }));
    let back = link(json!({ "topics": ["#"], "local_prefix": "far/" }));
    let mut message = leave(&out, &record(1), None, "us#1").unwrap().into_owned();
    assert_eq!(enter(&back, &mut message, "us#2"), Ok(()));
    assert_eq!(enter(&back, &mut message, "us#1"), Err(DropCause::Looped));
}

#[test]
fn message_is_dropped_once_it_has_passed_the_maximum_number_of_clusters() {
    let (out, mut message) = (link(json!({ "send": ["#"] })), record(1));
    for number in 0..CLUSTERS_MAX {
        message = leave(&out, &message, None, &format!("c#{number}")).unwrap().into_owned();
    }
    assert_eq!(leave(&out, &message, None, "last#1"), Err(DropCause::Looped));
}

#[test]
fn invalid_settings_are_reported_with_their_field_path() {
    for (more, path) in [
        (json!({ "protocol": "amqp" }), "protocol"),
        (json!({ "protocol": "link", "send": ["a"] }), "send"),
        (json!({ "send": ["a/#/b"] }), "send"),
        (json!({ "send": ["+/x"], "mqtt": { "version": "3.1.1", "bridge": false } }), "send"),
        (json!({ "send": ["$SYS/brokers/+/clients/#"] }), "send"),
        (json!({ "topics": ["a", "$aws"] }), "topics"),
        (json!({ "local_prefix": "+/" }), "local_prefix"),
        (json!({ "local_prefix": "$SYS/" }), "local_prefix"),
        (json!({ "remote_prefix": "$LINK/" }), "remote_prefix"),
        (json!({ "retained": true }), "retained"),
        (json!({ "mqtt": { "keepalive": "0s" } }), "mqtt.keepalive"),
        (json!({ "mqtt": { "state_topic": "state/#" } }), "mqtt.state_topic"),
        (json!({ "mqtt": { "websocket_path": "/a\r\nb" } }), "mqtt.websocket_path"),
        (json!({ "ssl": { "alpn": [""] } }), "ssl.alpn"),
    ] {
        let mut body = link(json!({})).to_json(Reveal::Stored);
        crate::config::merge(&mut body, &more);
        let errors = parse_create(&body, ParseContext { local_cluster: "us" }).unwrap_err();
        assert_eq!(errors[0].path.as_ref().unwrap().join("."), path, "{more}");
    }
}

#[test]
fn reserved_filter_is_refused_with_advice_to_use_prefixes() {
    for name in ["topics", "send"] {
        let mut body = link(json!({})).to_json(Reveal::Stored);
        body[name] = json!(["$aws/things/#"]);
        let errors = parse_create(&body, ParseContext { local_cluster: "us" }).unwrap_err();
        let hint = r#"as things/#, with remote_prefix = "$aws/" and local_prefix = "aws/""#;
        assert!(errors[0].body["advice"].as_str().unwrap().contains(hint), "{errors:?}");
        link(json!({ name: ["things/#"], "remote_prefix": "$aws/", "local_prefix": "aws/" }));
        link(json!({ name: ["$aws/things/#"], "local_prefix": "cloud/" }));
        link(json!({ name: ["$SYS/#"] }));
    }
}

#[test]
fn trail_says_whether_a_dated_value_is_a_will() {
    for is_will in [false, true] {
        let trail = Trail { written_ms: Some(5), is_will, clusters: vec!["a".into()] };
        let mut properties = Vec::<(String, String)>::new();
        trail.write(&mut properties, "t", b"offline");
        assert_eq!(Trail::find(&properties, "t", b"offline"), Some(trail));
    }
}

#[test]
fn disabled_link_is_named_only_for_topics_that_it_would_send() {
    let links = [
        json!({ "name": "sends", "enable": false, "send": ["up/#"] }),
        json!({ "name": "cluster", "enable": false, "protocol": "link" }),
        json!({ "name": "enabled", "send": ["#"] }),
    ];
    let table = Crossings::new(links.map(|it| std::sync::Arc::new(link(it))));
    let named = ["up/1", "other", "$SYS/brokers/x"].map(|it| table.disabled_for(it).join(" "));
    assert_eq!(named[..2], ["sends cluster", "cluster"]);
    assert!(!named[2].contains("sends"));
}

fn limited(more: serde_json::Value) -> LinkConfig {
    let mut body = json!({ "protocol": "link", "send": ["a/#"], "inbound": { "username": "u" } });
    crate::config::merge(&mut body, &more);
    link(body)
}

#[test]
fn cluster_link_sends_only_what_is_asked_for_and_may_leave() {
    let links = [
        json!({ "name": "limited" }),
        json!({ "name": "open", "send": null }),
        json!({ "name": "prefixed", "remote_prefix": "r/" }),
        json!({ "name": "shut", "send": [] }),
    ];
    let table = Crossings::new(links.map(|it| std::sync::Arc::new(limited(it))));
    let chosen = |topic: &str, is_asked: bool| {
        let asking = ["limited", "open", "shut"].into_iter().filter(|_| is_asked);
        let mut chosen = asking.map(Into::into).collect();
        table.choose(topic, &mut chosen, |_, _| is_asked);
        chosen.join(" ")
    };
    assert_eq!([chosen("a/1", true), chosen("b", true)], ["limited open prefixed", "open"]);
    assert_eq!(chosen("a/1", false), "");
    assert_eq!(["$app/a", "$SYS/brokers/n"].map(|it| chosen(it, true)), ["", ""]);
    assert_eq!(chosen("$SYS/load", true), "open");
}

#[test]
fn send_also_limits_transit_and_the_buffer() {
    let link = limited(json!({ "local_prefix": "l/", "remote_prefix": "r/" }));
    let passes = |topic: &str| {
        leave(&link, &MessageRecord { topic: topic.into(), ..record(1) }, Some("asia"), "us#1")
            .is_ok()
    };
    assert_eq!(["l/a/1", "l/b"].map(passes), [true, false]);
    assert_eq!(
        ["r/a/1", "r/b", "old/a/1"].map(|it| may_still_leave(&link, it)),
        [true, false, false]
    );
    assert_eq!(["r/a/+", "r/#"].map(|it| asks_for_more(&link, it)), [false, true]);
    let mut demand = TransitDemand::new("us", "asia");
    ["r/#", "r/b"].iter().for_each(|filter| demand.learnt(&link, filter, filter));
    assert_eq!(Vec::from_iter(demand.finish().map(|it| it.filter)), ["l/a/#"]);
}
