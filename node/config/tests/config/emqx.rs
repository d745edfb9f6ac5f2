//! Tests of loading unmodified EMQX configuration files.

use spanmq_config::{ConfigErrors, Flags, Inputs, Loaded, load};

use crate::common::{CONFIG, Files};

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
