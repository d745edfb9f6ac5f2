//! Tests of the restarts that a configuration change causes (C-15), and of configuration warnings.

use super::*;

const NONE: Restarts = Restarts { replication: false, pool: false };

fn effect(fields: Value) -> Restarts {
    Restarts::between(&created(json!({})), &created(fields))
}

#[test]
fn each_changed_setting_restarts_only_the_affected_parts_of_the_link() {
    for (fields, replication, pool) in [
        (json!({ "server": "other" }), true, true),
        (json!({ "clientid": "x" }), true, true),
        (json!({ "username": "u" }), true, true),
        (json!({ "password": "p" }), true, true),
        (json!({ "ssl": { "enable": true } }), true, true),
        (json!({ "topics": ["a"] }), true, false),
        (json!({ "pool_size": 2 }), false, true),
        (json!({ "retry_interval": "20s" }), false, true),
        (json!({ "max_inflight": 2 }), false, true),
        (json!({ "resource_opts": { "start_timeout": "1s" } }), false, true),
        (json!({ "tcp_opts": { "nodelay": true } }), false, true),
        (json!({ "inbound": { "username": "u" } }), false, false),
        (json!({ "share_client_address": false }), false, false),
        (json!({ "compression": "off" }), true, true),
    ] {
        let effect = effect(fields.clone());
        assert_eq!((effect.replication, effect.pool), (replication, pool), "{fields}");
    }
}

#[test]
fn same_values_in_another_notation_restart_nothing() {
    let effect = effect(json!({ "retry_interval": 15000, "pool_size": "8", "enable": "true" }));
    assert_eq!(effect, NONE);
}

// C-12: the change counter `ps_actor_incarnation` is not a setting.
#[test]
fn changing_only_ps_actor_incarnation_restarts_nothing() {
    let old = created(json!({}));
    let counted = LinkConfig { ps_actor_incarnation: 7, ..old.clone() };
    assert_eq!(Restarts::between(&old, &counted), NONE);
}

#[test]
fn config_change_that_enables_or_disables_a_link_reports_no_parts_to_restart() {
    let on = created(json!({}));
    let off = created(json!({ "enable": false, "pool_size": 1 }));
    assert_eq!(Restarts::between(&on, &off), NONE);
    assert_eq!(Restarts::between(&off, &on), NONE);
}

#[test]
fn changing_a_disabled_link_restarts_nothing() {
    let off = |size: u32| created(json!({ "enable": false, "pool_size": size }));
    assert_eq!(Restarts::between(&off(1), &off(2)), NONE);
}

fn codes(link: &LinkConfig) -> Vec<&'static str> {
    warnings(link).iter().map(|warning| warning.code).collect()
}

#[test]
fn valid_but_suspicious_settings_produce_warnings() {
    assert_eq!(codes(&created(json!({}))), [] as [&str; 0]);
    let short = created(json!({ "resource_opts": { "request_ttl": "15s" } }));
    assert_eq!(codes(&short), ["request_ttl_too_short"]);
    let blind = created(json!({ "ssl": { "enable": true, "verify": "verify_none" } }));
    assert_eq!(codes(&blind), ["tls_verify_none"]);
    let odd =
        created(json!({ "ssl": { "enable": true, "ciphers": ["X"], "reuse_sessions": false } }));
    assert_eq!(codes(&odd), ["ssl_fields_ignored"]);
    assert!(warnings(&odd)[0].message.contains("ciphers"));
    assert!(
        !warnings(&odd)[0].message.contains("reuse_sessions"),
        "default values are not reported"
    );
    let idle = created(json!({ "tcp_opts": { "active_n": 10, "delay_send": true } }));
    assert_eq!(codes(&idle), ["tcp_opts_ignored"]);
    assert_eq!(codes(&created(json!({ "topics": ["a/b, c/d"] }))), ["topic_has_comma"]);
    let file = body(json!({ "server": "mqtts://h", "ssl": { "enable": false } }));
    assert_eq!(codes(&parse_file(&file, CONTEXT).unwrap()), ["mqtts_requires_ssl_enable"]);
}
