//! `spanmq config import`, and nodes that run with the imported configuration.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::Result;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_tests::client::Connect;
use cluster_tests::harness::{Cluster, command};
use serde_json::json;

use super::{connack, connect, jwt, start, user};

/// A temporary configuration directory of the broker to import from.
pub(crate) struct Etc(tempfile::TempDir);

impl Etc {
    pub(crate) fn with(files: &[(&str, &str)]) -> Result<Self> {
        let etc = Self(tempfile::tempdir()?);
        fs::create_dir(etc.path("conf.d"))?;
        files.iter().try_for_each(|(name, text)| fs::write(etc.path(name), text))?;
        Ok(etc)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs `config import`, expects the exit code `code`, and returns stdout and stderr together.
    pub(crate) fn import(&self, file: &str, export: Option<&str>, code: i32) -> Result<String> {
        self.import_with(file, export, &[], code)
    }

    /// Like `import`, with environment variables.
    pub(crate) fn import_with(
        &self,
        file: &str,
        export: Option<&str>,
        env: &[(&str, &str)],
        code: i32,
    ) -> Result<String> {
        let path = |name| self.path(name).display().to_string();
        let (file, into, export) = (path(file), path("spanmq-import"), export.map(path));
        let mut words = vec!["config", "import", &file, "--into", &into];
        words.extend(export.iter().flat_map(|export| ["--export", export]));
        command(&words, env, b"", code).map(|(out, err)| out + &err)
    }

    pub(crate) fn assert_settings(&self, lines: &[&str]) -> Result<()> {
        let file = self.path("spanmq-import/spanmq.conf").display().to_string();
        let (shown, _) = command(&["config", "show", &file, "--effective"], &[], b"", 0)?;
        lines.iter().for_each(|line| assert!(shown.contains(line), "{line}\n{shown}"));
        Ok(())
    }

    /// Starts a cluster with the imported configuration. File names become absolute paths, because
    /// the harness writes the configuration to each node's own directory.
    pub(crate) fn start(&self, size: usize) -> Result<Cluster> {
        let mut config = fs::read_to_string(self.path("spanmq-import/spanmq.conf"))?;
        for file in fs::read_dir(self.path("spanmq-import"))?.flatten() {
            assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);
            config =
                config.replace(&format!("{:?}", file.file_name()), &format!("{:?}", file.path()));
        }
        start(size, &config)
    }
}

/// The archive has synthetic rows in EMQX's table layout, written by Mnesia on Erlang/OTP 25.
#[test]
fn users_and_rules_imported_from_an_emqx_export_behave_the_same() -> Result<()> {
    let export =
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/security/logins/data/emqx-export.tar.gz");
    let etc = Etc::with(&[("emqx.conf", "node { cookie = planted }\nmqtt.max_inflight = 7")])?;
    fs::write(etc.path("cut.tar.gz"), &fs::read(export)?[..500])?;
    assert!(etc.import("emqx.conf", Some("cut.tar.gz"), 1)?.contains("cannot read"));
    let report = etc.import("emqx.conf", Some(export), 0)?;
    assert!(report.contains("stomp:global") && !report.contains("planted"), "{report}");
    assert!(etc.import("emqx.conf", None, 1)?.contains("is not empty"));
    etc.assert_settings(&["max_inflight = 7", "allow_anonymous = false"])?;
    let mut cluster = etc.start(1)?;
    let node = &cluster.nodes[0];
    let mut ann = connect(node, &user("ann", "her-secret"))?;
    assert_eq!(
        ann.subscribe_with(&[("ann/a", 0), ("news/#", 0), ("x/#", 0), ("x/y", 0)], &[])?,
        [0, 0, 0, 0x87]
    );
    assert_eq!(
        (ann.publish_retained("ann/a", b"x", 1)?, ann.publish("from-file", b"", 1)?),
        (0x87, 0x10)
    );
    assert_eq!(
        connect(node, &Connect::new("big").login("ann", "her-secret"))?.publish("ann/a", b"", 1)?,
        0x87
    );
    connect(node, &user("root", "her-secret"))?.subscribe("#", 0)?;
    connect(node, &user("tom", &jwt::hs256(&json!({ "sub": "tom" }))))?;
    assert_eq!(
        [connack(node, &user("gate", "her-secret"))?, connack(node, &user("ann", "x"))?],
        [0x86; 2]
    );
    // The imported rules are those that REST manages, and a restart does not bring them back.
    let rules = format!("{}/users/ann", super::provisioning::RULES);
    node.rest().get(&rules)?.expect_text(200, "eq x/#")?;
    node.rest().delete(&rules)?.expect(204)?;
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    cluster.nodes[0].rest().get(&rules)?.expect(404)?;
    Ok(())
}

#[test]
fn emqx_4_import_handles_flat_config_keys_and_binary_salts() -> Result<()> {
    let digest = ring::digest::digest(&ring::digest::SHA256, b"\xff\x00\x80\x01secret");
    let hex: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let password = BASE64_STANDARD.encode([b"\xff\x00\x80\x01", hex.as_bytes()].concat());
    let export = json!({
        "version": "4.4",
        "auth_mnesia": [{ "type": "username", "login": "ann", "password": password }],
        "acl_mnesia": [{ "type": "all", "topic": "u/%u", "action": "sub", "access": "allow" }],
    });
    let config = "acl_nomatch = deny\nacl_file = etc/acl.conf\nzone.external.max_inflight = 9\n\
                  listener.tcp.external = 0.0.0.0:1999\nlistener.tcp.external.access.1 = allow all\n";
    let etc = Etc::with(&[
        ("emqx.conf", config),
        ("acl.conf", "{allow, all, pubsub, [\"f\"]}."),
        ("export.json", &export.to_string()),
    ])?;
    etc.import("emqx.conf", Some("export.json"), 0)?;
    etc.assert_settings(&["max_inflight = 9", "0.0.0.0:1999"])?;
    let bare = Etc::with(&[("emqx.conf", config), ("export.json", r#"{"version": "4.4"}"#)])?;
    bare.import("emqx.conf", Some("export.json"), 0)?;
    let cluster = etc.start(1)?;
    let mut ann = connect(&cluster.nodes[0], &user("ann", "secret"))?;
    assert_eq!(ann.subscribe_with(&[("u/ann", 0), ("f", 0), ("u/bob", 0)], &[])?, [0, 0, 0x87]);
    Ok(())
}

#[test]
fn import_fails_closed_on_an_unsupported_access_restriction() -> Result<()> {
    let etc = Etc::with(&[(
        "emqx.conf",
        include_str!("../../../../node/config/tests/emqx/functions.conf"),
    )])?;
    let report = etc.import("emqx.conf", None, 0)?;
    assert!(report.contains("there is no rule engine") && !report.contains("s3cret"), "{report}");
    etc.assert_settings(&[
        "inside.enable = false",
        "deny-all.conf",
        "allow_anonymous = false",
        "level = debug",
    ])?;
    let etc = Etc::with(&[
        (
            "mosquitto.conf",
            "per_listener_settings true\r\npersistent_client_expiration 2m\r\ninclude_dir /nowhere/conf.d\r\n",
        ),
        ("conf.d/a.conf", "listener 1883 127.0.0.1\nallow_anonymous true\n"),
        (
            "conf.d/b.conf",
            "listener 1884 # devices\nplugin auth.so\nconnection up\nremote_password planted\n",
        ),
        ("conf.d/README", "unread"),
    ])?;
    let report = etc.import("mosquitto.conf", None, 0)?;
    assert!(report.contains("`connection up`") && !report.contains("planted"), "{report}");
    etc.assert_settings(&[
        "tcp.default.enable = false",
        "0.0.0.0:1884",
        "deny-all.conf",
        "allow_anonymous = false",
        "session_expiry = 60d",
        "message_expiry = infinity",
    ])
}

#[test]
fn import_report_lists_settings_that_prevent_startup_as_required_actions() -> Result<()> {
    let config = r#"authentication = [{ mechanism = password_based, backend = http
        url = "http://127.0.0.1/auth", body { pem = "${cert_pem}", key = planted } }]
        authorization.sources = []"#;
    let etc = Etc::with(&[("emqx.conf", config)])?;
    etc.import("emqx.conf", None, 1)?;
    let report = fs::read_to_string(etc.path("spanmq-import/report.md"))?;
    let actions = report.split("## ").find(|part| part.starts_with("Needs your action")).unwrap();
    assert!(actions.contains("${cert_pem}") && !report.contains("planted"), "{report}");
    Ok(())
}

#[test]
fn emqx_http_and_kafka_actions_are_imported_as_links() -> Result<()> {
    let receiver = cluster_tests::harness::receiver::Receiver::start()?;
    let config = r#"
        connectors.http.hook { url = "http://RECEIVER/api/", headers { Authorization = "Bearer planted" }, ssl.enable = false }
        actions.http {
          hook { connector = hook, parameters { path = "/in/${clientid}", method = put, max_retries = 2, body = "{\"data\": ${payload}}" } }
          field { connector = hook, parameters.body = "${payload.temp}" }
        }
        connectors.kafka_producer.lake {
          bootstrap_hosts = "127.0.0.1:1", enable = false
          authentication { mechanism = scram_sha_512, username = plant, password = planted }
        }
        actions.kafka_producer.hook { connector = lake, parameters { topic = readings, compression = snappy, message.key = "${.topic}" } }
        connectors.mysql.store.server = "127.0.0.1:1"
        rule_engine.rules {
          all { sql = "SELECT\n  *\nFROM\n  \"t/#\"", actions = ["http:hook", "http:field", "kafka_producer:hook"] }
          online { sql = """SELECT * FROM "t/1", "$events/client_disconnected" """, actions = ["kafka_producer:hook", { function = console }] }
          hot { sql = """SELECT * FROM "u" WHERE payload.temp > 30""", actions = ["http:hook"] }
        }"#;
    let config = config.replace("RECEIVER", &receiver.address.to_string());
    let etc = Etc::with(&[("emqx.conf", &config), ("acl.conf", "{allow, all}.")])?;
    fs::create_dir_all(etc.path("data/configs"))?;
    fs::write(etc.path("data/configs/cluster.hocon"), "")?;
    let report = etc.import("emqx.conf", None, 0)?;
    for line in [
        "`rule_engine.rules.hot`: not converted",
        "`rule_engine.rules.online`: its actions other than",
        "`actions.http.field`: not converted: http.body: There is no placeholder ${payload.temp}",
        "keys change partition",
        "`connectors`",
    ] {
        assert!(report.contains(line) && !report.contains("planted"), "{line}\n{report}");
    }
    let cluster = etc.start(1)?;
    let kafka = cluster.nodes[0].rest().get("/cluster/links/hook-kafka")?.expect(200)?;
    assert_eq!(kafka["send"], json!(["t/#", "$events/client_disconnected"]));
    let settings =
        ["topic", "key", "value", "sasl", "compression"].map(|it| kafka["kafka"][it].clone());
    assert_eq!(settings, ["readings", "${.topic}", "${.}", "scram-sha-512", "snappy"]);
    cluster_tests::client::Client::simple(cluster.nodes[0].mqtt_port(), "d1")?
        .publish("t/1", b"21.5", 1)?;
    let request = &receiver.accepted(1)?[0];
    assert_eq!((&*request.line, request.json()), ("PUT /api/in/d1", json!({ "data": 21.5 })));
    assert_eq!(request.headers["authorization"], "Bearer planted");
    Ok(())
}
