//! Cluster links that are created from an invitation.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{link_becomes, routes_learnt, running};
use cluster_tests::harness::{
    Cluster, NodeOptions, WAIT_TIMEOUT, command, eventually, on_node, tools,
};
use serde_json::json;

/// Starts a cluster with the defaults of production: no anonymous clients, and no files.
pub(crate) fn production(name: &str, size: usize) -> Result<Cluster> {
    production_of(None, name, size)
}

fn production_of(program: Option<PathBuf>, name: &str, size: usize) -> Result<Cluster> {
    let secret = command(&["cluster", "secret"], &[], b"", 0)?.0;
    let port = "127.0.0.1:0".to_owned();
    let flags = vec!["--listen-mqtts".into(), port, "--join-token".into(), secret];
    let config = Some("allow_anonymous = false".to_owned());
    Cluster::start_with(
        name,
        size,
        &NodeOptions { flags, config, program, ..NodeOptions::default() },
    )
}

/// Runs `test` twice on two single nodes, with each of them on the latest release in turn.
pub(crate) fn beside_the_release(
    [first, second]: [&str; 2],
    test: impl Fn(&Cluster, &Cluster) -> Result<()>,
) -> Result<()> {
    let Some(release) = tools::released("0.5.0")? else { return Ok(()) };
    [first, second].into_iter().try_for_each(|old| {
        let start = |name| production_of((name == old).then(|| release.clone()), name, 1);
        test(&start(first)?, &start(second)?).with_context(|| format!("{old} runs the release"))
    })
}

/// Runs `spanmq link WORDS`, and returns its output and its notices.
pub(crate) fn link(at: &Cluster, words: &str, code: i32) -> Result<(String, String)> {
    on_node(&at.nodes[0], &Vec::from_iter(["link"].into_iter().chain(words.split(' '))), code)
}

/// Retries, because a node announces its listeners shortly after it becomes ready.
pub(crate) fn invite(at: &Cluster, words: &str) -> Result<String> {
    eventually(WAIT_TIMEOUT, || Ok(link(at, &format!("invite {words}"), 0)?.0))
}

pub(crate) fn accept(at: &Cluster, token: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || link(at, &format!("accept {token}"), 0)).map(drop)
}

fn refused(at: &Cluster, token: &str, why: &str) -> Result<()> {
    let (_, error) = link(at, &format!("accept {token}"), 1)?;
    anyhow::ensure!(error.contains(why), "no {why:?} in {error}");
    Ok(())
}

pub(crate) fn user(at: &Cluster, node: usize) -> Result<Client> {
    let body = json!({ "user_id": "app", "password": "correct horse", "is_superuser": true });
    at.nodes[0].rest().post("/authentication/password_based:built_in_database/users", &body)?;
    let connect = Connect::new("").login("app", "correct horse");
    eventually(WAIT_TIMEOUT, || Ok(Client::connect(at.nodes[node].mqtt_port(), &connect)?.0))
}

#[test]
fn one_command_on_each_side_links_two_clusters_with_tls_and_logins() -> Result<()> {
    let (us, eu) = (production("us", 2)?, production("eu", 2)?);
    accept(&eu, &invite(&us, "eu --cluster --topic fleet/# --topic-back orders/#")?)?;
    running(&us, "eu")?;
    running(&eu, "us")?;
    for (at, remote) in [(&us, "eu"), (&eu, "us")] {
        let ssl = link_becomes(at, remote, |_| true)?["ssl"].take();
        assert_eq!((&ssl["enable"], &ssl["verify"]), (&json!(true), &json!("verify_peer")));
    }
    let (mut planner, mut truck) = (user(&us, 1)?, user(&eu, 1)?);
    planner.subscribe("fleet/#", 1)?;
    truck.subscribe("orders/#", 1)?;
    routes_learnt(&eu.nodes[1], "us", 1)?;
    routes_learnt(&us.nodes[1], "eu", 1)?;
    truck.publish("fleet/7", b"here", 1)?;
    assert_eq!(planner.payload()?, b"here");
    planner.publish("orders/7", b"stop", 1)?;
    assert_eq!(truck.payload()?, b"stop");
    assert_eq!(us.nodes[0].rest().get("/sites")?.expect(200)?["data"], json!([]));
    Ok(())
}

#[test]
pub(crate) fn invited_link_survives_restarts_and_loses_its_login_when_the_remote_removes_it()
-> Result<()> {
    let (mut us, eu) = (production("us", 1)?, production("eu", 1)?);
    let token = invite(&us, "eu --cluster --topic t/#")?;
    accept(&eu, &token)?;
    running(&eu, "us")?;
    // Pin the port: the invitation contains it.
    let address = us.nodes[0].addresses().mqtt["ssl:default"].to_string();
    *us.nodes[0].options.flags.get_mut(1).context("no flag")? = address;
    us.nodes[0].kill();
    link_becomes(&eu, "us", |link| link["status"] != "running")?;
    us.nodes[0].start()?;
    running(&us, "eu")?;
    running(&eu, "us")?;

    accept(&eu, &token).context("accepting again is harmless")?;
    running(&us, "eu")?;
    link(&us, "rm eu --yes", 0)?;
    link_becomes(&eu, "us", |link| link["reason"]["code"] == "invitation_revoked").map(drop)
}

#[test]
fn accepting_again_does_not_undo_the_edits_of_the_inviting_cluster() -> Result<()> {
    let (us, eu) = (production("us", 1)?, production("eu", 1)?);
    let token = invite(&us, "eu --cluster --topic t/# --allow-trace")?;
    accept(&eu, &token)?;
    link(&us, "edit eu --topic t/1 --send t/2 --allow-trace=false", 0)?;
    accept(&eu, &token)?;
    let shown = link_becomes(&us, "eu", |link| link["status"] == "running")?;
    assert!(shown["topics"] == json!(["t/1"]) && shown["allow_trace"] != true, "{shown}");
    assert_eq!(shown["send"], json!(["t/2"]));

    us.nodes[0].rest().put("/cluster/links", &json!([]))?.expect(200)?;
    refused(&eu, &token, "has not created its half")?;
    accept(&eu, &invite(&us, "eu --cluster --topic u/# --replace")?)?;
    link_becomes(&us, "eu", |link| link["status"] == "running" && link["topics"][0] == "u/#")
        .map(drop)
}

#[test]
fn invitation_works_only_for_the_invited_cluster_and_only_once() -> Result<()> {
    let (us, eu, other) = (production("us", 1)?, production("eu", 1)?, production("eu", 1)?);
    let asia = production("asia", 1)?;
    let token = invite(&us, "eu --cluster --topic t/#")?;
    let (_, error) = link(&asia, &format!("accept {token}"), 1)?;
    assert!(error.contains("eu") && error.contains("asia"), "{error}");
    accept(&eu, &token)?;
    refused(&other, &token, "invitation_used")?;
    assert_eq!(other.nodes[0].rest().get("/cluster/links")?.expect(200)?, json!([]));
    running(&us, "eu")?;
    let (_, error) = link(&us, "invite eu --cluster --topic t/#", 1)?;
    assert!(error.contains("--replace"), "{error}");
    Ok(())
}

#[test]
fn open_invitation_is_listed_renewed_and_withdrawn_but_an_accepted_one_is_kept() -> Result<()> {
    let (us, eu) = (production("us", 1)?, production("eu", 1)?);
    let listed = || anyhow::Ok(link(&us, "invitations", 0)?.0);
    let withdrawn = invite(&us, "eu --cluster --topic t/#")?;
    link(&us, "withdraw eu --yes", 0)?;
    assert!(!listed()?.contains("t/#"));
    refused(&eu, &withdrawn, "invitation_revoked")?;

    let lost = invite(&us, "eu --cluster --topic in/# --topic-back out/#")?;
    assert!(listed()?.contains("invited"));
    let renewed = link(&us, "renew eu", 0)?.0;
    refused(&eu, &lost, "invitation_revoked")?;
    accept(&eu, &renewed)?;
    link_becomes(&us, "eu", |it| {
        it["topics"] == json!(["in/#"]) && it["send"] == json!(["out/#"])
    })?;
    assert!(listed()?.contains("accepted"));
    for words in ["renew eu", "withdraw eu --yes"] {
        assert!(link(&us, words, 1)?.1.contains("has accepted"), "{words}");
    }
    running(&eu, "us").map(drop)
}

#[test]
fn both_invited_clusters_replace_their_keys_and_logins_at_the_same_time() -> Result<()> {
    let (us, eu) = (production("us", 2)?, production("eu", 1)?);
    accept(&eu, &invite(&us, "eu --cluster --topic t/#")?)?;
    let (mut reader, mut writer) = (user(&us, 1)?, user(&eu, 0)?);
    reader.subscribe("t/#", 1)?;
    routes_learnt(&eu.nodes[0], "us", 1)?;
    for (number, step) in (0..).zip(["--new-key", "--finish"]) {
        [&us, &eu].iter().try_for_each(|at| link(at, &format!("rotate {step}"), 0).map(drop))?;
        for at in [&us, &eu] {
            eventually(2 * WAIT_TIMEOUT, || {
                at.nodes[0].rest().get("/rotation")?.expect_text(200, r#""pending":[]"#)
            })?;
        }
        writer.publish("t/1", &[number], 1)?;
        while reader.payload()? != [number] {}
    }
    running(&us, "eu")?;
    running(&eu, "us")?;
    Ok(())
}

#[test]
pub(crate) fn invited_cluster_does_not_trust_another_clusters_certificate() -> Result<()> {
    let (us, eu, impostor) = (production("us", 1)?, production("eu", 1)?, production("us", 1)?);
    let address = impostor.nodes[0].addresses().mqtt["ssl:default"];
    let token = invite(&us, &format!("eu --cluster --topic t/# --server {address}"))?;
    refused(&eu, &token, "tls_")
}

#[test]
fn site_accepts_reports_and_follows_an_edit_if_it_or_its_hub_runs_the_release() -> Result<()> {
    beside_the_release(["hub", "plant"], |hub, plant| {
        accept(plant, &invite(hub, "plant --to-site a/# --from-site up/#")?)?;
        running(plant, "hub")?;
        link(hub, "edit-site plant --to-site a/b/#", 0)?;
        link_becomes(plant, "hub", |it| it["topics"] == json!(["a/b/#"]))?;
        eventually(WAIT_TIMEOUT, || {
            let site = hub.nodes[0].rest().get("/sites")?.expect(200)?["data"][0].take();
            let has_version = site["health"]["version"].as_str().is_some_and(|it| !it.is_empty());
            anyhow::ensure!(has_version && site["edit_pending"] == false, "{site}");
            Ok(())
        })
    })
}
