//! A variable for a key of SpanMQ or EMQX has the effect of that key in the file.

use spanmq_config::{Config, Flags, Inputs, Problem, load};

use crate::common::{CONFIG, Files};

const LINK: &str = "cluster.links = [{ name = eu, server = \"eu:1\", topics = [] }]";

/// The configuration, or its problems without their origins.
fn outcome(text: &str, env: &[(String, String)]) -> Result<Config, Vec<Problem>> {
    let inputs = Inputs { file: Some(CONFIG.into()), env: env.to_vec(), ..Inputs::default() };
    let files = Files::with_config(text);
    let loaded = load(&inputs, |path| files.read(path));
    loaded.map(|it| it.config).map_err(|it| it.errors.into_iter().map(|it| it.problem).collect())
}

#[test]
fn variable_and_file_give_the_same_settings_or_the_same_errors() {
    for (key, value, is_valid) in [
        ("mqtt.use_username_as_clientid", "true", false),
        ("mqtt.use_username_as_clientid", "false", true),
        ("mqtt", "{ peer_cert_as_clientid = cn }", false),
        ("mqtt.max_connect_user_properties", "5", false),
        ("zones.z.mqtt.retain_available", "false", false),
        ("listeners.tcp.default.access_rules", "[\"deny all\"]", false),
        ("listeners.tcp.default.access_rules", "[\"allow all\"]", true),
        ("listeners.tcp.default.enabled", "false", true),
        ("listeners.tcp.default", "marked_for_deletion", true),
        ("listeners.quic.default.bind", "14567", false),
        ("authentication", "[{ backend = mysql }]", false),
        ("authentication", "{ user_id_type = clientid }", true),
        ("authentication.user_id_type", "clientid", true),
        ("authentication.1.backend", "ldap", false),
        ("authentication.1.precondition", "false_or_true", false),
        ("authorization.sources.1.type", "redis", false),
        ("flapping_detect.by_clientid.max_count", "3", true),
        ("flapping_detect.by_username", "{}", false),
        ("node.default_listener_address", "loopback", true),
        ("node.cookie", "c", true),
        ("cluster.static.seeds", "[]", false),
        ("acl_nomatch", "deny", false),
        ("allow_anonymous", "true", true),
    ] {
        let of_file = outcome(&format!("{key} = {value}"), &[]);
        assert_eq!(of_file.is_ok(), is_valid, "{key}: {of_file:?}");
        for prefix in ["EMQX_", "SPANMQ_"] {
            let name = format!("{prefix}{}", key.replace('.', "__").to_uppercase());
            assert_eq!(outcome("", &[(name, value.into())]), of_file, "{prefix} {key}");
        }
    }
}

#[test]
fn variables_reach_into_the_entries_of_the_file() {
    let text =
        "listeners.tcp.default.enable = true\nauthentication { mechanism = jwt, secret = s }";
    let env = [
        ("EMQX_LISTENERS__TCP__DEFAULT__ENABLED", "false"),
        ("EMQX_AUTHENTICATION__VERIFY_CLAIMS__SUB", "${username}"),
    ];
    let config = Files::with_config(text).load(&env, Flags::default()).unwrap().config;
    assert!(!config.listeners.tcp["default"].enable);
    let claims = &config.authentication[0].verify_claims.as_ref().unwrap().0;
    assert_eq!(claims, &[("sub".to_owned(), "${username}".to_owned())]);
    let errors = Files::with_config("authentication = [{}, {}]").load(&env, Flags::default());
    assert!(errors.unwrap_err()[0].contains("list index"));
}

#[test]
fn variables_of_kubernetes_services_only_warn() {
    let env = [
        ("EMQX_PORT", "tcp://10.0.0.1:1883"),
        ("EMQX_SERVICE_HOST", "10.0.0.1"),
        ("EMQX_DASHBOARD_PORT_18083_TCP", "tcp://10.0.0.1:18083"),
        ("EMQX_DASHBOARD__UI_PORT", "tcp://10.0.0.1:18083"),
        ("SPANMQ_API_SERVICE_PORT", "18083"),
        ("SPANMQ_PORT", "tcp://10.0.0.1:1883"),
    ];
    let [loaded, plain] =
        [&env[..], &[]].map(|it| Files::default().load(it, Flags::default()).unwrap());
    assert_eq!(loaded.config, plain.config);
    for (name, _) in env {
        let warning = format!("{name} names no key");
        assert!(loaded.warnings.iter().any(|it| it.to_string().contains(&warning)), "{name}");
    }
}

#[test]
fn addresses_in_brackets_are_not_lists() {
    let env = [
        ("EMQX_LISTENERS__TCP__DEFAULT__BIND", "[::]:1883"),
        ("SPANMQ_CLUSTER__JOIN__SEEDS", "[::1]:1,[::2]:2"),
        ("SPANMQ_CLUSTER__JOIN__TOKEN", "t"),
        ("SPANMQ_CLUSTER__LINKS__1__SERVER", "[::1]:1883"),
    ];
    let config = Files::with_config(LINK).load(&env, Flags::default()).unwrap().config;
    assert_eq!(config.listeners.tcp["default"].bind.0.to_string(), "[::]:1883");
    assert_eq!(config.cluster.join.seeds[1].to_string(), "[::2]:2");
}

#[test]
fn passwords_are_taken_as_written_unless_they_are_one_quoted_string() {
    let literal =
        ["[abc", "{x", "007", "a#b", "${x}", "true", "null", "[a]", "{a=1}", "\"a", "\"a\"#b\""];
    for (text, expected) in literal.map(|it| (it, it)).into_iter().chain([("\"a#b\"", "a#b")]) {
        let env = [
            ("EMQX_DASHBOARD__DEFAULT_PASSWORD", text),
            ("SPANMQ_CLUSTER__LINKS__1__PASSWORD", text),
            ("EMQX_NODE__COOKIE", text),
        ];
        let config = Files::with_config(LINK).load(&env, Flags::default()).unwrap().config;
        let link = config.cluster.links.configs().next().unwrap();
        for password in [&config.dashboard.default_password, &link.password] {
            assert_eq!(password.as_ref().unwrap().reveal(), expected);
        }
    }
}

#[test]
fn errors_quote_no_part_of_a_list_or_section() {
    for (name, text) in [
        ("SPANMQ_CLUSTER__LINKS", "[{ password = {Zq9}x }]"),
        ("SPANMQ_CLUSTER__LINKS", "[{ password = a${Zq9} }]"),
        ("SPANMQ_CLUSTER__LINKS", "[{ password = a,Zq9 }]"),
        ("SPANMQ_CLUSTER__LINKS", "password = Zq9"),
        ("SPANMQ_CLUSTER__LINKS", "[{ name = a, server = b, topics = [], password = a,Zq9=c }]"),
        ("EMQX_AUTHENTICATION", "[{ mechanism = jwt, secret = a,Zq9=c }]"),
        ("EMQX_AUTHENTICATION__1__HEADERS", "Bearer Zq9"),
        ("EMQX_AUTHENTICATION__1__BODY", "key=Zq9"),
        ("EMQX_CONNECTORS__HTTP__A", "{ password = {Zq9"),
    ] {
        let errors = Files::default().load(&[(name, text)], Flags::default()).unwrap_err().concat();
        assert!(errors.contains(name) && !errors.contains("Zq9"), "{errors}");
    }
}
