//! A disabled link keeps its backlog and its session at the remote, and takes no new messages.

use cluster_tests::harness::links::metrics_become;
use cluster_tests::harness::on_node;

use crate::*;

/// Runs `spanmq link WORDS`, and returns all that it prints.
fn run(site: &Cluster, words: &str, code: i32) -> Result<String> {
    let words = Vec::from_iter(["link"].into_iter().chain(words.split(' ')));
    on_node(&site.nodes[0], &words, code).map(|(out, err)| out + &err)
}

#[test]
fn backlog_and_session_of_a_disabled_link_survive_a_crash() -> Result<()> {
    let hub = single(HUB)?;
    let mut site = site(port(&hub), json!({}))?;
    keeper(port(&site))?.subscribe("down/#", 1)?;
    has_filters(&hub, "site", &["down/#"])?;
    let mut there = listener(port(&hub), "up/#")?;
    run(&site, "pause hub", 0)?;
    publish(port(&site), "up/1", "kept")?;
    assert!(run(&site, "disable hub", 0)?.contains("keeps 1 buffered message"));
    run(&site, "resume hub", 0)?;
    publish(port(&site), "up/2", "not taken")?;

    site.nodes[0].kill();
    site.nodes[0].start()?;
    publish(port(&hub), "down/1", "queued")?;
    metrics_become(&site.nodes[0], HUB, |it| it["buffer"]["messages"] == 1)?;
    assert!(run(&site, "buffer hub", 0)?.contains("up/1"));
    there.expect_silence()?;

    run(&site, "enable hub", 0)?;
    publish(port(&site), "up/3", "new")?;
    expect_messages(&mut there, &["up/1=kept", "up/3=new"])?;
    expect_messages(&mut keeper(port(&site))?, &["down/1=queued"])
}

#[test]
fn deleting_a_disabled_link_counts_its_backlog_and_ends_its_session() -> Result<()> {
    let hub = single(HUB)?;
    let site = site(port(&hub), json!({}))?;
    let _here = listener(port(&site), "down/#")?;
    has_filters(&hub, "site", &["down/#"])?;
    run(&site, "pause hub", 0)?;
    ["up/1", "up/2"].iter().try_for_each(|topic| publish(port(&site), topic, "discarded"))?;
    run(&site, "disable hub", 0)?;
    assert!(run(&site, "rm hub", 2)?.contains("discards 2 buffered messages"));
    assert!(run(&site, "rm hub --yes", 0)?.contains("discards 2 buffered messages"));
    eventually(SETTLE, || hub.nodes[0].rest().get("/clients/site")?.expect(404))?;

    let mut there = listener(port(&hub), "up/#")?;
    link(&site, port(&hub), json!({}))?;
    publish(port(&site), "up/3", "new")?;
    expect_messages(&mut there, &["up/3=new"])
}
