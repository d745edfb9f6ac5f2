//! Settings that are present but switched off, in the forms that EMQX files have.

use spanmq_config::{Flags, Loaded};

use crate::common::{Files, config};

const LISTENERS: &str = "
listeners.ssl.a { bind = 8883, ssl_options { certfile = pem, keyfile = pem } }
dashboard.listeners.https { bind = 18084, ssl_options { certfile = pem, keyfile = pem } }
";

fn load(text: &str) -> Result<Loaded, Vec<String>> {
    let files = Files::with_config(&format!("{LISTENERS}{text}"));
    files.and("/etc/spanmq/pem", "").load(&[], Flags::default())
}

#[test]
fn every_way_to_switch_a_setting_off_gives_its_default() {
    let defaults = load("").unwrap().config;
    let sections = ["banned", "crl_cache", "flapping_detect"];
    let keys = [
        "authorization.include_mountpoint",
        "banned.bootstrap_file",
        "crl_cache.capacity",
        "crl_cache.http_timeout",
        "crl_cache.refresh_interval",
        "dashboard.listeners.https.ssl_options.crlfile",
        "dashboard.listeners.https.ssl_options.enable_crl_check",
        "flapping_detect.enable",
        "listeners.ssl.a.bytes_burst",
        "listeners.ssl.a.bytes_rate",
        "listeners.ssl.a.max_conn_burst",
        "listeners.ssl.a.max_conn_rate",
        "listeners.ssl.a.messages_burst",
        "listeners.ssl.a.messages_rate",
        "listeners.ssl.a.mountpoint",
        "listeners.ssl.a.ssl_options.crlfile",
        "listeners.ssl.a.ssl_options.enable_crl_check",
        "listeners.ssl.a.tcp_options.sndbuf",
        "retainer.backend.cache_size",
    ];
    for value in ["\"\"", "false", "off", "none", "disabled", "infinity", "[]", "{}"] {
        for names in [&sections[..], &keys[..]] {
            let lines: Vec<_> = names.iter().map(|name| format!("{name} = {value}")).collect();
            let loaded = load(&lines.join("\n"));
            assert_eq!(loaded.map(|it| it.config == defaults), Ok(true), "{lines:?}");
        }
    }
}

#[test]
fn invalid_values_of_an_unused_feature_cause_one_warning() {
    let defaults = load("").unwrap();
    for text in [
        "flapping_detect { enable = false, window_time = disabled, max_count = 0 }",
        "crl_cache { capacity = 0, http_timeout = 2h }",
        "authorization.include_mountpoint = 0",
        "banned { enable = false, bootstrap_file = pem }",
    ] {
        let loaded = load(text).unwrap();
        assert_eq!(loaded.config, defaults.config, "{text}");
        assert_eq!(loaded.warnings.len(), defaults.warnings.len() + 1, "{text}");
    }
}

#[test]
fn invalid_values_of_a_feature_in_use_are_errors() {
    for text in [
        "flapping_detect { enable = true, window_time = disabled }",
        "flapping_detect = true",
        "banned.bootstrap_file = missing.csv",
        "listeners.ssl.a { mountpoint = false, messages_rate = fast }",
        "listeners.ssl.a.mountpoint = tenants",
        "crl_cache.capacity = 0
         listeners.ssl.a.ssl_options { verify = verify_peer, cacertfile = pem, enable_crl_check = true }",
    ] {
        assert_eq!(load(text).unwrap_err().len(), 1, "{text}");
    }
}

#[test]
fn valid_zero_keeps_its_meaning() {
    assert_ne!(config("retainer.backend.cache_size = \"0\"").config, config("").config);
}

#[test]
fn environment_switches_a_setting_off() {
    let env = [("EMQX_FLAPPING_DETECT__WINDOW_TIME", "disabled")];
    assert!(Files::default().load(&env, Flags::default()).is_ok());
}

#[test]
fn implied_listener_stays_closed_beside_one_with_a_mountpoint() {
    let tenants = r#"listeners.tcp.tenants { bind = 1884, mountpoint = "t/${username}/" }"#;
    let is_open = |text: &str| config(text).config.listeners.tcp["default"].enable;
    assert!(!is_open(tenants));
    assert!(is_open(&format!("{tenants}\nlisteners.tcp.default.enable = true")));
    assert!(is_open("listeners.tcp.other.bind = 1884"));
}
