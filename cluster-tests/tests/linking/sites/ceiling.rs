//! The token that a site has accepted is the ceiling of its hub's edits.

use cluster_tests::harness::command;
use cluster_tests::harness::links::change_link;

use super::demand::linked;
use super::*;
use crate::invitations::{self, beside_the_release};
use crate::trace::Trace;

const LINK: &str = "/cluster/links/link/hub";

fn edit(hub: &Cluster, body: &Value) -> Result<Value> {
    hub.nodes[0].rest().put("/sites/a", body)?.expect(200)
}

fn hub_shows(hub: &Cluster, is_right: impl Fn(&Value) -> bool) -> Result<()> {
    eventually(2 * WAIT_TIMEOUT, || {
        let site = hub.nodes[0].rest().get("/sites")?.expect(200)?["data"][0].take();
        anyhow::ensure!(site["status"] == "connected" && is_right(&site), "{site}");
        Ok(())
    })
}

fn is_asked(site: &Cluster, to_site: &[&str], from_site: &[&str]) -> Result<Value> {
    let asked = json!({ "to_site": to_site, "from_site": from_site });
    link_becomes(site, "hub", |it| it["pending_edit"] == asked && it["status"] == "running")
}

fn has_alarm(site: &Cluster, expected: bool) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let alarms = site.nodes[0].rest().get("/alarms?activated=true")?.text;
        anyhow::ensure!(alarms.contains("cluster_link_approval:hub") == expected, "{alarms}");
        Ok(())
    })
}

/// Publishes each topic. Only the last may arrive, perhaps behind repeats of earlier messages.
fn only_last_crosses(from: &Cluster, reader: &mut Client, topics: &[&str]) -> Result<()> {
    topics.iter().try_for_each(|topic| publish(from, topic))?;
    let (last, blocked) = topics.split_last().context("no topics")?;
    loop {
        let payload = String::from_utf8(reader.payload()?)?;
        anyhow::ensure!(!blocked.contains(&&*payload), "{payload} has crossed");
        if payload == *last {
            return Ok(());
        }
    }
}

#[test]
fn edit_beyond_the_token_keeps_the_former_filters_until_the_site_approves() -> Result<()> {
    let (hub, mut site, _line) = linked(2, 1, "--on-demand --from-site data/# --to-site orders/#")?;
    let mut service = subscriber(&hub, "#")?;
    let answer = edit(&hub, &json!({ "from_site": ["recipes/#"], "to_site": ["orders/1"] }))?;
    assert_eq!(answer["from_site"], json!(["recipes/#"]));
    assert_eq!(answer["in_force"], json!({ "to_site": ["orders/1"], "from_site": ["data/#"] }));
    assert_eq!(answer["warnings"][0]["code"], "edit_needs_approval");
    is_asked(&site, &[], &["recipes/#"])?;
    has_alarm(&site, true)?;
    site.nodes[0].stop()?;
    site.nodes[0].start()?;
    let shown = is_asked(&site, &[], &["recipes/#"])?;
    assert_eq!((&shown["topics"], &shown["send"]), (&json!(["orders/1"]), &json!(["data/#"])));
    only_last_crosses(&site, &mut service, &["recipes/1", "data/1"])?;
    link(&hub, "sites", 0, "awaits approval")?;
    link(&hub, "explain recipes/1", 0, "from_site excludes it")?;
    link(&site, "show hub", 0, "pending   send recipes/#")?;
    link(&site, "approve hub", 2, "link approve hub --from-site 'recipes/#'")?;

    // The hub changes its edit after the operator has read it.
    link(
        &hub,
        "edit-site a --from-site recipes/# --from-site keys",
        0,
        "beyond the site's ceiling",
    )?;
    is_asked(&site, &[], &["keys", "recipes/#"])?;
    link(&site, "approve hub --from-site recipes/#", 1, "other filters")?;
    link(&site, "approve hub --from-site recipes/# --from-site keys", 0, "approved")?;
    only_last_crosses(&site, &mut service, &["data/2", "recipes/2"])?;
    hub_shows(&hub, |it| it["edit_pending"] == false && it["in_force"].is_null())?;
    has_alarm(&site, false)?;
    // The approved filters are a part of the ceiling now.
    hub_shows(&hub, |it| it["ceiling"]["from_site"] == json!(["data/#", "keys", "recipes/#"]))
}

#[test]
fn site_takes_in_only_its_former_topics_while_an_edit_is_pending() -> Result<()> {
    let (hub, site, _line) = linked(1, 2, "--sync-retained --to-site orders/#")?;
    let mut device = subscriber(&site, "#")?;
    Client::simple(hub.nodes[0].mqtt_port(), "")?.publish_retained("setup/1", b"setup/1", 1)?;
    eventually(WAIT_TIMEOUT, || hub.nodes[0].rest().get("/routes")?.expect_text(200, "orders/#"))?;
    edit(&hub, &json!({ "to_site": ["setup/#"] }))?;
    only_last_crosses(&hub, &mut device, &["setup/1", "orders/1"])?;
    is_asked(&site, &["setup/#"], &[])?;
    only_last_crosses(&hub, &mut device, &["setup/1", "orders/2"])?;
    let approve = |body: Value| site.nodes[1].rest().post(&format!("{LINK}/approve"), &body);
    approve(json!({}))?.expect(400)?;
    approve(json!({ "to_site": ["#"] }))?.expect(409)?;
    assert_eq!(approve(json!({ "to_site": ["setup/#"] }))?.expect(200)?["topics"][0], "setup/#");
    while device.payload()? != b"setup/1" {}
    hub_shows(&hub, |it| it["awaits_approval"] == json!([]))
}

#[test]
fn wider_ceiling_is_shown_and_survives_local_edits_and_a_restore() -> Result<()> {
    let (hub, old) = (hub(1)?, site()?);
    let token = hub.invite("a --from-site data/1 --ceiling-from-site data/#")?;
    let token = token.trim();
    link(&old, &format!("accept --dry-run {token}"), 0, "send data/#")?;
    let ceiling = json!({ "to_site": [], "from_site": ["data/#"] });
    let inspected =
        old.nodes[0].rest().post("/cluster/invitation/inspect", &json!({ "token": token }))?;
    assert_eq!(inspected.expect(200)?["ceiling"], ceiling);
    link(&old, &format!("accept {token}"), 0, "ceiling   send data/#")?;
    assert_eq!(edit(&hub.cluster, &json!({ "from_site": ["data/2"] }))?["warnings"], json!([]));
    link_becomes(&old, "hub", |it| it["send"] == json!(["data/2"]))?;

    let mut shown = change_link(&old, "hub", &json!({ "mqtt": { "keepalive": "20s" } }))?;
    assert_eq!(shown["mqtt"]["ceiling"], ceiling);
    shown["mqtt"].take();
    let replaced = old.nodes[0].rest().put("/cluster/links", &json!([shown]))?.expect(200)?;
    assert_eq!(replaced[0]["mqtt"]["ceiling"], ceiling);

    let dir = tempfile::tempdir()?;
    let file = dir.path().join("site.backup").display().to_string();
    let run = |at: &Cluster, words: &[&str]| {
        let api = format!("http://{}", at.nodes[0].addresses().api);
        let env =
            [("SPANMQ_API", &*api), ("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", "correct horse")];
        eventually(WAIT_TIMEOUT, || command(words, &env, b"", 0))
    };
    run(&old, &["backup", &file])?;
    drop(old);
    let new = site()?;
    run(&new, &["restore", &file, "--yes"])?;
    edit(&hub.cluster, &json!({ "from_site": ["#"] }))?;
    assert_eq!(is_asked(&new, &[], &["#"])?["send"], json!(["data/2"]));

    // A new token changes nothing until the site accepts it, and then sets the ceiling anew.
    let token = hub.invite("a --replace --from-site other")?;
    has_reason(&new, "invitation_revoked")?;
    assert_eq!(new.nodes[0].rest().get(LINK)?.expect(200)?["mqtt"]["ceiling"], ceiling);
    link(&new, &format!("accept {token}"), 0, "ceiling   send other\n")?;
    has_alarm(&new, false)
}

#[test]
fn hubs_trace_sees_nothing_beyond_the_ceiling() -> Result<()> {
    let (hub, site, _line) = linked(1, 1, "--from-site data/# --allow-trace")?;
    let trace = Trace::start(&hub.nodes[0], &json!({ "clientid": "device" }), "tracing")?;
    trace.reaches_all_of(&site)?;
    let mut device = Client::simple(site.nodes[0].mqtt_port(), "device")?;
    device.subscribe("recipes/#", 1)?;
    ["recipes/1", "data/1"].iter().try_for_each(|it| device.publish(it, b"", 1).map(drop))?;
    assert_eq!(trace.step("a", "received from device")?["topic"], "data/1");
    assert!(!trace.becomes(|_| true)?.to_string().contains("recipes"));
    Ok(())
}

#[test]
fn site_has_a_ceiling_with_a_hub_of_the_release_but_not_if_it_runs_the_release() -> Result<()> {
    beside_the_release(["hub", "plant"], |hub, plant| {
        let invitation = json!({ "name": "a", "from_site": ["up/#"], "replace": true });
        let invite = |body: &Value| hub.nodes[0].rest().post("/sites", body)?.expect(201);
        let mut issued = eventually(WAIT_TIMEOUT, || invite(&invitation))?;
        let is_hub_old = issued["site"]["ceiling"].is_null();
        if !is_hub_old {
            issued =
                invite(&json!({ "name": "a", "ceiling": { "to_site": ["b"] }, "replace": true }))?;
        }
        invitations::accept(plant, issued["token"].as_str().context("no token")?)?;
        hub_shows(hub, |it| it["health"].is_object() && it["ceiling"].is_null())?;
        edit(hub, &json!({ "from_site": ["#"] }))?;
        if is_hub_old {
            assert_eq!(is_asked(plant, &[], &["#"])?["send"], json!(["up/#"]));
            hub_shows(hub, |it| it["edit_pending"] == true)?;
            link(plant, "approve hub --from-site #", 0, "approved")?;
        }
        link_becomes(plant, "hub", |it| it["send"] == json!(["#"]))?;
        hub_shows(hub, |it| it["edit_pending"] == false)
    })
}
