//! Tests of the example file `deploy/spanmq.conf`, the rendered configuration and the schema.

use spanmq_config::{Flags, Inputs, load, render, schema};

use crate::common::{Files, config};

const EXAMPLE: &str = include_str!("../../../../deploy/spanmq.conf");

#[test]
fn example_file_equals_the_defaults() {
    assert_eq!(config(EXAMPLE).config, config("").config);
}

#[test]
fn commented_out_examples_are_valid() {
    let uncommented: String = EXAMPLE
        .lines()
        .map(|line| {
            let code = line.trim_start();
            let example = code.strip_prefix('#').filter(|rest| !rest.starts_with(' '));
            // Also uncomment an example's continuation lines, which are indented after the `#`.
            let inside = code
                .strip_prefix("#  ")
                .filter(|_| line.contains("  #  ") || line.starts_with("#  "));
            let prose = line.starts_with("#   spanmq ");
            format!("{}\n", example.or(inside.filter(|_| !prose)).unwrap_or(line))
        })
        .collect();
    let mut files = Files::with_config(&uncommented)
        .and("/run/secrets/admin", "pw\n")
        .and("/etc/spanmq/join-token", "token\n");
    for name in [
        "certs/eu-ca.pem",
        "certs/server.pem",
        "certs/server.key",
        "certs/clients-ca.pem",
        "users.csv",
        "acl.conf",
        "api-keys.txt",
    ] {
        files = files.and(&format!("/etc/spanmq/{name}"), "x");
    }
    let loaded = files.load(&[], Flags::default()).unwrap_or_else(|errors| panic!("{errors:#?}"));
    assert_eq!(loaded.config.cluster.links.configs().count(), 1);
    assert_eq!(loaded.config.listeners.enabled().count(), 3);
    assert_eq!(loaded.config.dashboard.default_password.unwrap().reveal(), "pw");
    assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
}

#[test]
fn configuration_rendered_as_text_loads_back_to_the_same_settings() {
    let loaded = Files::with_config(
        "mqtt.max_inflight = 5\nlisteners.ws.\"a b\".bind = 0\nauthentication = [{user_id_type = clientid}]\n\
         listeners.tcp.default.bind = \"[::1]:7\"",
    )
    .load(&[("SPANMQ_CLUSTER__NAME", "a: b c")], Flags::default())
    .unwrap();
    for with_origin in [false, true] {
        let text = render(&loaded.effective, with_origin);
        assert_eq!(config(&text).config, loaded.config, "{text}");
    }
    assert!(render(&loaded.effective, true).contains("# env SPANMQ_CLUSTER__NAME\n"));
}

#[test]
fn every_effective_setting_has_a_schema_description() {
    let loaded = load(&Inputs::default(), |_| Err(std::io::ErrorKind::NotFound.into())).unwrap();
    let schema = schema();
    for value in &loaded.effective {
        let mut at = &schema;
        for segment in value.key.segments() {
            let field = &at["properties"][segment];
            at = if field.is_null() { &at["additionalProperties"] } else { field };
        }
        assert!(at["description"].is_string(), "{}: {at}", value.key);
    }
    assert!(loaded.effective.len() > 90, "{}", loaded.effective.len());
}
