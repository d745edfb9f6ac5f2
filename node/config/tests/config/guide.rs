//! Tests of the link example from the EMQX user guide.

use spanmq_config::Flags;

use crate::common::{Files, errors};

/// The example as printed in the guide, including its `...` placeholders.
const GUIDE: &str = r#"cluster {
  name = "emqx-us-east"
  links = [
    {
      name = "emqx-eu-west"
      server = "emqx.us-east.myinfra.net"
      username = "clink-user:us-east"
      password = "clink-password-no-one-knows"
      clientid = "clink-us-east"
      topics = ["global/#", "fwd/#", "cluster/+/status", ...]
      ssl {
        enable = true
        verify = verify_peer
        certfile = "etc/certs/client/emqx-us-east.pem"
        ...
      }
    }
    ...
  ]
}
"#;

#[test]
fn emqx_guide_example_loads_once_its_ellipses_are_removed() {
    let files = Files::with_config(&GUIDE.replace("...", ""))
        .and("/etc/spanmq/etc/certs/client/emqx-us-east.pem", "-----BEGIN CERTIFICATE-----");
    let loaded = files.load(&[], Flags::default()).unwrap_or_else(|errors| panic!("{errors:#?}"));
    assert_eq!(loaded.config.cluster.name.as_str(), "emqx-us-east");
    let link = loaded.config.cluster.links.iter().next().unwrap();
    assert_eq!(link.value()["topics"].as_array().unwrap().len(), 3);
    assert_eq!(link.value()["username"], "clink-user:us-east");
    assert_eq!(link.value()["ssl"]["certfile"], "/etc/spanmq/etc/certs/client/emqx-us-east.pem");
    let shown = format!("{loaded:?}") + &serde_json::to_string(&loaded.config).unwrap();
    assert!(!shown.contains("clink-password-no-one-knows"));
}

#[test]
fn ellipsis_placeholder_in_a_config_file_is_reported_with_line_and_column() {
    let found = errors(GUIDE);
    assert!(found[0].starts_with("10:58: `...` is a placeholder"), "{found:?}");
}

#[test]
fn missing_certificate_is_reported_with_its_path() {
    assert_eq!(
        errors(&GUIDE.replace("...", "")),
        [
            "14:9: `cluster.links.1.ssl.certfile`: cannot read /etc/spanmq/etc/certs/client/emqx-us-east.pem: no such file"
        ]
    );
}

#[test]
fn disabled_link_needs_no_certificate_files() {
    let off =
        GUIDE.replace("...", "").replace("name = \"emqx-eu-west\"", "name = eu, enable = false");
    Files::with_config(&off).load(&[], Flags::default()).unwrap();
}
