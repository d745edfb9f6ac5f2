//! Tests of the precedence of defaults, file, environment and flags, and of value origins.

use spanmq_config::{Durability, Flags, KeyPath, Origin};

use crate::common;
use crate::common::{Files, config};

#[test]
fn defaults_match_the_documentation() {
    let config = Files::default().load(&[], Flags::default()).unwrap().config;
    assert_eq!(config.node.name.as_str(), "spanmq@127.0.0.1");
    assert_eq!(config.listeners.tcp["default"].bind.0.to_string(), "0.0.0.0:1883");
    assert_eq!(config.dashboard.listeners.http.bind.0.to_string(), "127.0.0.1:18083");
    assert_eq!(config.cluster.listen.0.port(), 5370);
    assert_eq!(config.cluster.name.as_str(), "emqxcl");
    assert_eq!(config.durability, Durability::Local);
    assert_eq!(config.mqtt.max_packet_size.0, 1 << 20);
    assert_eq!(config.cluster.join.timeout.as_secs(), 60);
    assert_eq!(config.advertised(7).to_string(), "127.0.0.1:7");
}

#[test]
fn flags_win_over_environment_over_file_over_defaults() {
    let files = Files::with_config(
        "cluster.name = from-file\nnode.name = \"file@h\"\nmqtt.max_inflight = 7\nmqtt.max_topic_levels = 9",
    );
    let env = [("SPANMQ_CLUSTER__NAME", "from-env"), ("SPANMQ_MQTT__MAX_INFLIGHT", "8")];
    let flags = Flags { cluster_name: Some("from-flag".into()), ..Flags::default() };
    let loaded = files.load(&env, flags).unwrap();
    assert_eq!(loaded.config.cluster.name.as_str(), "from-flag");
    assert_eq!(loaded.config.mqtt.max_inflight, 8);
    assert_eq!(loaded.config.node.name.as_str(), "file@h");
    let origin = |key: &str| loaded.origin(&KeyPath::of(key)).to_string();
    assert_eq!(origin("cluster.name"), "flag --cluster-name");
    assert_eq!(origin("mqtt.max_inflight"), "env SPANMQ_MQTT__MAX_INFLIGHT");
    assert_eq!(origin("mqtt.max_topic_levels"), "/etc/spanmq/spanmq.conf:4:1");
    assert_eq!(loaded.origin(&KeyPath::of("durability")), Origin::Default);
}

#[test]
fn every_command_line_flag_sets_its_config_key() {
    let flags = Flags {
        data_dir: Some("d".into()),
        node_name: Some("n@h".into()),
        listen_mqtt: Some("127.0.0.1:0".into()),
        listen_api: Some("127.0.0.1:0".into()),
        listen_cluster: Some("127.0.0.1:0".into()),
        advertise_cluster: Some("n1.example:99".into()),
        join: Some("a:1, [::1]:2".into()),
        join_token: Some(spanmq_config::Secret::new("t0ken")),
        join_timeout: Some("5s".into()),
        dial_map: Some("map".into()),
        allow_anonymous: true,
        raft_heartbeat_ms: Some(50),
        raft_election_ms: Some(200),
        snapshot_after: Some(10),
        link_actor_ttl_ms: Some(3_000),
        gc_interval_ms: Some(1_000),
        ..Flags::default()
    };
    let loaded = Files::default().and("map", "").load(&[], flags).unwrap();
    let config = &loaded.config;
    // A path in a flag is relative to the working directory.
    assert_eq!(config.node.data_dir.to_str(), Some("d"));
    assert_eq!(config.listeners.tcp["default"].bind.0.to_string(), "127.0.0.1:0");
    assert_eq!(config.advertised(1).to_string(), "n1.example:99");
    let seeds: Vec<_> = config.cluster.join.seeds.iter().map(ToString::to_string).collect();
    assert_eq!(seeds, ["a:1", "[::1]:2"]);
    assert_eq!(config.cluster.join.token.as_ref().unwrap().reveal(), "t0ken");
    assert_eq!(config.raft.heartbeat_interval.as_millis(), 50);
    assert_eq!(config.raft.snapshot_after_entries, 10);
    assert_eq!(config.links.actor_ttl.as_millis(), 3_000);
    assert!(config.allow_anonymous);
    assert!(!format!("{loaded:?}").contains("t0ken"));
    assert!(!serde_json::to_string(config).unwrap().contains("t0ken"));
}

#[test]
fn relative_paths_resolve_against_the_config_folder() {
    let config = config("").config;
    assert_eq!(config.node.data_dir.to_str(), Some("/etc/spanmq/data"));
    let files = Files::with_config("authorization.sources = [{type = file, path = acl.conf}]");
    let loaded = files.and("/etc/spanmq/acl.conf", "{allow, all}.").load(&[], Flags::default());
    let path = loaded.unwrap().config.authorization.sources[0].path.clone().unwrap();
    assert_eq!(path.to_str(), Some("/etc/spanmq/acl.conf"));
}

#[test]
fn environment_can_set_list_elements() {
    let files = Files::with_config(
        "cluster.links = [{name = eu, server = \"eu:1\", topics = [], password = old}]",
    );
    let env = [
        ("SPANMQ_CLUSTER__LINKS__1__PASSWORD", "n#w${x}"),
        ("SPANMQ_CLUSTER__LINKS__2", "{name = asia, server = \"as:1\", topics = [\"a/#\"]}"),
    ];
    let loaded = files.load(&env, Flags::default()).unwrap();
    let links: Vec<_> = loaded.config.cluster.links.iter().collect();
    assert_eq!(links.len(), 2);
    assert_eq!(links[0].value()["password"], "n#w${x}");
    assert_eq!(links[1].value()["topics"][0], "a/#");
    assert!(!format!("{:?}", loaded.config).contains("n#w"));
    let hole = [("SPANMQ_CLUSTER__LINKS__3__NAME", "x")];
    assert_eq!(
        files.load(&hole, Flags::default()).unwrap_err(),
        [
            "env SPANMQ_CLUSTER__LINKS__3__NAME: `cluster.links.3.name`: the list has 1 elements, so the next one is number 2"
        ]
    );
}

#[test]
fn list_from_the_environment_replaces_the_file_list() {
    let files = Files::with_config("cluster.links = [{name = eu, server = \"eu:1\", topics = []}]");
    let env = [("EMQX_CLUSTER__LINKS", "[{name = us, server = \"us:1\", topics = []}]")];
    let loaded = files.load(&env, Flags::default()).unwrap();
    assert_eq!(loaded.config.cluster.links.iter().next().unwrap().value()["name"], "us");
    let notice = loaded.warnings.iter().find(|warning| warning.is_notice()).unwrap();
    assert_eq!(
        notice.to_string(),
        "environment variable EMQX_CLUSTER__LINKS is read as SPANMQ_CLUSTER__LINKS"
    );
}

#[test]
fn spanmq_variable_overrides_its_emqx_alias() {
    let env = [("SPANMQ_CLUSTER__NAME", "ours"), ("EMQX_CLUSTER__NAME", "theirs")];
    let loaded = Files::default().load(&env, Flags::default()).unwrap();
    assert_eq!(loaded.config.cluster.name.as_str(), "ours");
}

#[test]
fn unknown_environment_variables_only_cause_warnings() {
    let env = [
        ("SPANMQ_MQTT__MAX_INFLIGT", "3"),
        ("SPANMQ_CONFIG", "x"),
        ("EMQX_HOME", "/opt"),
        ("EMQX_NODE__COOKIE", "c"),
        ("SPANMQ_DURABILITY", ""),
        ("PATH", "/bin"),
    ];
    let loaded = Files::default().load(&env, Flags::default()).unwrap();
    let warnings: Vec<_> = loaded.warnings.iter().map(ToString::to_string).collect();
    let typo = "environment variable SPANMQ_MQTT__MAX_INFLIGT names no key and is ignored; did you mean \
                SPANMQ_MQTT__MAX_INFLIGHT?";
    assert!(warnings.iter().any(|warning| warning == typo), "{warnings:?}");
    assert!(
        warnings.concat().contains("EMQX_NODE__COOKIE: `node.cookie` is ignored"),
        "{warnings:?}"
    );
    assert_eq!(loaded.warnings.iter().filter(|it| !it.is_notice()).count(), 4, "{warnings:?}");
}

#[test]
fn invalid_hocon_in_an_environment_variable_is_reported_with_the_variable_name() {
    let env = [("SPANMQ_CLUSTER__LINKS", "[{name = x")];
    assert_eq!(
        Files::default().load(&env, Flags::default()).unwrap_err(),
        [
            "env SPANMQ_CLUSTER__LINKS: the value is not a valid list or section at line 1, column 2; \
             close each bracket, and put text with special characters in double quotes"
        ]
    );
}

#[test]
fn included_and_substituted_config_values_record_where_they_were_set() {
    let files = Files::with_config(
        "include \"base.conf\"\nbase = \"/srv\"\nnode.data_dir = ${base}/data\nmqtt {\n  include file(\"mqtt\")\n}\n\
         log.console.level = ${?LEVEL}\nnode.name = \"n@\"${HOST}\n",
    )
    .and("/etc/spanmq/base.conf", "cluster { name = base }\nmqtt.max_inflight = 3\n")
    .and("/etc/spanmq/mqtt.conf", "max_topic_levels = 5\nmax_inflght = 4\n");
    let error = files.load(&[("HOST", "h1")], Flags::default()).unwrap_err();
    assert_eq!(
        error,
        [
            "/etc/spanmq/mqtt.conf:2:1: unknown key `mqtt.max_inflght`; did you mean `mqtt.max_inflight`?"
        ]
    );
    let files = files.and("/etc/spanmq/mqtt.conf", "max_topic_levels = 5");
    let loaded = files.load(&[("HOST", "h1")], Flags::default()).unwrap();
    assert_eq!(loaded.config.node.data_dir.to_str(), Some("/srv/data"));
    assert_eq!(loaded.config.node.name.as_str(), "n@h1");
    assert_eq!(loaded.config.mqtt.max_inflight, 3);
    let origin = loaded.origin(&KeyPath::of("mqtt.max_inflight")).to_string();
    assert_eq!(origin, "/etc/spanmq/base.conf:2:1");
}

#[test]
fn include_fails_only_if_circular_or_required_but_missing() {
    let empty = config("").warnings[0].to_string();
    assert!(empty.contains("`--config`") && empty.contains("the file is empty"), "{empty}");
    let loaded = config("include \"none.conf\"");
    assert!(loaded.warnings[0].to_string().contains("/etc/spanmq/none.conf does not exist"));
    assert_eq!(
        common::errors("\ninclude required(file(\"none.conf\"))"),
        ["2:1: cannot read /etc/spanmq/none.conf: no such file"]
    );
    let files =
        Files::with_config("include \"a.conf\"").and("/etc/spanmq/a.conf", "include \"a.conf\"");
    assert_eq!(
        files.load(&[], Flags::default()).unwrap_err(),
        ["/etc/spanmq/a.conf:1:1: /etc/spanmq/a.conf includes itself"]
    );
}

#[test]
fn secrets_can_be_read_from_files() {
    let files = Files::with_config("dashboard.default_password = \"file://pw\"");
    let loaded = files.clone().and("/etc/spanmq/pw", "s3cret\n").load(&[], Flags::default());
    let password = loaded.unwrap().config.dashboard.default_password.unwrap();
    assert_eq!(password.reveal(), "s3cret");
    assert_eq!(
        files.load(&[], Flags::default()).unwrap_err(),
        [
            "/etc/spanmq/spanmq.conf:1:1: `dashboard.default_password`: cannot read /etc/spanmq/pw: no such file"
        ]
    );
}

#[test]
fn config_file_that_ends_with_a_very_short_entry_is_parsed() {
    assert_eq!(common::errors("i=1"), ["1:1: unknown key `i`"]);
    config("dev=on");
    config("mqtt {max_inflight = 1,},");
}

#[test]
fn file_with_two_hundred_substitutions_loads() {
    let mut text = String::from("base = 3\n");
    for index in 0..200 {
        text.push_str(&format!("listeners.tcp.l{index}.tcp_options.backlog = ${{base}}\nlisteners.tcp.l{index}.bind = 0\n"));
    }
    assert_eq!(config(&text).config.listeners.tcp["l7"].tcp_options.backlog, 3);
}

#[test]
fn api_listener_is_disabled_by_bind_zero_or_by_https_without_bind() {
    let stock = "dashboard.listeners { http.bind = 18083\n https { ssl_options { certfile = c, keyfile = k } } }";
    let files = Files::default().and("/etc/spanmq/c", "x").and("/etc/spanmq/k", "x");
    let load =
        |text: &str| files.clone().and(common::CONFIG, text).load(&[], Flags::default()).unwrap();
    let https = |loaded: &spanmq_config::Loaded| {
        let enable = KeyPath::of("dashboard.listeners.https.enable");
        let shown = loaded.effective.iter().find(|value| value.key == enable).unwrap();
        let https = loaded.config.dashboard.listeners.https.as_ref().unwrap();
        assert_eq!(shown.value, https.enable);
        https.bind.filter(|_| https.enable).map(|bind| bind.0.port())
    };
    let unset = load(stock);
    assert_eq!(https(&unset), None);
    assert!(unset.warnings[0].to_string().contains("stays closed, as in EMQX"));
    let set = load(&format!("{stock}\ndashboard.listeners.https.bind = 9"));
    assert_eq!(https(&set), Some(9));
    let zero = load(&format!("{stock}\ndashboard.listeners {{ https.bind = 0, http.bind = 0 }}"));
    assert_eq!(https(&zero), None);
    assert!(!zero.config.dashboard.listeners.http.enable);
    let flags = Flags { listen_api: Some("127.0.0.1:0".into()), ..Flags::default() };
    let any = Files::default().load(&[], flags).unwrap();
    assert!(any.config.dashboard.listeners.http.enable);
}

#[test]
fn single_config_object_is_accepted_where_a_list_of_objects_is_expected() {
    let text = "authentication { mechanism = password_based, user_id_type = clientid }\n\
                authorization.sources { type = file, enable = false }";
    let env = [("EMQX_AUTHENTICATION__1__ENABLE", "false")];
    let loaded = Files::with_config(text).load(&env, Flags::default()).unwrap();
    assert_eq!(loaded.config.authentication.len(), 1);
    assert!(!loaded.config.authentication[0].enable);
    assert_eq!(loaded.config.authorization.sources.len(), 1);
}

#[test]
fn optional_substitution_overrides_only_if_the_variable_is_set() {
    let files = Files::with_config(
        "listeners.tcp.default.bind = \"127.0.0.1:1884\"\nlisteners.tcp.default.bind = ${?MQTT_BIND}\n\
         durability = \"local+fsync\"\ndurability = ${?DURABILITY}",
    );
    let bind = |env: &[(&str, &str)]| {
        let config = files.load(env, Flags::default()).unwrap().config;
        assert_eq!(config.durability, Durability::LocalFsync);
        config.listeners.tcp["default"].bind.0.to_string()
    };
    assert_eq!(bind(&[]), "127.0.0.1:1884");
    assert_eq!(bind(&[("MQTT_BIND", "127.0.0.1:9")]), "127.0.0.1:9");
}

#[test]
fn unquoted_numeric_password_keeps_its_spelling() {
    for password in ["007", "12e3", "1.10", "98765432109876543210987", "-0", "1_000"] {
        let text = format!(
            "dashboard.default_password = {password}\n\
             cluster.links = [{{ name = eu, server = \"eu:1\", topics = [], password = {password} }}]"
        );
        let loaded = config(&text);
        assert_eq!(loaded.config.dashboard.default_password.unwrap().reveal(), password);
        let link = loaded.config.cluster.links.configs().next().unwrap();
        assert_eq!(link.password.as_ref().unwrap().reveal(), password);
    }
}

#[test]
fn link_in_the_file_has_region_settings_which_need_an_inbound_login() {
    let file = |inbound: &str| {
        let region = r#"region { clients = ["truck-", ""], logins_from = us-east }"#;
        let link = format!("name = us-east, server = localhost, topics = [], {region}, {inbound}");
        Files::with_config(&format!("cluster.links = [{{ {link} }}]")).load(&[], Flags::default())
    };
    let loaded = file("inbound.username = clink").unwrap();
    let link = loaded.config.cluster.links.configs().next().unwrap();
    assert!(link.copies_logins() && link.region.clients == ["", "truck-"]);
    let errors = file("enable = true").unwrap_err();
    assert!(errors[0].contains("region") && errors[0].contains("inbound.username"), "{errors:?}");
}
