//! Tests of valid link configurations: defaults, units, accepted notations and rendering.

use super::*;
use proptest::prelude::*;
use std::time::Duration;

#[test]
fn minimal_link_gets_all_default_values() {
    let link = created(json!({}));
    let shown = link.to_json(Reveal::Redacted);
    assert_eq!(
        shown,
        json!({
            "name": "eu-west", "enable": true, "server": "mqtt.eu.example",
            "clientid": "us-east",
            "topics": ["global/#"], "retained": "follow",
            "ssl": { "enable": false, "verify": "verify_peer", "depth": 10,
                     "versions": ["tlsv1.3", "tlsv1.2"], "ciphers": [],
                     "secure_renegotiate": true, "reuse_sessions": false,
                     "log_level": "notice", "hibernate_after": "5s", "middlebox_comp_mode": true },
            "pool_size": 8, "retry_interval": "15s", "max_inflight": 32,
            "resource_opts": { "buffer_mode": "memory_only", "worker_pool_size": 16,
                     "dispatch_strategy": "per_clientid", "health_check_interval": "15s",
                     "health_check_interval_jitter": "0ms", "health_check_timeout": "60s",
                     "start_timeout": "5s", "request_ttl": "infinity", "inflight_window": 100,
                     "max_buffer_bytes": "infinity" },
            "buffer": { "mode": "disk", "disk_max_bytes": "infinity", "memory_max_bytes": "infinity",
                        "max_age": "infinity", "overflow": "drop_oldest" },
            "share_client_address": true,
            "ps_actor_incarnation": 0,
        })
    );
}

#[test]
fn all_settings_round_trip_through_the_stored_form() {
    let link = created(json!({
        "enable": "false", "server": "mqtts://a:8883, [::1]:1884", "clientid": 7,
        "username": "u", "password": "p", "topics": [], "pool_size": "4",
        "retry_interval": "1m30s", "max_inflight": 0,
        "ssl": { "enable": true, "verify": "verify_none", "cacertfile": "ca.pem",
                 "server_name_indication": "disable", "versions": ["tlsv1.2"],
                 "ciphers": ["X"], "partial_chain": true, "keyfile": "k.pem", "certfile": "c.pem" },
        "tcp_opts": { "nodelay": true, "sndbuf": "4KB", "active_n": 10, "keepalive": "true" },
        "resource_opts": { "request_timeout": "2h", "async_inflight_window": 5,
                 "max_queue_bytes": "512mb", "enable_queue": true, "auto_restart_interval": "60s",
                 "dispatch_strategy": "random", "health_check_timeout": "infinity",
                 "resume_interval": "3s", "buffer_seg_bytes": 1024 },
        "buffer": { "mode": "memory", "overflow": "reject_qos1" },
        "inbound": { "clientid_prefix": "clink-eu-", "cert_cn": "eu" },
        "share_client_address": false, "ps_actor_incarnation": 9,
    }));
    assert!(!link.enable);
    assert_eq!(link.server.addresses().len(), 2);
    assert_eq!(link.server.addresses()[1].to_string(), "[::1]:1884");
    assert_eq!(link.server.scheme(), Some(Scheme::Mqtts));
    assert_eq!((link.clientid.as_str(), link.pool_size), ("7", 4));
    assert_eq!(link.retry_interval.as_duration(), Duration::from_secs(90));
    assert_eq!(link.inflight(), Some(1));
    assert_eq!(link.resource_opts.inflight_window, 5);
    assert_eq!(link.buffer.max_age.as_duration(), Some(Duration::from_secs(7200)));
    assert_eq!(link.buffer.disk_max_bytes.as_bytes(), 512 << 20);
    assert_eq!(link.ps_actor_incarnation, 9);
    let stored = link.to_json(Reveal::Stored);
    assert_eq!(parse_stored(&stored, CONTEXT).unwrap(), link);
    assert_eq!(stored["retry_interval"], "1m30s");
    assert_eq!(stored["resource_opts"]["max_buffer_bytes"], "512mb");
}

#[test]
fn durations_are_parsed_as_in_emqx() {
    for (text, ms) in [
        ("15s", 15_000),
        ("1m30s", 90_000),
        ("1.5s", 1_500),
        ("100ms", 100),
        ("250", 250),
        ("1h", 3_600_000),
        ("1d", 86_400_000),
        ("1w", 604_800_000),
        ("1f", 1_209_600_000),
        ("0ms", 0),
    ] {
        assert_eq!(Span::parse(text).map(|span| span.as_ms()), Some(ms), "{text}");
    }
    for text in ["", "s", "15x", "1.s", ".5s", "-1s", "1s2", "1e3s", "999999999999999999w", "1..5s"]
    {
        assert_eq!(Span::parse(text), None, "{text}");
    }
}

#[test]
fn size_with_a_space_or_fraction_is_stored_in_the_form_of_older_releases() {
    for (text, stored) in [("50 KB", "50KB"), ("1.5GB", "1536MB"), ("0.05 KB", "51B")] {
        assert_eq!(ByteSize::parse(text).unwrap().as_text(), stored);
    }
}

#[test]
fn sizes_are_parsed_as_in_emqx() {
    for (text, bytes) in
        [("0", 0), ("100", 100), ("100B", 100), ("4KB", 4096), ("4kb", 4096), ("1GB", 1 << 30)]
    {
        assert_eq!(ByteSize::parse(text).map(|size| size.as_bytes()), Some(bytes), "{text}");
    }
    for text in [
        "",
        "KB",
        "1.5",
        "1.5B",
        "1.MB",
        ".5MB",
        "1.2.3MB",
        "1,5MB",
        "1Mb",
        "1TB",
        "-1",
        "99999999999GB",
    ] {
        assert_eq!(ByteSize::parse(text), None, "{text}");
    }
}

#[test]
fn address_without_a_port_defaults_to_1883() {
    for (text, host, port) in [
        ("h", "h", 1883),
        ("h:11883", "h", 11883),
        ("mqtt://h", "h", 1883),
        ("10.0.0.1", "10.0.0.1", 1883),
        ("[2001:db8::1]", "2001:db8::1", 1883),
        ("[2001:db8::1]:8883", "2001:db8::1", 8883),
    ] {
        let servers = Servers::parse(text).unwrap();
        let address = &servers.addresses()[0];
        assert_eq!((address.host.as_str(), address.port), (host, port), "{text}");
    }
}

#[test]
fn one_pass_of_connection_attempts_tries_each_server_address_exactly_once() {
    let servers = Servers::parse("a,b,c").unwrap();
    for (home, random, order) in [
        (None, 0, "abc"),
        (None, 1, "bca"),
        (None, 5, "cab"),
        // Start with the address that the previous connection used (W-44).
        (Some(1), 0, "bac"),
        (Some(1), 2, "bca"),
        (Some(3), 0, "abc"),
    ] {
        let hosts: String =
            servers.round(home, random).map(|(_, address)| address.host.as_str()).collect();
        assert_eq!(hosts, order);
    }
}

#[test]
fn read_only_response_fields_are_accepted_in_a_request() {
    let mut shown = created(json!({})).to_json(Reveal::Redacted);
    let states = ["status", "node_status", "replication_status", "reason", "since"];
    for field in states.into_iter().chain(["warnings", "routes"]) {
        shown[field] = json!("x");
    }
    assert!(parse_create(&shown, CONTEXT).is_ok());
}

#[test]
fn link_update_cannot_change_the_name_or_ps_actor_incarnation_fields() {
    let stored = LinkConfig { ps_actor_incarnation: 41, ..created(json!({})) };
    let sent = body(json!({ "name": "other", "ps_actor_incarnation": 0 }));
    let updated = parse_update(&sent, &stored, CONTEXT).unwrap();
    assert_eq!((updated.name.as_str(), updated.ps_actor_incarnation), ("eu-west", 41));
}

#[test]
fn update_resets_omitted_options_to_their_defaults() {
    let stored = created(json!({ "pool_size": 2, "buffer": { "mode": "memory" } }));
    let updated = parse_update(&body(json!({})), &stored, CONTEXT).unwrap();
    assert_eq!((updated.pool_size, updated.buffer.mode), (8, BufferMode::Disk));
}

#[test]
fn update_of_a_buffer_limit_with_two_names_uses_the_value_that_was_changed() {
    let stored = created(json!({}));
    let shown = stored.to_json(Reveal::Redacted);
    let mut old_name = shown.clone();
    old_name["resource_opts"]["request_ttl"] = json!("45s");
    old_name["resource_opts"]["max_buffer_bytes"] = json!("2GB");
    let updated = parse_update(&old_name, &stored, CONTEXT).unwrap();
    assert_eq!(updated.buffer.max_age.as_text(), "45s");
    assert_eq!(updated.buffer.disk_max_bytes.as_text(), "2GB");
    let mut our_name = shown;
    our_name["buffer"]["max_age"] = json!("1h");
    our_name["buffer"]["disk_max_bytes"] = json!("4GB");
    let updated = parse_update(&our_name, &stored, CONTEXT).unwrap();
    assert_eq!(updated.buffer.max_age.as_text(), "1h");
    assert_eq!(updated.buffer.disk_max_bytes.as_text(), "4GB");
}

#[test]
fn unknown_fields_are_ignored_in_stored_state_but_not_in_files() {
    let mut stored = created(json!({})).to_json(Reveal::Stored);
    stored["from_the_future"] = json!(1);
    assert!(parse_stored(&stored, CONTEXT).is_ok());
    assert!(parse_file(&stored, CONTEXT).is_err());
}

#[test]
fn inline_pems_lists_certificates_given_as_pem_text_but_not_file_paths() {
    let pem = "-----BEGIN CERTIFICATE-----\nx\n-----END CERTIFICATE-----";
    let link = created(json!({ "ssl": { "cacertfile": pem, "certfile": "etc/c.pem" } }));
    assert_eq!(link.ssl.inline_pems(), [("cacertfile", pem)]);
}

#[test]
fn empty_credentials_count_as_unset() {
    let link = created(json!({ "username": "", "password": "", "clientid": "" }));
    assert_eq!((link.username, link.password), (None, None));
    assert_eq!(link.clientid, "us-east");
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        "[a-z0-9/+#:.$, -]{0,12}".prop_map(Value::from),
        proptest::sample::select(vec!["infinity", "15s", "1MB", "mqtts://h:1", REDACTED, "disk"])
            .prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 24, 6, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::vec((field(), inner), 0..6)
                .prop_map(|pairs| Value::Object(pairs.into_iter().collect())),
        ]
    })
}

fn field() -> impl Strategy<Value = String> {
    let names = [
        "name",
        "enable",
        "server",
        "clientid",
        "username",
        "password",
        "ssl",
        "topics",
        "pool_size",
        "retry_interval",
        "max_inflight",
        "tcp_opts",
        "resource_opts",
        "buffer",
        "inbound",
        "verify",
        "keyfile",
        "versions",
        "request_ttl",
        "max_buffer_bytes",
        "mode",
        "max_age",
        "health_check_interval",
        "sndbuf",
        "cert_cn",
        "foo",
    ];
    proptest::sample::select(names.to_vec()).prop_map(str::to_owned)
}

proptest! {
    /// Accepted configurations survive a storage round trip, nothing panics, and errors render as
    /// JSON.
    #[test]
    fn validation_never_panics_on_arbitrary_json(
        fields in proptest::collection::vec((field(), any_json()), 0..6),
        whole in any_json(),
    ) {
        let mut sent = body(json!({}));
        for (name, value) in fields {
            sent[name] = value;
        }
        for value in [&sent, &whole] {
            crate::fuzz::rest_link_json(value.to_string().as_bytes());
            if let Err(errors) = parse_create(value, CONTEXT) {
                let text = all_errors_text(&errors, PathBase::Create);
                prop_assert!(serde_json::from_str::<Value>(&text).is_ok());
            }
            let _ = parse_update(value, &created(json!({})), CONTEXT);
        }
    }
}
