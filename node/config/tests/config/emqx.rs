//! Tests of loading unmodified EMQX configuration files.

use spanmq_config::{ConfigErrors, Flags, Inputs, Loaded, load};

use crate::common::{CONFIG, Files, config, errors};

fn check(text: &str) -> Result<Loaded, ConfigErrors> {
    let files = ["acl.conf", "certs/cacert.pem", "certs/cert.pem", "certs/key.pem"];
    let files = files.iter().fold(Files::with_config(text), |files, name| {
        files.and(&format!("/etc/spanmq/{name}"), "x")
    });
    let inputs = Inputs { file: Some(CONFIG.into()), flags: Flags::default(), env: vec![] };
    load(&inputs, |path| files.read(path))
}

fn lines<T: ToString>(messages: &[T]) -> Vec<String> {
    messages.iter().map(|one| one.to_string().replace(&format!("{CONFIG}:"), "")).collect()
}

#[test]
fn emqx_file_without_unsupported_features_loads() {
    let loaded = check(include_str!("../emqx/five-eight.conf"))
        .unwrap_or_else(|found| panic!("{:#?}", lines(&found.errors)));
    let config = &loaded.config;
    let acl = config.authorization.sources[0].path.as_deref();
    assert_eq!(acl.and_then(|path| path.to_str()), Some("/etc/spanmq/acl.conf"));
    assert!(config.dashboard.listeners.https.as_ref().is_some_and(|https| !https.enable));
    let warnings = lines(&loaded.warnings);
    assert!(warnings.len() < 30, "{warnings:#?}");
    let vm = "6:3: `node.process_limit`, `node.max_ports`, `node.global_gc_interval`, `force_gc`, \
              `sysmon` are ignored: there is no Erlang VM";
    assert!(warnings.iter().any(|warning| warning == vm), "{warnings:#?}");
}

#[test]
fn unsupported_features_are_reported_once_with_a_reason() {
    let found = check(include_str!("../emqx/functions.conf")).unwrap_err();
    let errors = lines(&found.errors);
    assert!(!errors.join("").contains("s3cret"));
    let expected = [
        "2:1: `listeners.quic` does not exist here: there is no MQTT over QUIC; remove it",
        "3:61: `listeners.tcp.inside.access_rules` does not exist here: addresses are allowed and denied by rules (`authorization`); remove it",
        "4:1: `zones` does not exist here: settings are the same for all listeners; write them under `mqtt`; remove it",
        "5:1: `rule_engine.rules`, `schema_registry.schemas` do not exist here: there is no rule engine; remove them",
        "6:1: `bridges`, `connectors`, `actions` do not exist here: `cluster.links` sends to MQTT, HTTP and Kafka; `spanmq config import FILE` converts the last two; remove them",
        "11:1: `exhook.servers` does not exist here: there are no hooks or plugins; remove it",
        "12:1: `rewrite` does not exist here: topics are not rewritten; remove it",
        "13:1: `psk_authentication` does not exist here: TLS works only with certificates; remove it",
        "14:1: `log.console_handler` is called `log.console` here",
        "15:1: `cluster.static.seeds` is called `cluster.join.seeds` here",
        "16:19: `authentication.1.mechanism`: scram does not exist here: use a user file, `spanmq users`, JWT, or an HTTP service in front of your database",
        "17:26: `authorization.sources.1.type`: redis does not exist here: use a rule file, `spanmq acl`, or an HTTP service in front of your database",
    ];
    assert_eq!(errors, expected);
}

#[test]
fn emqx_4_keys_are_reported_with_their_replacements() {
    let found = check(include_str!("../emqx/four.conf")).unwrap_err();
    let expected = [
        "9:1: `log.level` is called `log.console.level` here",
        "11:1: `acl_nomatch` is called `authorization.no_match` here",
        "12:1: `acl_file` does not exist here: write `authorization.sources = [{ type = file, path = \"acl.conf\" }]`; remove it",
        "16:1: `zone` does not exist here: most of these keys have the same name under `mqtt`; remove it",
        "20:1: `listener` does not exist here: write `listeners.tcp.NAME.bind = \"0.0.0.0:1883\"` and so on; remove it",
    ];
    assert_eq!(lines(&found.errors), expected);
    assert_eq!(found.warnings.len(), 7, "{:#?}", lines(&found.warnings));
}

#[test]
fn listener_set_to_emqx_value_marked_for_deletion_is_disabled() {
    let text =
        "listeners.tcp.default = marked_for_deletion\nlisteners.ssl.default = marked_for_deletion";
    let config = check(text).unwrap_or_else(|found| panic!("{:#?}", lines(&found.errors))).config;
    assert_eq!(config.listeners.enabled().count(), 0);
}

#[test]
fn sections_saved_with_the_defaults_of_emqx_6_3_load() {
    let loaded = check(include_str!("../emqx/six-three.conf"))
        .unwrap_or_else(|found| panic!("{:#?}", lines(&found.errors)));
    assert_eq!(loaded.config.listeners.enabled().count(), 2);
}

#[test]
fn unknown_keys_and_unsupported_restrictions_are_never_ignored() {
    let unknown = [
        "node",
        "listeners.tcp.default.tcp_options",
        "listeners.tcp.default.tarpit",
        "listeners.ws.a.websocket",
        "listeners.ssl.a.ssl_options",
        "flapping_detect",
        "flapping_detect.by_clientid",
        "banned",
        "retainer",
        "authentication_settings",
        "authentication.1.ssl",
        "authorization.cache",
        "authorization.node_cache",
        "dashboard",
        "dashboard.listeners.https.ssl_options",
        "exhook",
    ];
    for section in unknown {
        let found = errors(&format!("{section}.sundays = true\nflapping_detect.enable = false"));
        assert!(found.concat().contains("unknown key"), "{section}: {found:?}");
    }
    for text in [
        "flapping_detect { enable = false, window_time = disabled, by_peerhost {} }",
        "flapping_detect.by_username.max_count = 3",
        "mqtt.max_connect_packet_size = 4KB",
        "listeners.tcp.default.subscribes_rate = \"5/s\"",
        "listeners.ssl.a.ssl_options { verify = verify_peer, depth = 0 }",
        "authorization.topic_template_allow.slash = true",
    ] {
        assert!(errors(text).concat().contains("does not exist here"), "{text}");
    }
}

#[test]
fn flapping_by_client_id_replaces_the_older_keys() {
    let of = |text: &str| config(&format!("flapping_detect {{ {text} }}")).config.flapping_detect;
    let rule = "max_count = 3, ban_time = 1h";
    assert_eq!(
        of(&format!("window_time = 9s, by_clientid {{ {rule} }}")),
        of(&format!("enable = true, {rule}"))
    );
    assert_eq!(of("by_clientid {}"), of("enable = true"));
    assert_eq!(of("enable = true, by_clientid = none"), of(""));
}

/// Loads `/etc/emqx/emqx.conf`, with `emqx.env` and `acl.conf` next to it.
fn start(text: &str, env_file: &str, rules: &str) -> Result<Loaded, String> {
    let files = Files::default().and("/etc/emqx/emqx.conf", text).and("/etc/emqx/pem", "");
    let files = files.and("/etc/emqx/emqx.env", env_file).and("/etc/emqx/acl.conf", rules);
    let env = vec![("EMQX_SECURITY_PROFILE".into(), "legacy".into())];
    let inputs = Inputs { file: Some("/etc/emqx/emqx.conf".into()), env, ..Inputs::default() };
    load(&inputs, |path| files.read(path)).map_err(|errors| errors.to_string())
}

#[test]
fn default_listener_address_applies_to_each_bind_without_an_address() {
    let text = r#"node.name = "emqx@10.0.0.7"
        listeners { tcp.own.bind = "0.0.0.0:1", tcp.port.bind = ":2", ws.default {} }
        dashboard.listeners.https { bind = 3, ssl_options { certfile = pem, keyfile = pem } }"#;
    let address = "EMQX_NODE__DEFAULT_LISTENER_ADDRESS";
    for (env_file, host) in [
        (String::new(), "0.0.0.0"),
        (format!("{address}=loopback"), "127.0.0.1"),
        (format!("{address}=nodename"), "10.0.0.7"),
        (format!("{address}=::1"), "[::1]"),
        ("EMQX_SECURITY_PROFILE=hardened".into(), "127.0.0.1"),
        (format!("EMQX_SECURITY_PROFILE=hardened\n{address}=all"), "0.0.0.0"),
    ] {
        let config = start(text, &env_file, "").unwrap().config;
        let (tcp, https) = (&config.listeners.tcp, config.dashboard.listeners.https.unwrap());
        let ws = config.listeners.ws["default"].bind;
        let binds = [tcp["default"].bind, tcp["port"].bind, https.bind.unwrap(), ws];
        let expected = [1883, 2, 3, 8083].map(|port| format!("{host}:{port}"));
        assert_eq!(binds.map(|it| it.0.to_string()), expected, "{env_file}");
        assert_eq!(tcp["own"].bind.0.to_string(), "0.0.0.0:1");
    }
    let error = start(text, &format!("{address}=mqtt.example"), "").unwrap_err();
    assert!(error.contains("in emqx.env") && error.contains("cannot be converted"), "{error}");
}

#[test]
fn hardened_profile_changes_only_the_defaults_of_logins() {
    let strictness = |more: &str, profile: &str| {
        let text = format!("authentication {{ mechanism = jwt, secret = s }}\n{more}");
        let config = start(&text, &format!("EMQX_SECURITY_PROFILE={profile}"), "")?.config;
        let needs_token = config.authentication[0].on_missing_jwt.as_str() == "deny";
        Ok::<_, String>([!config.authentication_settings.ignore_backend_failures, needs_token])
    };
    let by_profile = "authentication_settings.ignore_backend_failures = per_security_profile";
    let lenient = "authentication_settings.ignore_backend_failures = true
                   authentication.on_missing_jwt = ignore";
    assert_eq!(strictness(by_profile, "hardened"), Ok([true; 2]));
    assert_eq!(strictness(by_profile, "legacy"), Ok([false; 2]));
    assert_eq!(strictness(lenient, "hardened"), Ok([false; 2]));
    assert!(strictness("", "hardend").unwrap_err().contains("legacy or hardened"));
}

#[test]
fn node_refuses_rules_that_emqx_read_differently() {
    let text = "authorization.sources.path = acl.conf";
    let error = start(text, "", "\n{allow, all, all, [\"a/%u\"]}.").unwrap_err();
    assert!(error.starts_with("/etc/emqx/acl.conf:2:1") && error.contains("${%}u"), "{error}");
    assert!(start(text, "", "{allow, all, all, [\"a/${%}u\"]}.").is_ok());
}
