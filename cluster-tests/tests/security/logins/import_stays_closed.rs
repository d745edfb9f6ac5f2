//! An imported configuration either behaves like the original, or denies access and the report says
//! so. Secrets never appear in the output.

use std::fs;

use anyhow::Result;
use cluster_tests::client::Connect;
use cluster_tests::harness::command;

use super::import::Etc;
use super::{connack, connect, user};

#[test]
fn mosquitto_2_1_file_plugins_and_listener_options_are_imported() -> Result<()> {
    let config = "allow_anonymous true\n\
        plugin_load rules /usr/lib/mosquitto_acl_file.so\nplugin_opt_acl_file acl\n\
        listener 1883\nlistener_allow_anonymous false\nplugin_use rules\n\
        listener 9883\nprotocol http_api\n";
    let etc = Etc::with(&[("mosquitto.conf", config), ("acl", "user ann\ntopic ann/#\n")])?;
    let report = etc.import("mosquitto.conf", None, 0)?;
    assert!(report.contains("does not serve MQTT"), "{report}");
    etc.assert_settings(&["allow_anonymous = false", "no_match = deny"])?;
    assert!(!fs::read_to_string(etc.path("spanmq-import/spanmq.conf"))?.contains("9883"));
    let rules = fs::read_to_string(etc.path("spanmq-import/acl.conf"))?;
    assert!(rules.contains("ann/#") && !rules.contains("{allow, all}"), "{rules}");
    Ok(())
}

#[test]
fn import_disables_listeners_that_an_unsupported_option_could_affect() -> Result<()> {
    for (file, text, named) in [
        (
            "mosquitto.conf",
            "listener 1883\nallow_anonymous true\nonly_on_sundays true\n",
            "only_on_sundays",
        ),
        (
            "mosquitto.conf",
            "listener 1883\nallow_anonymous true\naccept_protocol_versions 5\n",
            "accept_protocol_versions",
        ),
        ("emqx.conf", "guards { only_on_sundays = true }", "guards"),
        (
            "emqx.conf",
            "listeners.tcp.default { bind = 1883, only_on_sundays = true }",
            "only_on_sundays",
        ),
        (
            "emqx.conf",
            "listeners.tcp.default { bind = 1883, zone = z }\nzones.z.mqtt.retain_available = false",
            "zones",
        ),
    ] {
        let etc = Etc::with(&[(file, text)])?;
        let report = etc.import(file, None, 0)?;
        assert!(report.contains(named), "{report}");
        etc.assert_settings(&["tcp.default.enable = false"])?;
    }
    Ok(())
}

#[test]
fn inline_emqx_rules_and_keys_are_imported_as_files_without_printing_keys() -> Result<()> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let rules =
        "{allow, all, all, [\"open\"]}.\n{allow, {security_profile, legacy}}.\n{deny, all}.\n";
    let listener = format!(
        "listeners.ssl.default {{ bind = \"127.0.0.1:0\", ssl_options {{ certfile = {certificate:?}, keyfile = {key:?} }} }}"
    );
    let config =
        format!("{listener}\nauthorization.sources = [{{ type = file, rules = {rules:?} }}]");
    let etc = Etc::with(&[("emqx.conf", &config), ("spanmq.conf", &listener)])?;
    let report = etc.import("emqx.conf", None, 0)?;
    for named in ["acl.conf:2", "$delayed", "$exclusive", "$queue"] {
        assert!(report.contains(named), "{named}: {report}");
    }
    let cluster = etc.start(1)?;
    let node = &cluster.nodes[0];
    assert!(node.addresses().mqtt.contains_key("ssl:default"));
    let with_denied_will = Connect::new("c").will("closed", b"", 0, false);
    assert_eq!(
        connect(node, &with_denied_will)?.subscribe_with(&[("open", 0), ("closed", 0)], &[])?,
        [0, 0x87]
    );

    let (out, error) =
        command(&["config", "check", &etc.path("spanmq.conf").display().to_string()], &[], b"", 1)?;
    assert!(error.contains("save it in a file"), "{error}");
    let shown = [
        report,
        out,
        error,
        node.log(),
        fs::read_to_string(etc.path("spanmq-import/spanmq.conf"))?,
    ]
    .concat();
    assert!(
        !key.lines().filter(|line| line.len() > 40).any(|line| shown.contains(line)),
        "{shown}"
    );
    Ok(())
}

#[test]
fn import_succeeds_with_warnings_for_duplicate_users_and_literal_placeholders() -> Result<()> {
    let users = ["ann".to_owned(), "bob".to_owned()];
    let acl = "user ann\ntopic ann/#\ntopic own/%u\n";
    let Some((etc, _)) = super::mosquitto::configure(&users, acl)? else { return Ok(()) };
    fs::write(etc.path("passwd"), fs::read_to_string(etc.path("passwd"))?.repeat(2))?;
    let report = etc.import("mosquitto.conf", None, 0)?;
    assert!(report.contains("password_file:1") && report.contains("acl_file:3"), "{report}");
    let cluster = etc.start(1)?;
    let node = &cluster.nodes[0];
    assert_eq!(connack(node, &user("bob", "secret"))?, 0);
    let mut ann = connect(node, &user("ann", "secret"))?;
    assert_eq!([ann.publish("ann/a", b"", 1)?, ann.publish("own/ann", b"", 1)?], [0x10, 0x87]);
    Ok(())
}
