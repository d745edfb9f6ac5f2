//! Tests that configured secrets are stored but never revealed (C-9, R-6).

use super::*;

const PASSWORD: &str = "planted-secret-1";
const KEY: &str = "-----BEGIN PRIVATE KEY-----\nplanted-secret-2\n-----END PRIVATE KEY-----";
const KEY_PASSWORD: &str = "planted-secret-3";

fn with_secrets() -> Value {
    body(json!({
        "password": PASSWORD,
        "ssl": { "enable": true, "keyfile": KEY, "password": KEY_PASSWORD },
    }))
}

#[test]
fn no_secret_appears_in_debug_output_or_api_responses() {
    let link = parse_create(&with_secrets(), CONTEXT).unwrap();
    let shown = link.to_json(Reveal::Redacted);
    for text in [format!("{link:?}"), shown.to_string(), redact(&with_secrets()).to_string()] {
        assert!(!text.contains("planted"), "{text}");
    }
    assert_eq!(shown["password"], REDACTED);
    assert_eq!(shown["ssl"]["password"], REDACTED);
    assert_eq!(shown["ssl"]["keyfile"], REDACTED);
    assert_eq!(link.to_json(Reveal::Stored)["password"], PASSWORD);
}

#[test]
fn writing_back_redacted_json_keeps_the_stored_secrets() {
    let stored = parse_create(&with_secrets(), CONTEXT).unwrap();
    let shown = stored.to_json(Reveal::Redacted);
    let again = parse_update(&shown, &stored, CONTEXT).unwrap();
    assert_eq!(again, stored);
    assert_eq!(stored, again);
}

#[test]
fn link_update_removes_an_omitted_secret_and_replaces_a_changed_one() {
    let stored = parse_create(&with_secrets(), CONTEXT).unwrap();
    let removed = parse_update(&body(json!({})), &stored, CONTEXT).unwrap();
    assert_eq!(removed.password, None);
    let changed = parse_update(&body(json!({ "password": "other" })), &stored, CONTEXT).unwrap();
    assert_eq!(changed.password, Some(Secret::new("other")));
}

// C-10: each node saves inline PEM text to a file.
#[test]
fn inline_certificate_is_shown_as_a_path_and_kept_if_an_update_repeats_that_path() {
    let text = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
    let ssl = |ca: &str| json!({ "ssl": { "enable": true, "cacertfile": ca, "certfile": "own" } });
    let stored = created(ssl(text));
    let shown = stored.to_json(Reveal::Redacted);
    let path = format!("certs/cluster/links/{}/cacert.pem", stored.name);
    assert_eq!(
        (&shown["ssl"]["cacertfile"], &shown["ssl"]["certfile"]),
        (&json!(path), &json!("own"))
    );
    assert_eq!(parse_update(&shown, &stored, CONTEXT).unwrap(), stored);
    // The redacted output must differ for a renewed certificate, because it shows a digest.
    let renewed = created(ssl(&text.replace('A', "B"))).to_json(Reveal::Redacted);
    assert_ne!(renewed["certificates"], shown["certificates"]);
    // An update with a different path replaces the stored inline PEM text. On a new link, which has
    // no such text, the path is kept as an ordinary file path.
    let other = parse_update(&body(ssl("certs/ca.pem")), &stored, CONTEXT).unwrap();
    assert_eq!(other.ssl.cacertfile.as_deref(), Some("certs/ca.pem"));
    assert_eq!(created(ssl(&path)).ssl.cacertfile, Some(path));
}

#[test]
fn new_link_treats_a_secret_equal_to_the_redaction_placeholder_as_unset() {
    let link = created(json!({ "password": REDACTED, "ssl": { "password": REDACTED } }));
    assert_eq!((link.password, link.ssl.password), (None, None));
}

#[test]
fn redaction_placeholder_is_literal_in_non_secret_fields() {
    let link = created(json!({ "username": REDACTED, "topics": [REDACTED] }));
    assert_eq!(link.username.as_deref(), Some(REDACTED));
    assert!(link.topics.matches(REDACTED));
}

#[test]
fn password_may_be_a_number_or_a_file_url_which_is_shown_unredacted() {
    let link = created(json!({ "password": "file:///run/secrets/clink" }));
    assert_eq!(link.to_json(Reveal::Redacted)["password"], "file:///run/secrets/clink");
    let password = link.password.unwrap();
    assert_eq!(password.file(), Some("/run/secrets/clink"));
    assert_eq!(created(json!({ "password": 12345 })).password, Some(Secret::new("12345")));
}

#[test]
fn credentials_in_the_server_address_are_refused_and_masked() {
    let shown = violations(json!({ "server": "mqtt://user:planted-secret@h:1883" }));
    assert_eq!(shown[0]["value"], "******@h:1883");
    assert!(!json!(shown).to_string().contains("planted"));
}

#[test]
fn redaction_covers_nested_and_non_string_secrets() {
    let audit = json!([{ "a": { "password": 5 } }, { "password": null, "keyfile": "etc/key.pem" }]);
    let expected =
        json!([{ "a": { "password": REDACTED } }, { "password": null, "keyfile": "etc/key.pem" }]);
    assert_eq!(redact(&audit), expected);
}

#[test]
fn redaction_covers_the_path_the_body_and_all_headers_of_a_webhook() {
    let hook = |server: &str, tenant: &str, body: Value| {
        let headers = json!({ "x-tenant": tenant, "x-topic": "${topic}", "Content-Type": "a/b" });
        json!({ "server": server, "http": { "headers": headers, "body": body } })
    };
    let given = hook("https://h:1/services/planted?a=b", "planted", json!({ "token": "planted" }));
    assert_eq!(redact(&given), hook("https://h:1/******?a=******", REDACTED, json!(REDACTED)));
    for server in ["http://h", "http://h/", "wss://h/mqtt", "httpd:1883,b:1883"] {
        let harmless = hook(server, "file:///run/tenant", json!("${.}"));
        assert_eq!(redact(&harmless), harmless);
    }
}

#[test]
fn replacement_keeps_send_unless_it_has_its_own_or_null() {
    let link = |mut more: Value| {
        crate::config::merge(&mut more, &json!({ "name": "eu", "server": "h", "topics": [] }));
        more
    };
    let limited = link(json!({ "send": ["a/#"], "inbound": { "username": "u" } }));
    let stored = parse_create(&limited, CONTEXT).unwrap();
    let send_after = |body: &Value| {
        let replaced = crate::config::parse_over(body, Some(&stored), CONTEXT).unwrap();
        assert_eq!(parse_update(body, &stored, CONTEXT).unwrap(), replaced);
        replaced.to_json(Reveal::Stored)["send"].take()
    };
    assert_eq!(send_after(&link(json!({}))), json!(["a/#"]));
    let mut edited = limited;
    for send in [json!(["b"]), Value::Null] {
        crate::config::edit(&mut edited, &json!({ "send": send }));
        assert_eq!(send_after(&edited), send);
    }
}
