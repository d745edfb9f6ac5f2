//! Tests of the message and position of every kind of configuration error.

use spanmq_config::Flags;

use crate::common::{Files, config, errors};

fn one_error(text: &str, expected: &str) {
    assert_eq!(errors(text), [expected], "{text}");
}

#[test]
fn unclosed_brackets_and_quotes_are_reported_at_their_start() {
    one_error("node {\n  name = \"a@b\"\n", "1:6: this `{` is never closed");
    one_error("x = 1\ncluster.links = [\n {a = 1}", "2:17: this `[` is never closed");
    one_error("node.name = \"a@b\n", "1:13: the text that begins here has no closing quote");
    one_error(
        "node.name = \"\"\"a@b\n\n",
        "1:13: the text that begins here has no closing `\"\"\"`",
    );
    one_error("a {\n b = [1\n}", "3:1: this `}` does not match the `[` on line 2");
    one_error("a = 1\n}", "2:1: this `}` has no opening bracket");
    one_error("{ dev = false }\nx = 1", "2:1: text after the brace that closes the file");
}

#[test]
fn missing_values_and_missing_quotes_are_reported() {
    one_error("durability", "1:1: `durability` is followed by neither `=` nor `{`");
    one_error("durability =\n", "1:1: this key has no value");
    one_error("a { b }", "1:5: `b` is followed by neither `=` nor `{`");
    one_error("cluster.name = a!b", "1:17: text with `!` must be in double quotes");
    one_error(
        "dev = false durability = local",
        "1:24: `=` follows a value; is a line end or a comma missing?",
    );
    one_error(
        "node.name = \"a\\qb\"",
        "1:15: a backslash must be followed by one of \" \\ / b f n r t uXXXX",
    );
}

#[test]
fn brackets_in_comments_and_strings_are_ignored() {
    let text =
        "# { [ \"\n// }\nlog.console.level = debug # }\nnode { data_dir = \"/a{b]\" } // [\n";
    assert_eq!(config(text).config.node.data_dir.to_str(), Some("/a{b]"));
}

#[test]
fn ellipsis_copied_from_an_example_gets_a_specific_error() {
    let expected =
        "`...` is a placeholder from an example; remove it or replace it with real content";
    one_error("cluster {\n  ...\n}", &format!("2:3: {expected}"));
    one_error("a = [1, ...]", &format!("1:9: {expected}"));
}

#[test]
fn all_unknown_keys_are_reported_with_suggestions() {
    let text =
        "durabilty = local\nmqtt { max_inflght = 3\n zzz = 1 }\nlisteners.tcp.default.bnd = 1\n";
    assert_eq!(
        errors(text),
        [
            "1:1: unknown key `durabilty`; did you mean `durability`?",
            "2:8: unknown key `mqtt.max_inflght`; did you mean `mqtt.max_inflight`?",
            "3:2: unknown key `mqtt.zzz`",
            "4:1: unknown key `listeners.tcp.default.bnd`; did you mean `listeners.tcp.default.bind`?",
        ]
    );
}

#[test]
fn invalid_value_error_describes_the_expected_format() {
    for (text, expected) in [
        (
            "mqtt.idle_timeout = soon",
            "`mqtt.idle_timeout`: soon is not a duration such as 15s, 1m30s or a number of milliseconds",
        ),
        (
            "mqtt.max_packet_size = 1.5XB",
            "`mqtt.max_packet_size`: 1.5XB is not a size such as 512KB, 1MB or a number of bytes",
        ),
        ("mqtt.max_packet_size = 1GB", "`mqtt.max_packet_size`: 1GB is not between 64B and 256MB"),
        ("mqtt.max_inflight = 0", "`mqtt.max_inflight`: 0 is not between 1 and 65535"),
        (
            "mqtt.max_inflight = 70000",
            "`mqtt.max_inflight`: 70000 is not a whole number between 0 and 65535",
        ),
        ("mqtt.retain_available = maybe", "`mqtt.retain_available`: maybe is not true or false"),
        (
            "mqtt.server_keepalive = never",
            "`mqtt.server_keepalive`: never is not a whole number between 0 and 65535 or disabled",
        ),
        ("mqtt = 3", "`mqtt`: 3 is not a section in braces"),
        ("authentication = 3", "`authentication`: 3 is not a list in brackets"),
        ("durability = disk", "`durability`: disk is not one of memory, local, local_fsync"),
        (
            "mqtt.shared_subscription_strategy = round_robbin",
            "round_robbin is not one of random, round_robin, round_robin_per_group, local, sticky, hash_clientid, hash_topic",
        ),
        (
            "node.name = spanmq",
            "`node.name`: spanmq is not allowed: a node name is NAME@HOST with exactly one `@`, such as spanmq@10.0.0.1",
        ),
        (
            "node.name = \"a/b@c\"",
            "`node.name`: a/b@c is not allowed: a node name is NAME@HOST without `/`, `+` and `#`",
        ),
        (
            "cluster.name = \"a+b\"",
            "`cluster.name`: a+b is not allowed: a cluster name has no `/`, `+`, `#` and no control characters",
        ),
        (
            "listeners.tcp.default.bind = \"h:1:2\"",
            "`listeners.tcp.default.bind`: h:1:2 is not an address such as 0.0.0.0:1883, \"[::1]:1883\" or a port",
        ),
        (
            "authentication = [{backend = ldap}]",
            "`authentication.1.backend`: ldap does not exist here: use a user file, `spanmq users`, JWT, \
             or an HTTP service in front of your database",
        ),
    ] {
        let found = errors(text);
        assert!(found.len() == 1 && found[0].ends_with(expected), "{text}\n{found:#?}");
    }
}

#[test]
fn invalid_secret_is_not_quoted_in_the_error() {
    let found = errors("dashboard.default_password = [hunter2]");
    assert_eq!(found, ["1:1: `dashboard.default_password`: the value is not text"]);
}

#[test]
fn non_loopback_api_requires_tls_or_the_insecure_setting() {
    one_error(
        "dashboard.listeners.http.bind = \"0.0.0.0:18083\"",
        "1:1: `dashboard.listeners.http.bind`: 0.0.0.0:18083 would serve the API without TLS beyond \
         this machine; use `dashboard.listeners.https`, or --insecure if you must",
    );
    config("insecure = true, dashboard.listeners.http.bind = \"0.0.0.0:18083\"");
    // A `bind` with only a port number keeps the API on loopback.
    let port = config("dashboard.listeners.http.bind = 8080").config.dashboard.listeners.http;
    assert_eq!(port.bind.0.to_string(), "127.0.0.1:8080");
}

#[test]
fn dev_mode_restricts_all_listeners_to_loopback() {
    let loaded = config("dev = true");
    assert_eq!(loaded.config.cluster.listen.0.to_string(), "127.0.0.1:5370");
    let bind = loaded.config.listeners.tcp["default"].bind;
    assert_eq!(bind.0.to_string(), "127.0.0.1:1883");
    let text = "dev = true\nlisteners.ws.default.bind = \"0.0.0.0:8083\"";
    one_error(
        text,
        "2:1: `listeners.ws.default.bind`: 0.0.0.0:8083 is not a loopback address, which --dev requires",
    );
}

#[test]
fn init_and_join_flags_cannot_be_combined() {
    let flags = Flags {
        init: true,
        join: Some("n1:5370".into()),
        join_token: Some(spanmq_config::Secret::new("t")),
        ..Flags::default()
    };
    assert_eq!(
        Files::default().load(&[], flags).unwrap_err(),
        [
            "flag --join: --init creates a new cluster and --join joins an existing one; use only one of them"
        ]
    );
    let flags = Flags { join: Some("n1:5370".into()), ..Flags::default() };
    assert_eq!(
        Files::default().load(&[], flags).unwrap_err(),
        ["flag --join: `cluster.join.token` is missing: joining needs the token that `spanmq \
          cluster token` prints on a member"]
    );
}

#[test]
fn two_listeners_cannot_share_an_address() {
    one_error(
        "listeners.tcp.other.bind = 1883",
        "1:1: `listeners.tcp.other.bind`: 0.0.0.0:1883 is already taken by `listeners.tcp.default.bind`",
    );
    config("listeners.tcp { default.bind = 0, other.bind = 0 }");
}

#[test]
fn a_tls_listener_needs_files_that_exist() {
    assert_eq!(
        errors("listeners.ssl.default { ssl_options.verify = verify_peer }"),
        [
            "1:25: `listeners.ssl.default.ssl_options.certfile` is missing: a TLS listener needs it",
            "1:25: `listeners.ssl.default.ssl_options.keyfile` is missing: a TLS listener needs it",
            "1:25: `listeners.ssl.default.ssl_options.cacertfile` is missing: verify_peer checks client certificates against it",
        ]
    );
    assert_eq!(
        errors(
            "listeners.ssl.default.ssl_options { certfile = certs/c.pem, keyfile = \"/k.pem\" }"
        ),
        [
            "1:37: `listeners.ssl.default.ssl_options.certfile`: cannot read /etc/spanmq/certs/c.pem: no such file",
            "1:61: `listeners.ssl.default.ssl_options.keyfile`: cannot read /k.pem: no such file",
        ]
    );
}

#[test]
fn link_validation_errors_include_file_positions() {
    let text = "cluster { name = us\n links = [\n\
        { name = us, server = \"h:1\", topics = [] },\n\
        { name = eu, server = \"h:1\", topics = [],\n  pasword = hunter2, pool_size = 0 },\n\
        { name = a, server = \"a:1\", topics = [\"a/#\",\n \"a/b\"] } ] }";
    let found = errors(text);
    assert!(
        found.iter().any(|error| error
            .starts_with("3:3: `cluster.links.1.name`: this is the name of this cluster")),
        "{found:#?}"
    );
    assert!(found.iter().any(|error| error == "5:3: unknown key `cluster.links.2.pasword`; did you mean `cluster.links.2.password`?"), "{found:#?}");
    assert!(
        found.iter().any(|error| error
            == "5:22: `cluster.links.2.pool_size`: expected a whole number from 1 to 1024"),
        "{found:#?}"
    );
    assert!(
        found.iter().any(|error| error
            .starts_with("6:29: `cluster.links.3.topics`: other filters already cover these: a/b")),
        "{found:#?}"
    );
    assert_eq!(found.len(), 4, "{found:#?}");
    assert!(!found.join("").contains("hunter2"));
}

#[test]
fn two_links_to_one_cluster_are_refused() {
    let link = "{ name = eu, server = \"h:1\", topics = [] }";
    one_error(
        &format!("cluster.links = [{link}, {link}]"),
        "1:1: `cluster.links`: several links have the same name: eu",
    );
}

#[test]
fn well_known_emqx_password_is_rejected_as_default_password() {
    one_error(
        "dashboard.default_password = public",
        "1:1: `dashboard.default_password` is a well-known default password; leave it out to get a random one",
    );
}

#[test]
fn election_timeout_below_three_heartbeats_is_rejected() {
    one_error(
        "raft { heartbeat_interval = 300ms\n election_timeout = 500ms }",
        "2:2: `raft.election_timeout` must be at least three times `raft.heartbeat_interval`, or a \
         late heartbeat starts an election",
    );
}

#[test]
fn unreadable_file_is_reported_with_its_path() {
    let inputs = spanmq_config::Inputs { file: Some("/no.conf".into()), ..Default::default() };
    let none = |_: &std::path::Path| Err(std::io::ErrorKind::NotFound.into());
    let errors = spanmq_config::load(&inputs, none).unwrap_err();
    assert_eq!(errors.to_string(), "flag --config: cannot read /no.conf: entity not found");
}

#[test]
fn undefined_and_circular_substitutions_are_reported() {
    let found = errors("a = 1\nnode.data_dir = ${nowhere.at.all}");
    assert!(found.len() == 1 && found[0].starts_with("2:17: "), "{found:?}");
    let found = errors("node.data_dir = ${node.data_dir2}\nnode.data_dir2 = ${node.data_dir}");
    assert!(found.len() == 1 && found[0].contains("is a circular reference"), "{found:?}");
}

#[test]
fn ignored_emqx_keys_only_cause_warnings() {
    let loaded = config("node.cookie = abc\ntelemetry.enable = true");
    let warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    assert!(warnings.iter().any(|text| text.contains("spanmq.conf:1:1: `node.cookie` is ignored")));
    assert!(
        warnings.iter().any(|text| text.contains("`telemetry` is ignored: no telemetry is sent"))
    );
}
