//! Managing an MQTT link from the command line and the configuration file.

use cluster_tests::harness::links::{change_link, routes_learnt};
use cluster_tests::harness::on_node;

use crate::*;

#[test]
fn cli_creates_shows_tests_and_explains_an_mqtt_link() -> Result<()> {
    let (hub, site) = (single(HUB)?, single("site")?);
    let says = |words: &str, code, expected: &str| -> Result<()> {
        let (out, err) = on_node(&site.nodes[0], &words.split(' ').collect::<Vec<_>>(), code)?;
        ensure!(out.contains(expected) || err.contains(expected), "{words}: {out}{err}");
        Ok(())
    };
    let add = format!("link add hub --server 127.0.0.1:{} --send up/#", port(&hub));
    says(&add, 1, "Set protocol = mqtt")?;
    says(
        "link add hub --protocol mqtt --send x --server ws://127.0.0.1/mqtt",
        1,
        "mqtt.websocket_path",
    )?;
    says(&format!("{add} --protocol mqtt --remote-prefix p17"), 1, "end it with /")?;
    says(&format!("{add} --protocol mqtt --remote-prefix p17/"), 0, "send      up/#")?;
    running(&site, HUB)?;
    says("link show hub", 0, "MQTT 5.0 from")?;
    says("link edit hub --topic down/# --retained sync --transit true", 0, "retained  sync")?;
    says("link test hub", 0, "suback     ok")?;
    says("link explain up/x", 0, "it matches send; at the remote it is p17/up/x")?;
    says("link explain other", 0, "not forwarded: no filter of send matches")?;
    says("link disable hub", 0, "disabled")?;
    says("link enable hub", 0, "Link hub")?;
    subscribed(&site, 1)?;
    has_filters(&hub, "site", &["p17/down/#"])?;

    // `link apply` resets each setting that the file omits to its default.
    let file = site.nodes[0].data_dir().join("links.json");
    std::fs::write(&file, json!([body(port(&hub), json!({ "retained": "sync" }))]).to_string())?;
    on_node(&site.nodes[0], &["link", "apply", &file.to_string_lossy()], 0)?;
    has_filters(&hub, "site", &["down/#"])
}

#[test]
fn link_from_the_config_file_keeps_its_buffer_across_a_protocol_change() -> Result<()> {
    let hub = single(HUB)?;
    let config = format!(
        r#"cluster.links = [{{ name = hub, protocol = mqtt, server = "127.0.0.1:{}", topics = [], send = ["up/#"], retained = off, mqtt.version = 5.0 }}]"#,
        port(&hub)
    );
    let site = Setup::default().config(&config).start("site", 1)?;
    let mut there = listener(port(&hub), "up/#")?;
    publish(port(&site), "up/x", "first")?;
    expect_messages(&mut there, &["up/x=first"])?;
    let rest = site.nodes[0].rest();
    rest.post("/cluster/links/link/hub/pause", &json!({}))?.expect(200)?;
    publish(port(&site), "up/x", "waits")?;
    transit::half(&hub, &site, json!({ "topics": ["up/#"] }))?;
    change_link(
        &site,
        HUB,
        &json!({ "protocol": "link", "send": null, "mqtt": null, "clientid": "clink-site-" }),
    )?;
    routes_learnt(&site.nodes[0], HUB, 1)?;
    rest.post("/cluster/links/link/hub/resume", &json!({}))?.expect(200)?;
    expect_messages(&mut there, &["up/x=waits"])
}

#[test]
fn two_sites_with_the_same_client_id_cause_a_conflict_warning() -> Result<()> {
    let hub = single(HUB)?;
    let (first, second) = (site(port(&hub), json!({}))?, single("site")?);
    create_link(&second, &body(port(&hub), json!({})))?;
    warns(&first, "clientid_conflict").map(drop)
}

#[test]
fn link_whose_connect_gets_no_answer_suggests_the_older_protocol_version() -> Result<()> {
    let (silent, site) = (std::net::TcpListener::bind("127.0.0.1:0")?, single("site")?);
    create_link(&site, &body(silent.local_addr()?.port(), json!({})))?;
    let is_named = |link: &Value| link["reason"].to_string().contains("mqtt.version = 3.1.1");
    link_becomes(&site, HUB, is_named).map(drop)
}
