//! The rules that treat a new link differently from one that replaces a stored link.

use super::*;

fn stored(fields: Value) -> LinkConfig {
    parse_stored(&body(fields), CONTEXT).unwrap()
}

fn codes(link: &LinkConfig) -> Vec<&'static str> {
    warnings(link).iter().map(|it| it.code).collect()
}

fn hook(url: &str) -> Value {
    json!({ "protocol": "http", "server": url, "topics": [], "send": ["t"] })
}

#[test]
fn sign_of_tls_turns_it_on_for_a_new_link_unless_it_is_turned_off() {
    let kafka =
        json!({ "protocol": "kafka", "topics": [], "send": ["t"], "kafka": { "topic": "t" } });
    let signs = [
        json!({ "server": "a:1,b:8883" }),
        json!({ "ssl": { "cacertfile": "ca.pem" } }),
        json!({ "ssl": { "certfile": "c.pem", "keyfile": "k.pem" } }),
    ];
    for kind in [json!({}), json!({ "protocol": "mqtt" }), kafka] {
        assert!(!created(kind.clone()).ssl.enable);
        for sign in &signs {
            let mut fields = kind.clone();
            merge(&mut fields, sign);
            assert!(created(fields.clone()).ssl.enable, "{fields}");
            assert!(parse_file(&body(fields.clone()), CONTEXT).unwrap().ssl.enable, "{fields}");
            merge(&mut fields, &json!({ "ssl": { "enable": false } }));
            assert!(!created(fields).ssl.enable);
        }
    }
    assert!(created(json!({ "server": "mqtts://h" })).ssl.enable);
}

#[test]
fn plain_url_with_a_ca_file_is_refused_but_does_not_stop_a_node() {
    assert!(!created(hook("http://h:8883")).ssl.enable);
    let mut fields = hook("http://h");
    merge(
        &mut fields,
        &json!({ "ssl": { "cacertfile": "ca.pem" }, "username": "u", "password": "p" }),
    );
    assert_eq!(violations(fields.clone())[0]["reason"], "conflicting_settings");
    assert_eq!(codes(&parse_file(&body(fields), CONTEXT).unwrap()), ["password_in_clear_text"]);
}

#[test]
fn update_that_omits_ssl_enable_does_not_flip_it() {
    let fields = json!({ "server": "h:8883", "password": "p", "ssl": { "cacertfile": "ca.pem" } });
    let plain = stored(fields.clone());
    assert_eq!(codes(&plain), ["password_in_clear_text"]);
    for again in [body(fields.clone()), plain.to_json(Reveal::Redacted)] {
        assert_eq!(parse_update(&again, &plain, CONTEXT).unwrap(), plain);
        assert_eq!(parse_over(&again, Some(&plain), CONTEXT).unwrap(), plain);
    }
    assert_eq!(parse_file_over(&body(fields), Some(&plain), CONTEXT).unwrap(), plain);
    let uses_tls = |new, old| parse_update(&body(new), &created(old), CONTEXT).unwrap().ssl.enable;
    assert!(uses_tls(json!({}), json!({ "ssl": { "enable": true } })));
    assert!(uses_tls(json!({ "ssl": { "cacertfile": "ca.pem" } }), json!({})));
}

#[test]
fn dollar_filter_is_refused_unless_the_link_or_the_file_has_it_already() {
    let fields = json!({ "topics": ["$app/#", "t/#"] });
    assert_eq!(violations(fields.clone())[0]["reason"], "reserved_topic");
    let old = stored(fields.clone());
    assert_eq!(codes(&old), ["reserved_topic"]);
    assert!(old.prefixes.requested_filters(&old.topics, "$app/a").is_empty());
    assert_eq!(parse_file_over(&body(fields.clone()), Some(&old), CONTEXT).unwrap(), old);
    assert_eq!(parse_update(&old.to_json(Reveal::Redacted), &old, CONTEXT).unwrap(), old);
    assert!(parse_update(&body(json!({ "topics": ["$new/#"] })), &old, CONTEXT).is_err());
    let mut backup = body(fields);
    assert_eq!(remove_ignored_topics(&mut backup), ["$app/#"]);
    assert_eq!(parse_create(&backup, CONTEXT).unwrap().topics, old.topics);
}

#[test]
fn send_of_a_cluster_link_needs_an_inbound_rule_and_topics_that_can_leave() {
    assert_eq!(violations(json!({ "send": [] }))[0]["reason"], "requires_inbound");
    let bound = |send| json!({ "send": send, "inbound": { "username": "u" } });
    assert_eq!(violations(bound(json!(["$app/#"])))[0]["reason"], "reserved_topic");
    let shut = created(bound(json!([])));
    assert_eq!(parse_stored(&shut.to_json(Reveal::Stored), CONTEXT).unwrap(), shut);
    assert!(!shut.may_send("t") && created(json!({})).may_send("t"));
}

#[test]
fn masked_url_keeps_its_secret_only_for_the_same_server() {
    let socket = json!({ "protocol": "mqtt", "mqtt": { "websocket_path": "/mqtt?key=planted" } });
    for (fields, others) in [
        (
            hook("https://h/in?key=planted"),
            ["https://other/in?key=******", "http://h:443/in?key=******"],
        ),
        (socket, ["other", "mqtt.eu.example,other"]),
    ] {
        let link = created(fields.clone());
        let mut shown = link.to_json(Reveal::Redacted);
        assert!(!format!("{link:?} {shown} {}", redact(&fields)).contains("planted"));
        assert_eq!(parse_update(&shown, &link, CONTEXT).unwrap(), link);
        assert!(parse_create(&shown, CONTEXT).is_err());
        for other in others {
            shown["server"] = json!(other);
            let errors = parse_update(&shown, &link, CONTEXT).unwrap_err();
            assert_eq!(errors[0].body["reason"], "masked_url");
        }
    }
    let refused = json!(violations(json!({ "server": "https://u:planted@h/?key=planted" })));
    assert!(!refused.to_string().contains("planted"));
}

#[test]
fn masked_header_survives_a_change_of_case_and_cannot_be_renamed() {
    let mut fields = hook("https://h/in");
    fields["http"] = json!({ "headers": { "Authorization": "planted" } });
    let link = created(fields);
    let renamed = |name: &str| {
        let mut shown = link.to_json(Reveal::Redacted);
        shown["http"]["headers"] = json!({ name: REDACTED });
        parse_update(&shown, &link, CONTEXT)
    };
    let kept = renamed("authorization").unwrap().to_json(Reveal::Stored);
    assert_eq!(kept["http"]["headers"], json!({ "authorization": "planted" }));
    for name in ["X-Token", "X-Plain"] {
        assert_eq!(renamed(name).unwrap_err()[0].body["reason"], "masked_header");
    }
}

#[test]
fn new_link_follows_retained_messages_and_a_stored_one_keeps_its_setting() {
    let plain = body(json!({}));
    let (new, stored) = (created(json!({})), parse_stored(&plain, CONTEXT).unwrap());
    assert_eq!([new.retained, stored.retained], [RetainedMode::Follow, RetainedMode::Off]);
    for link in [new, stored] {
        let all = [
            parse_stored(&link.to_json(Reveal::Stored), CONTEXT),
            parse_create(&link.to_json(Reveal::Redacted), CONTEXT),
            parse_update(&plain, &link, CONTEXT),
            parse_over(&plain, Some(&link), CONTEXT),
            parse_file_over(&plain, Some(&link), CONTEXT),
        ];
        assert_eq!(all.map(|it| it.unwrap().retained), [link.retained; 5]);
    }
}
