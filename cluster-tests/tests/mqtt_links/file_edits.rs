//! Edits of the links in the nodes' configuration files.

use cluster_tests::harness::Node;
use cluster_tests::harness::links::metrics_become;

use crate::*;

/// A configuration with the link to `port`. `more` overrides its settings.
fn config(port: u16, more: &str) -> String {
    format!(
        "cluster.links = [{{ name = hub, protocol = mqtt, server = \"127.0.0.1:{port}\"
           topics = [], send = [\"private/#\"]\n{more} }}]"
    )
}

fn reload(node: &mut Node, config: &str) -> Result<()> {
    node.write_config(config)?;
    ensure!(node.reload()?, "the reload is refused");
    Ok(())
}

fn restart(node: &mut Node, config: &str) -> Result<()> {
    node.stop()?;
    node.write_config(config)?;
    node.start()
}

/// Waits until the alarm `link_file` has this text, or with `None` until there is none.
fn alarm_says(node: &Node, expected: Option<&str>) -> Result<()> {
    eventually(SETTLE, || {
        let alarms = node.rest().get("/alarms")?.expect(200)?;
        let alarm = alarms.as_array().into_iter().flatten();
        let texts = alarm.filter(|it| it["name"] == "link_file").map(Value::to_string);
        let text = String::from_iter(texts);
        ensure!(expected.map_or(text.is_empty(), |it| text.contains(it)), "{alarms}");
        Ok(())
    })
}

#[test]
fn rolling_edit_and_removal_of_a_link_in_three_files() -> Result<()> {
    let hub = single(HUB)?;
    let (old, new) = (config(port(&hub), ""), config(port(&hub), "send = [\"up/#\"]"));
    let mut site = Setup::default().config(&old).start("site", 3)?;
    let mut there = listener(port(&hub), "#")?;
    reload(&mut site.nodes[0], &new)?;
    restart(&mut site.nodes[1], &old)?;
    running(&site, HUB)?;
    publish(port(&site), "private/1", "x")?;
    publish(port(&site), "up/1", "x")?;
    expect_messages(&mut there, &["up/1=x"])?;

    reload(&mut site.nodes[0], "")?;
    link_becomes(&site, HUB, |link| link["paused"] == true)?;
    alarm_says(&site.nodes[0], Some("hub is paused until it is also removed on"))?;
    publish(port(&site), "up/2", "waits")?;
    reload(&mut site.nodes[1], "")?;
    link_becomes(&site, HUB, |link| link["paused"] == true && link["enable"] == true)?;
    reload(&mut site.nodes[2], "")?;
    assert_eq!(warns(&site, "file_removed")?["status"], "stopped");
    alarm_says(&site.nodes[0], None)?;
    publish(port(&site), "up/3", "not taken")?;
    metrics_become(&site.nodes[0], HUB, |it| it["buffer"]["messages"] == 1)?;

    reload(&mut site.nodes[0], &new)?;
    publish(port(&site), "up/4", "x")?;
    expect_messages(&mut there, &["up/2=waits", "up/4=x"])
}

#[test]
fn edit_that_is_reloaded_without_a_quorum_applies_when_that_returns() -> Result<()> {
    let hub = single(HUB)?;
    let mut site = Setup::default().config(&config(port(&hub), "")).start("site", 3)?;
    site.nodes[1..].iter_mut().for_each(Node::kill);
    reload(&mut site.nodes[0], &config(port(&hub), "send = [up]"))?;
    site.nodes[1].start()?;
    link_becomes(&site, HUB, |link| link["send"] == json!(["up"])).map(drop)
}

#[test]
fn upgrade_only_records_the_file_and_the_next_start_applies_an_edit() -> Result<()> {
    let (hub, Some(program)) = (single(HUB)?, tools::released("0.5.0")?) else { return Ok(()) };
    let setup = Setup { program: Some(program), ..Setup::default() };
    let mut site = setup.config(&config(port(&hub), "")).start("site", 1)?;
    site.nodes[0].options.program = None;
    restart(&mut site.nodes[0], &config(port(&hub), "pool_size = 3"))?;
    assert_eq!(warns(&site, "file_differs")?["pool_size"], 8);

    restart(&mut site.nodes[0], &config(port(&hub), "pool_size = 3, send = [up]"))?;
    let mut there = listener(port(&hub), "#")?;
    publish(port(&site), "private/1", "x")?;
    publish(port(&site), "up", "x")?;
    expect_messages(&mut there, &["up=x"])
}

#[test]
fn refused_edit_raises_an_alarm_and_is_tried_again() -> Result<()> {
    let hub = single(HUB)?;
    let mut site = Setup::default().config(&config(port(&hub), "")).start("site", 1)?;
    let (node, renamed) = (&mut site.nodes[0], config(port(&hub), "name = cloud"));
    restart(node, &renamed)?;
    alarm_says(node, Some("cloud is refused: the link hub has the same server"))?;
    node.rest().delete("/cluster/links/link/hub")?.expect(204)?;
    reload(node, &renamed)?;
    alarm_says(node, None)?;
    running(&site, "cloud")
}
