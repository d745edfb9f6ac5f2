//! `config import` keeps what EMQX had closed by variables, its security profile and the keys of 6.3.

use std::fs;

use anyhow::Result;
use cluster_tests::harness::{Cluster, NodeOptions};

use super::import::Etc;
use super::{connack, connect, user};

/// An installation whose dashboard has stored `stored`.
fn installation(files: &[(&str, &str)], stored: &str) -> Result<Etc> {
    let etc = Etc::with(&[&[("emqx.conf", ""), ("acl.conf", "{allow, all}.")], files].concat())?;
    fs::create_dir_all(etc.path("data/configs"))?;
    fs::write(etc.path("data/configs/cluster.hocon"), stored)?;
    Ok(etc)
}

#[test]
fn logins_and_rules_in_variables_are_imported_and_percent_levels_stay_literal() -> Result<()> {
    let rules = r#"{deny, all, publish, ["open/%c/#"]}. {allow, all, all, ["open/#", "own/%u/#"]}.
                   {allow, {security_profile, hardened}}."#;
    let env_file = "EMQX_AUTHORIZATION__SOURCES='[{ type = file, path = own.conf }]'";
    let files =
        [("emqx.env", env_file), ("own.conf", rules), ("users.csv", "user_id,password\nann,1\n")];
    let etc = installation(&files, "")?;
    let env = [
        ("EMQX_AUTHENTICATION__1__BACKEND", "built_in_database"),
        ("EMQX_AUTHENTICATION__1__BOOTSTRAP_FILE", "users.csv"),
        ("EMQX_NODE__COOKIE", "{planted"),
        ("EMQX_PORT", "tcp://10.0.0.1:1883"),
    ];
    let report = etc.import_with("emqx.conf", None, &env, 0)?;
    assert!(report.contains("own.conf:1") && report.contains("EMQX_PORT"), "{report}");
    assert!(!report.contains("planted"), "{report}");
    let cluster = etc.start(1)?;
    let node = &cluster.nodes[0];
    // The harness admits anonymous clients by a flag, so check the file.
    etc.assert_settings(&["allow_anonymous = false"])?;
    assert_eq!(connack(node, &user("ann", "2"))?, 0x86);
    let mut ann = connect(node, &user("ann", "1"))?;
    for (topic, code) in
        [("own/ann/a", 0x87), ("own/%u/a", 0x10), ("open/ann/a", 0x10), ("open/%c/a", 0x87)]
    {
        assert_eq!(ann.publish(topic, b"", 1)?, code, "{topic}");
    }
    Ok(())
}

#[test]
fn hardened_profile_is_imported_from_a_variable_the_env_file_or_an_export() -> Result<()> {
    let variable = [("EMQX_SECURITY_PROFILE", "hardened")];
    let line = "EMQX_SECURITY_PROFILE=\"${EMQX_SECURITY_PROFILE:-hardened}\"";
    for (env, env_file, export) in
        [(&variable[..], "", None), (&[], line, None), (&[], "", Some("export.tar.gz"))]
    {
        let etc = installation(&[("emqx.env", env_file)], "")?;
        let file = fs::File::create(etc.path("export.tar.gz"))?;
        let mut archive = tar::Builder::new(flate2::write::GzEncoder::new(file, <_>::default()));
        for (name, text) in [("cluster", ""), ("META", "security_profile = hardened")] {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            archive.append_data(&mut header, format!("export/{name}.hocon"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?;
        assert!(etc.import_with("emqx.conf", export, env, 0)?.contains("hardened"));
        etc.assert_settings(&[
            "127.0.0.1:1883",
            "allow_anonymous = false",
            "ignore_backend_failures = false",
        ])?;
    }
    Ok(())
}

#[test]
fn restrictions_are_converted_or_disable_the_listeners() -> Result<()> {
    let closed = "tcp.default.enable = false";
    for (stored, env_file, setting) in [
        ("node.default_listener_address = loopback", "", "127.0.0.1:1883"),
        ("flapping_detect.by_clientid.max_count = 3", "", "flapping_detect.enable = true"),
        ("node.default_listener_address = mqtt.example", "", closed),
        ("node.sundays = true", "", closed),
        ("flapping_detect.by_username {}", "", closed),
        ("", "EMQX_MQTT__USE_USERNAME_AS_CLIENTID=true", closed),
    ] {
        let etc = installation(&[("emqx.env", env_file)], stored)?;
        let report = etc.import("emqx.conf", None, 0)?;
        assert!(!report.contains("## Not needed"), "{report}");
        etc.assert_settings(&[setting])?;
    }
    let etc = installation(&[("emqx.env", "EMQX_NODE__COOKIE=$(cat planted)")], "")?;
    let error = etc.import("emqx.conf", None, 1)?;
    assert!(error.contains("emqx.env:1") && !error.contains("planted"), "{error}");
    Ok(())
}

#[test]
fn sections_saved_with_the_defaults_of_emqx_6_3_disable_nothing() -> Result<()> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let files = [("cacert.pem", &*certificate), ("cert.pem", &certificate), ("key.pem", &key)];
    let stored = include_str!("../../../../node/config/tests/emqx/six-three.conf");
    let etc = installation(&files, stored)?;
    let report = etc.import("emqx.conf", None, 0)?;
    assert!(!report.contains("disabled") && !report.contains("deny-all"), "{report}");
    etc.assert_settings(&[
        "tcp.default.enable = true",
        "wss.default.enable = true",
        "session_expiry = infinity",
        "session_expiry_interval = 2h",
    ])
}

#[test]
fn emqx_4_import_reads_variables_and_refuses_rules_with_another_meaning() -> Result<()> {
    let etc = Etc::with(&[
        ("emqx.conf", "listener.tcp.external = 0.0.0.0:1999\nacl_file = acl.conf"),
        ("acl.conf", "{allow, all}."),
        ("own.conf", r#"{deny, all, pubsub, ["a/%cida"]}. {allow, all}."#),
    ])?;
    let env = [("EMQX_LISTENER__TCP__EXTERNAL", "127.0.0.1:1999"), ("EMQX_ACL_FILE", "own.conf")];
    etc.import_with("emqx.conf", None, &env, 0)?;
    etc.assert_settings(&["127.0.0.1:1999", "deny-all.conf"])
}

#[test]
fn reload_refuses_a_restriction_that_a_variable_sets() -> Result<()> {
    let env = vec![("EMQX_LISTENERS__SSL__A__SSL_OPTIONS__DEPTH".into(), "0".into())];
    let config = |more: &str| format!("listeners.ssl.a {{ enable = false, {more} }}");
    let options = NodeOptions { config: Some(config("")), env, ..NodeOptions::default() };
    let mut cluster = Cluster::start_with("variable", 1, &options)?;
    let node = &mut cluster.nodes[0];
    node.write_config(&config("ssl_options.verify = verify_peer"))?;
    assert!(!node.reload()?);
    assert!(node.log().contains("depth` does not exist here"), "{}", node.log());
    Ok(())
}

#[test]
fn import_stops_at_an_unquoted_secret_with_a_comma_and_shows_no_part_of_it() -> Result<()> {
    let etc = Etc::with(&[("emqx.conf", "")])?;
    let variables = [("EMQX_AUTHENTICATION", "[{ mechanism = jwt, secret = a,Zq9=b }]")];
    let said = etc.import_with("emqx.conf", None, &variables, 1)?;
    assert!(said.contains("double quotes") && !said.contains("Zq9"), "{said}");
    Ok(())
}
