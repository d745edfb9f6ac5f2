//! A source of logins that has lost its state must not wipe the copies, and one that was replaced must
//! follow its successor.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::Connect;
use cluster_tests::harness::links::{change_link, link_becomes};
use cluster_tests::harness::users::{self, USERS};
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use super::pair::Pair;
use super::{BAD_LOGIN, both_keys, connack, connack_becomes, has_warning, login, shows, warns};

const REFUSED: &str = "login_source_refused";

/// Checks that both clusters report the refusal, and that `eu` has the user `old` but not `new`.
fn copies_are_kept(pair: &Pair) -> Result<()> {
    pair.halves().into_iter().try_for_each(|(at, link)| warns(at, link, REFUSED).map(drop))?;
    for (at, link) in pair.halves() {
        shows(at, "/alarms", 200, &format!("cluster_link_region:{link}"))?;
    }
    let codes = [connack(&pair.eu, &login("old"))?, connack(&pair.eu, &login("new"))?];
    ensure!(codes == [0, BAD_LOGIN], "the old and the new user got {codes:02x?}");
    Ok(())
}

/// Waits until `user` is not marked as a copy.
fn is_editable(at: &Cluster, user: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let user = at.nodes[0].rest().get(&format!("{USERS}/{user}"))?.expect(200)?;
        ensure!(user["copied_from"].is_null(), "{user}");
        Ok(())
    })
}

/// Removes `logins_from` in `eu` and sets it again, and checks that the copies then follow the source.
fn reset_accepts_the_source(pair: &Pair) -> Result<()> {
    shows(&pair.eu, &format!("{USERS}/old"), 200, r#""copied_from":"us""#)?;
    change_link(&pair.eu, "us", &json!({ "region": { "clients": ["truck-"] } }))?;
    is_editable(&pair.eu, "old")?;
    change_link(&pair.eu, "us", &json!({ "region": both_keys() }))?;
    connack_becomes(&pair.eu, &login("new"), 0)?;
    connack_becomes(&pair.eu, &login("old"), BAD_LOGIN)?;
    pair.halves()
        .into_iter()
        .try_for_each(|(at, link)| link_becomes(at, link, |it| !has_warning(it, REFUSED)).map(drop))
}

#[test]
fn rebuilt_source_is_refused_also_over_a_new_link_until_logins_from_is_set_again() -> Result<()> {
    let mut pair = Pair::start(&both_keys())?;
    users::import(&pair.us.nodes[0].rest(), &["old"])?;
    connack_becomes(&pair.eu, &login("old"), 0)?;
    pair.relink_eu(|pair| {
        is_editable(&pair.eu, "old")?;
        pair.rebuild_us(&both_keys())
    })?;
    users::import(&pair.us.nodes[0].rest(), &["new"])?;
    copies_are_kept(&pair)?;
    reset_accepts_the_source(&pair)
}

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("cp").arg("-a").args([from, to]).status()?;
    ensure!(status.success(), "cp -a {} {}: {status}", from.display(), to.display());
    Ok(())
}

/// Gives `us` a data folder that has the user `early` but lacks `old`, which `eu` has copied. While the
/// link is cut, it then gets the user `new`, and many more log entries than it has lost.
fn with_older_source() -> Result<Pair> {
    let mut pair = Pair::start(&both_keys())?;
    link_becomes(&pair.eu, "us", |it| it["region_status"]["logins"]["compared_ago_ms"].is_u64())?;
    let rest = pair.us.nodes[0].rest();
    users::import(&rest, &["early", "deleted"])?;
    connack_becomes(&pair.eu, &login("deleted"), 0)?;
    pair.settle()?;
    // The source stores that `eu` has confirmed `early` before it sends the next change.
    rest.delete(&format!("{USERS}/deleted"))?.expect(204)?;
    connack_becomes(&pair.eu, &login("deleted"), BAD_LOGIN)?;
    let node = &mut pair.us.nodes[0];
    let (folder, backup) = (node.data_dir(), node.data_dir().with_extension("backup"));
    node.kill();
    copy_folder(&folder, &backup)?;
    node.start()?;
    users::import(&node.rest(), &["old"])?;
    connack_becomes(&pair.eu, &login("old"), 0)?;

    pair.cut()?;
    let node = &mut pair.us.nodes[0];
    node.kill();
    std::fs::remove_dir_all(&folder)?;
    std::fs::rename(&backup, &folder)?;
    node.start()?;
    users::import(&node.rest(), &["new"])?;
    (0..100).try_for_each(|it| users::import(&node.rest(), &[format!("filler-{it}")]))?;
    pair.mend();
    copies_are_kept(&pair)?;
    Ok(pair)
}

#[test]
fn source_that_returns_with_an_older_data_folder_is_refused() -> Result<()> {
    reset_accepts_the_source(&with_older_source()?)
}

fn from_eu() -> Value {
    json!({ "region": { "clients": ["truck-"], "logins_from": "eu" } })
}

#[test]
fn source_with_an_older_data_folder_keeps_its_unshared_logins_when_it_is_replaced() -> Result<()> {
    let pair = with_older_source()?;
    pair.halves()
        .into_iter()
        .try_for_each(|(at, link)| change_link(at, link, &from_eu()).map(drop))?;
    connack_becomes(&pair.us, &login("old"), 0)?;
    shows(&pair.us, &format!("{USERS}/early"), 200, r#""copied_from":"eu""#)?;
    link_becomes(&pair.us, "eu", |it| it["region_status"]["logins"]["conflicts"] == 101)?;
    ensure!(connack(&pair.us, &login("new"))? == 0, "the unshared user was deleted");
    Ok(())
}

#[test]
fn restored_copies_are_read_only_and_their_lost_source_follows_a_restored_successor() -> Result<()>
{
    let mut pair = Pair::start(&both_keys())?;
    users::import(&pair.us.nodes[0].rest(), &["deleted"])?;
    connack_becomes(&pair.eu, &login("deleted"), 0)?;
    pair.settle()?;
    pair.us.nodes[0].kill();
    pair.restore_eu(|_| Ok(()))?;
    let path = format!("{USERS}/deleted");
    shows(&pair.eu, &path, 200, r#""copied_from":"us""#)?;
    change_link(&pair.eu, "us", &from_eu())?;
    eventually(WAIT_TIMEOUT, || pair.eu.nodes[0].rest().delete(&path)?.expect(204))?;

    pair.restore_eu(|pair| pair.us.nodes[0].start())?;
    change_link(&pair.us, "eu", &from_eu())?;
    connack_becomes(&pair.us, &login("deleted"), BAD_LOGIN)
}

#[test]
fn switch_of_the_source_during_a_long_copy_loses_no_user() -> Result<()> {
    let pair = Pair::start(&both_keys())?;
    let fleet = Vec::from_iter((0..10_000).map(|it| format!("truck-{it}")));
    let count = |at: &Cluster| {
        let page = at.nodes[0].rest().get(&format!("{USERS}?limit=1"))?.expect(200)?;
        page["meta"]["count"].as_u64().context("no count")
    };
    users::import(&pair.us.nodes[0].rest(), &fleet)?;
    let expected = count(&pair.us)?;
    while count(&pair.eu)? < 100 {}
    change_link(&pair.eu, "us", &from_eu())?;
    change_link(&pair.us, "eu", &from_eu())?;
    link_becomes(&pair.us, "eu", |it| it["region_status"]["logins"]["compared_ago_ms"].is_u64())?;
    ensure!(count(&pair.us)? == expected, "{} of {expected} users are left", count(&pair.us)?);
    Ok(())
}

#[test]
fn former_source_lists_its_logins_as_conflicts_if_its_successor_has_never_had_them() -> Result<()> {
    let mut pair = Pair::start(&both_keys())?;
    users::import(&pair.us.nodes[0].rest(), &["kept"])?;
    connack_becomes(&pair.eu, &login("kept"), 0)?;
    pair.rebuild_eu(&from_eu()["region"])?;
    change_link(&pair.us, "eu", &from_eu())?;
    let logins = warns(&pair.us, "eu", "login_conflict")?["region_status"]["logins"].take();
    ensure!(logins["conflict_names"] == json!(["user kept"]), "{logins}");
    connack_becomes(&pair.us, &login("kept"), 0)
}

#[test]
fn restored_region_refuses_a_rebuilt_source() -> Result<()> {
    let mut pair = Pair::start(&both_keys())?;
    users::import(&pair.us.nodes[0].rest(), &["old"])?;
    connack_becomes(&pair.eu, &login("old"), 0)?;
    pair.restore_eu(|pair| {
        pair.rebuild_us(&both_keys())?;
        users::import(&pair.us.nodes[0].rest(), &["new"])
    })?;
    copies_are_kept(&pair)?;
    reset_accepts_the_source(&pair)
}

#[test]
fn replaced_source_returns_and_follows_the_changes_and_deletions_of_its_successor() -> Result<()> {
    let mut pair = Pair::start(&both_keys())?;
    let fleet = Vec::from_iter((0..6_000).map(|it| format!("truck-{it}")));
    users::import(&pair.us.nodes[0].rest(), &fleet)?;
    users::import(&pair.us.nodes[0].rest(), &["changed", "deleted"])?;
    connack_becomes(&pair.eu, &login("deleted"), 0)?;
    pair.settle()?;
    pair.us.nodes[0].kill();

    change_link(&pair.eu, "us", &from_eu())?;
    let eu = pair.eu.nodes[0].rest();
    eventually(WAIT_TIMEOUT, || eu.delete(&format!("{USERS}/deleted"))?.expect(204))?;
    eu.delete(&format!("{USERS}/truck-999"))?.expect(204)?;
    eu.put(&format!("{USERS}/changed"), &json!({ "password": "new secret" }))?.expect(200)?;

    pair.us.nodes[0].start()?;
    users::import(&pair.us.nodes[0].rest(), &["never-shared"])?;
    change_link(&pair.us, "eu", &from_eu())?;
    for name in ["changed", "deleted", "truck-999"] {
        connack_becomes(&pair.us, &login(name), BAD_LOGIN)?;
    }
    for it in [login("truck-998"), login("never-shared")] {
        connack_becomes(&pair.us, &it, 0)?;
    }
    connack_becomes(&pair.us, &Connect::new("changed").login("changed", "new secret"), 0)?;
    shows(&pair.us, &format!("{USERS}/truck-998"), 200, r#""copied_from":"eu""#)?;
    let logins = warns(&pair.us, "eu", "login_conflict")?["region_status"]["logins"].take();
    ensure!(logins["conflict_names"] == json!(["user never-shared"]), "{logins}");
    Ok(())
}

#[test]
fn rebuilt_source_that_has_copied_from_its_successor_may_become_the_source_again() -> Result<()> {
    let mut pair = Pair::start(&both_keys())?;
    users::import(&pair.us.nodes[0].rest(), &["old"])?;
    connack_becomes(&pair.eu, &login("old"), 0)?;
    change_link(&pair.eu, "us", &from_eu())?;
    pair.rebuild_us(&from_eu()["region"])?;
    link_becomes(&pair.us, "eu", |it| it["region_status"]["logins"]["compared_ago_ms"].is_u64())?;
    for (at, link) in pair.halves() {
        change_link(at, link, &json!({ "region": both_keys() }))?;
    }
    users::import(&pair.us.nodes[0].rest(), &["new"])?;
    ["new", "old"].into_iter().try_for_each(|name| connack_becomes(&pair.eu, &login(name), 0))
}
