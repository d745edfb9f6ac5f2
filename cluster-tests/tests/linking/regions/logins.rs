//! Users, rules and bans are copied from `us` to `eu`.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::link_becomes;
use cluster_tests::harness::users::{self, USERS};
use cluster_tests::harness::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use super::pair::{APP, Pair, setup};
use super::{
    BAD_LOGIN, SESSION_TAKEN_OVER, both_keys, connack, connack_becomes, connect, has_warning,
    login, shows, warns,
};

const RULE_SETS: &str = "/authorization/sources/built_in_database/rules";
const CLUSTER_RULES: &str = "/authorization/rules";
const DENIED: u8 = 0x87;
const BANNED: u8 = 0x8A;
const ADMINISTRATIVE_ACTION: u8 = 0x98;

fn denying(topic: &str) -> Value {
    json!({ "rules": [{ "permission": "deny", "action": "all", "topic": topic }] })
}

/// Waits until `client` may publish to all of `topics` but `denied`.
fn is_denied_only(client: &mut Client, topics: &[&str], denied: Option<&str>) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        topics.iter().try_for_each(|topic| {
            let code = client.publish(topic, b"", 1)?;
            ensure!((code == DENIED) == (Some(*topic) == denied), "{topic} got {code:#04x}");
            Ok(())
        })
    })
}

fn user_is_copied_changed_and_deleted(pair: &Pair) -> Result<()> {
    let (source, path) = (pair.us.nodes[0].rest(), format!("{USERS}/ann"));
    let ann = |password| Connect::new("ann").login("ann", password);
    source.post(USERS, &json!({ "user_id": "ann", "password": "first secret" }))?.expect(201)?;
    shows(&pair.eu, &path, 200, r#""copied_from":"us""#)?;
    connack_becomes(&pair.eu, &ann("first secret"), 0)?;
    assert!(source.get(&path)?.expect(200)?["copied_from"].is_null());

    source
        .put(&path, &json!({ "password": "second secret", "is_superuser": true }))?
        .expect(200)?;
    shows(&pair.eu, &path, 200, r#""is_superuser":true"#)?;
    connack_becomes(&pair.eu, &ann("second secret"), 0)?;
    assert_eq!(connack(&pair.eu, &ann("first secret"))?, BAD_LOGIN);

    let mut connected = connect(&pair.eu, &ann("second secret"))?;
    source.delete(&path)?.expect(204)?;
    assert_eq!(connected.read_until_closed()?, Some(ADMINISTRATIVE_ACTION));
    shows(&pair.eu, &path, 404, "")?;
    connack_becomes(&pair.eu, &ann("second secret"), BAD_LOGIN)
}

/// The copy has the marker of an earlier deletion, and gets both changes in one note.
fn user_that_is_replaced_during_a_cut_is_disconnected(pair: &Pair) -> Result<()> {
    let source = pair.us.nodes[0].rest();
    users::import(&source, &["ann"])?;
    connack_becomes(&pair.eu, &login("ann"), 0)?;
    let mut connected = connect(&pair.eu, &login("ann"))?;
    pair.cut()?;
    source.delete(&format!("{USERS}/ann"))?.expect(204)?;
    source.post(USERS, &json!({ "user_id": "ann", "password": "third secret" }))?.expect(201)?;
    pair.heal()?;
    assert_eq!(connected.read_until_closed()?, Some(ADMINISTRATIVE_ACTION));
    connack_becomes(&pair.eu, &Connect::new("ann").login("ann", "third secret"), 0)
}

fn rules_apply_to_a_connected_client(pair: &Pair) -> Result<()> {
    let (source, topics) = (pair.us.nodes[0].rest(), ["one", "two"]);
    let mut client = connect(&pair.eu, &login(APP))?;
    for (method, owner) in [("PUT", "users/app"), ("PUT", "clients/app"), ("POST", "all")] {
        let path = format!("{RULE_SETS}/{owner}");
        for topic in topics {
            source.call(method, &path, &denying(topic))?.expect(204)?;
            is_denied_only(&mut client, &topics, Some(topic)).context(owner)?;
        }
        source.delete(&path)?.expect(204)?;
        is_denied_only(&mut client, &topics, None).context(owner)?;
    }
    for topic in topics {
        let text = format!(r#"{{deny, all, publish, ["{topic}"]}}."#);
        source.put(CLUSTER_RULES, &json!({ "text": text }))?.expect(200)?;
        is_denied_only(&mut client, &topics, Some(topic)).context("the cluster's rules")?;
    }
    ensure!(source.delete(CLUSTER_RULES)?.status < 300, "the cluster's rules were not deleted");
    is_denied_only(&mut client, &topics, None)
}

fn ban_closes_the_connection_and_is_lifted(pair: &Pair) -> Result<()> {
    let source = pair.us.nodes[0].rest();
    for kind in ["clientid", "username"] {
        let mut client = connect(&pair.eu, &login(APP))?;
        source.post("/banned", &json!({ "as": kind, "who": APP }))?.expect(200)?;
        assert_eq!(client.read_until_closed()?, Some(ADMINISTRATIVE_ACTION), "{kind}");
        assert_eq!(connack(&pair.eu, &login(APP))?, BANNED, "{kind}");
        source.delete(&format!("/banned/{kind}/{APP}"))?.expect(204)?;
        connack_becomes(&pair.eu, &login(APP), 0)?;
    }
    Ok(())
}

fn local_user_wins_and_is_reported_as_a_conflict(pair: &Pair) -> Result<()> {
    let (path, local) = (format!("{USERS}/bob"), Connect::new("bob").login("bob", "local secret"));
    let body = json!({ "user_id": "bob", "password": "local secret" });
    pair.eu.nodes[0].rest().post(USERS, &body)?.expect(201)?;
    users::import(&pair.us.nodes[0].rest(), &["bob"])?;
    let logins = warns(&pair.eu, "us", "login_conflict")?["region_status"]["logins"].take();
    assert!(
        logins["conflicts"] == 1 && logins["conflict_names"] == json!(["user bob"]),
        "{logins}"
    );
    assert_eq!([connack(&pair.eu, &local)?, connack(&pair.eu, &login("bob"))?], [0, BAD_LOGIN]);

    pair.us.nodes[0].rest().delete(&path)?.expect(204)?;
    link_becomes(&pair.eu, "us", |link| !has_warning(link, "login_conflict"))?;
    assert_eq!(connack(&pair.eu, &local)?, 0, "the source cannot delete a local user");
    assert_eq!(pair.us.nodes[0].rest().get(&path)?.status, 404, "nothing is copied back");
    Ok(())
}

fn logins_of_links_stay_in_their_cluster(pair: &Pair) -> Result<()> {
    let (source, copy) = (pair.us.nodes[0].rest(), pair.eu.nodes[0].rest());
    source.put(&format!("{RULE_SETS}/users/link-us"), &denying("$LINK/#"))?.expect(204)?;
    source.post("/banned", &json!({ "as": "username", "who": "link-us" }))?.expect(200)?;
    // Changes are sent in order, so the earlier ones would have arrived before this user.
    users::import(&source, &["marker"])?;
    shows(&pair.eu, &format!("{USERS}/marker"), 200, "")?;
    copy.get(&format!("{USERS}/link-eu"))?.expect(404)?;
    copy.get(&format!("{RULE_SETS}/users/link-us"))?.expect(404)?;
    assert_eq!(copy.get("/banned")?.expect(200)?["data"], json!([]));
    Ok(())
}

fn clients_are_not_selected(pair: &Pair) -> Result<()> {
    let mut clients = [connect(&pair.us, &login(APP))?, connect(&pair.eu, &login(APP))?];
    pair.settle()?;
    clients.iter_mut().try_for_each(Client::expect_idle)
}

#[test]
fn logins_from_alone_copies_changes_and_deletes_users_rules_and_bans() -> Result<()> {
    let pair = Pair::start(&json!({ "logins_from": "us" }))?;
    users::import(&pair.us.nodes[0].rest(), &[APP])?;
    connack_becomes(&pair.eu, &login(APP), 0)?;
    user_is_copied_changed_and_deleted(&pair).context("a user")?;
    rules_apply_to_a_connected_client(&pair).context("rules")?;
    ban_closes_the_connection_and_is_lifted(&pair).context("a ban")?;
    local_user_wins_and_is_reported_as_a_conflict(&pair).context("a conflict")?;
    logins_of_links_stay_in_their_cluster(&pair).context("the logins of links")?;
    clients_are_not_selected(&pair)?;
    user_that_is_replaced_during_a_cut_is_disconnected(&pair).context("a replaced user")
}

#[test]
fn copies_are_read_only_and_work_after_a_restart_without_the_source() -> Result<()> {
    let mut pair = Pair::start(&both_keys())?;
    let (source, user) = (pair.us.nodes[0].rest(), format!("{USERS}/{APP}"));
    let (rule_set, ban) = (format!("{RULE_SETS}/users/{APP}"), "/banned/username/thief");
    let rules = json!({ "text": r#"{deny, all, publish, ["two"]}."# });
    users::import(&source, &[APP, "thief"])?;
    source.put(&rule_set, &denying("one"))?.expect(204)?;
    source.put(CLUSTER_RULES, &rules)?.expect(200)?;
    source.post("/banned", &json!({ "as": "username", "who": "thief" }))?.expect(200)?;
    link_becomes(&pair.eu, "us", |link| link["region_status"]["logins"]["copies"] == 5)?;

    pair.us.nodes[0].kill();
    pair.eu.nodes[0].kill();
    pair.eu.nodes[0].start()?;
    let copy = pair.eu.nodes[0].rest();
    for (method, path, body) in [
        ("PUT", &*user, json!({ "password": "another secret" })),
        ("DELETE", &user, Value::Null),
        ("PUT", &rule_set, denying("other")),
        ("DELETE", &rule_set, Value::Null),
        ("PUT", CLUSTER_RULES, rules),
        ("DELETE", CLUSTER_RULES, Value::Null),
        ("DELETE", ban, Value::Null),
    ] {
        copy.call(method, path, &body)?.expect(409).with_context(|| format!("{method} {path}"))?;
    }
    users::import(&copy, &[APP])?;
    copy.get(&user)?.expect_text(200, r#""copied_from":"us""#).context("an import skips copies")?;
    for path in [USERS, &rule_set, CLUSTER_RULES, "/banned"] {
        copy.get(path)?
            .expect_text(200, r#""copied_from":"us""#)
            .with_context(|| path.to_owned())?;
    }
    let mut client = connect(&pair.eu, &login(APP))?;
    assert_eq!([client.publish("one", b"", 1)?, client.publish("two", b"", 1)?], [DENIED; 2]);
    assert_eq!(connack(&pair.eu, &login("thief"))?, BANNED);
    Ok(())
}

#[test]
fn copied_rules_that_end_with_deny_all_do_not_lock_the_link_out() -> Result<()> {
    let pair = Pair::start(&both_keys())?;
    let source = pair.us.nodes[0].rest();
    // The rules name the login of the link to `us`, but not that of the link to `eu`.
    let text = r##"{allow, {username, "link-eu"}, all, ["$LINK/#", "#"]}.
        {allow, {username, "app"}, all, ["fleet/#"]}.
        {deny, all}."##;
    source.put(CLUSTER_RULES, &json!({ "text": text }))?.expect(200)?;
    shows(&pair.eu, CLUSTER_RULES, 200, "{deny, all}")?;
    // Make the link log in again under these rules, and catch up with what it has missed.
    pair.cut()?;
    users::import(&source, &[APP, "truck-1"])?;
    pair.heal()?;
    connack_becomes(&pair.eu, &login(APP), 0)?;
    pair.messages_cross()?;
    let mut old = eventually(WAIT_TIMEOUT, || connect(&pair.eu, &login("truck-1")))?;
    assert_eq!(old.publish("fleet/1", b"", 1)?, DENIED);
    pair.settle()?;
    let _new = connect(&pair.us, &login("truck-1"))?;
    assert_eq!(old.read_until_closed()?, Some(SESSION_TAKEN_OVER));
    Ok(())
}

#[test]
fn copied_ban_that_matches_the_link_of_its_source_can_be_lifted() -> Result<()> {
    let pair = Pair::start(&both_keys())?;
    pair.import_in_both(&[APP])?;
    let (source, pattern) = (pair.us.nodes[0].rest(), "link-us|app");
    source.post("/banned", &json!({ "as": "username_re", "who": pattern }))?.expect(200)?;
    connack_becomes(&pair.eu, &login(APP), BANNED)?;
    // The link's login is spared only together with the client ID of a link.
    assert_eq!(connack(&pair.eu, &login("link-us"))?, BANNED);
    pair.cut()?;
    source.delete("/banned/username_re/link-us%7Capp")?.expect(204)?;
    pair.heal()?;
    connack_becomes(&pair.eu, &login(APP), 0)
}

#[test]
fn copying_cluster_without_a_quorum_does_not_show_its_region_as_active() -> Result<()> {
    let keys = both_keys();
    let mut pair = Pair::link(setup()?.start("us", 1)?, setup()?.start("eu", 3)?, [&keys; 2])?;
    pair.settle()?;
    let leader = pair.eu.leader()?;
    [1, 2].into_iter().for_each(|it| pair.eu.nodes[(leader + it) % 3].kill());
    link_becomes(&pair.eu, "us", |link| link["region_status"]["state"] != "active").map(drop)
}
