//! Tests of partial updates, which change some settings and keep the others.

use super::*;

const SHOWN_CA: &str = "certs/cluster/links/eu-west/cacert.pem";

/// Reads `stored` as the API shows it, applies the patch `change`, and parses the result as an
/// update.
fn edited(stored: &LinkConfig, change: Value) -> LinkConfig {
    let mut link = stored.to_json(Reveal::Redacted);
    edit(&mut link, &change);
    parse_update(&link, stored, CONTEXT).unwrap_or_else(|errors| panic!("{errors:?}"))
}

fn with_tls() -> LinkConfig {
    created(json!({
        "username": "us",
        "password": "planted",
        "ssl": {
            "enable": true, "verify": "verify_none", "certfile": "old.pem", "keyfile": "old.key",
            "password": "of the key",
            "cacertfile": "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----",
        },
        "tcp_opts": { "nodelay": true, "sndbuf": "64KB" },
    }))
}

#[test]
fn patching_certificates_keeps_tls_enabled_and_other_secrets() {
    let stored = with_tls();
    let ssl = json!({ "certfile": "new.pem", "keyfile": "new.key" });
    let link = edited(&stored, json!({ "ssl": ssl }));
    let mut wanted = stored.clone();
    wanted.ssl.certfile = Some("new.pem".to_owned());
    wanted.ssl.keyfile = Some(Secret::new("new.key"));
    assert_eq!(link, wanted);
    assert_eq!(stored.to_json(Reveal::Redacted)["ssl"]["cacertfile"], SHOWN_CA);
}

#[test]
fn null_in_a_patch_removes_one_setting_or_a_whole_section() {
    let stored = with_tls();
    let link = edited(&stored, json!({ "username": null, "ssl": { "password": null } }));
    assert_eq!((&link.username, &link.ssl.password), (&None, &None));
    assert_eq!((&link.password, &link.ssl.keyfile), (&stored.password, &stored.ssl.keyfile));
    let link = edited(&stored, json!({ "ssl": null, "tcp_opts": { "nodelay": null } }));
    assert_eq!(link.ssl, SslConfig::default());
    let left = link.tcp_opts.unwrap();
    assert_eq!((left.nodelay, left.sndbuf), (None, ByteSize::parse("64KB")));
}

#[test]
fn aliased_setting_can_be_changed_or_removed_by_any_alias() {
    let stored = created(json!({ "buffer": { "max_age": "1h", "overflow": "reject_qos1" } }));
    let hour = DurationOrInfinity::parse("1h");
    assert_eq!(Some(stored.buffer.max_age.clone()), hour);
    for change in [
        json!({ "buffer": { "max_age": "2h" } }),
        json!({ "resource_opts": { "request_ttl": "2h" } }),
        json!({ "resource_opts": { "request_timeout": "2h" } }),
    ] {
        let link = edited(&stored, change);
        assert_eq!(Some(link.buffer.max_age), DurationOrInfinity::parse("2h"));
        assert_eq!(link.buffer.overflow, Overflow::RejectQos1);
    }
    for change in [
        json!({ "buffer": { "max_age": null } }),
        json!({ "resource_opts": { "request_ttl": null } }),
        json!({ "buffer": null }),
    ] {
        assert_eq!(edited(&stored, change).buffer.max_age, BufferConfig::default().max_age);
    }
    let window = json!({ "resource_opts": { "async_inflight_window": 7 } });
    assert_eq!(edited(&stored, window).resource_opts.inflight_window, 7);
}

// RFC 7396, appendix A.
#[test]
fn merge_patch_matches_the_rfc_7396_examples() {
    for (mut target, change, result) in [
        (json!({ "a": "b" }), json!({ "a": "c" }), json!({ "a": "c" })),
        (json!({ "a": "b" }), json!({ "b": "c" }), json!({ "a": "b", "b": "c" })),
        (json!({ "a": "b" }), json!({ "a": null }), json!({})),
        (json!({ "a": ["b"] }), json!({ "a": "c" }), json!({ "a": "c" })),
        (json!({ "a": { "b": "c" } }), json!({ "a": [1] }), json!({ "a": [1] })),
        (json!({ "e": null }), json!({ "a": 1 }), json!({ "e": null, "a": 1 })),
        (json!([1, 2]), json!({ "a": "b", "c": null }), json!({ "a": "b" })),
        (json!({}), json!({ "a": { "bb": { "ccc": null } } }), json!({ "a": { "bb": {} } })),
    ] {
        merge(&mut target, &change);
        assert_eq!(target, result);
    }
}

#[test]
fn stored_link_keeps_a_former_default_until_it_is_lifted() {
    let with = |mqtt| created(json!({ "protocol": "mqtt", "mqtt": mqtt }));
    let kept = |link: &LinkConfig| FormerDefault::all_of(&link.to_json(Reveal::Redacted));
    for other in [with(json!({})), with(json!({ "session_expiry": "2d" })), created(json!({}))] {
        assert!(kept(&other).is_empty(), "{other:?}");
    }
    let stored = with(json!({ "session_expiry": "86400s", "keepalive": "9s" }));
    let [limit] = kept(&edited(&stored, json!({})))[..] else { panic!("one limit is expected") };
    let lifted = edited(&stored, limit.lift());
    assert_eq!(lifted.mqtt, with(json!({ "session_expiry": "30d", "keepalive": "9s" })).mqtt);
}

#[test]
fn stored_buffer_keeps_its_former_size_until_it_is_lifted() {
    for (mode, name) in [("disk", "disk_max_bytes"), ("memory", "memory_max_bytes")] {
        let buffer = json!({ "mode": mode, "disk_max_bytes": "1GB", "memory_max_bytes": "64MB" });
        let stored = created(json!({ "buffer": buffer }));
        let kept = FormerDefault::all_of(&stored.to_json(Reveal::Redacted));
        let [limit] = kept[..] else { panic!("one limit is expected in {kept:?}") };
        let lifted = edited(&stored, limit.lift()).to_json(Reveal::Redacted);
        assert_eq!(lifted["buffer"][name], "infinity");
    }
}
