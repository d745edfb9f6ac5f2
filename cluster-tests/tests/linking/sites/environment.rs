//! Sites that get their invitation token from the `SPANMQ_LINK_TOKEN` environment variable.

use cluster_tests::harness::links::running;

use super::*;

fn variable(value: &str) -> Vec<(String, String)> {
    vec![("SPANMQ_LINK_TOKEN".to_owned(), value.to_owned())]
}

fn restart(site: &mut Cluster, value: &str) -> Result<()> {
    site.nodes[0].kill();
    site.nodes[0].options.env = variable(value);
    site.nodes[0].start()
}

#[test]
fn site_keeps_its_newest_token_when_restarted_with_an_older_or_empty_one() -> Result<()> {
    let (hub, mut site) = (hub(1)?, site()?);
    let first = hub.invite("a --topic t")?;
    for _ in 0..2 {
        restart(&mut site, &first)?;
        running(&site, "hub")?;
    }
    let second = hub.invite("a --replace")?;
    for value in [&second, &first, ""] {
        restart(&mut site, value)?;
        running(&site, "hub")?;
    }
    let error = format!("{:#}", restart(&mut site, &second[..200]).unwrap_err());
    assert!(error.contains("SPANMQ_LINK_TOKEN") && error.contains("truncated"), "{error}");
    assert!(!error.contains(&second[..60]));
    Ok(())
}

#[test]
fn site_started_from_a_token_file_while_the_hub_is_down_connects_later() -> Result<()> {
    let (mut hub, file) = (hub(1)?, tempfile::NamedTempFile::new()?);
    std::fs::write(&file, hub.invite("a --topic t")? + "\r\n")?;
    hub.cluster.nodes[0].kill();
    let options = NodeOptions {
        env: variable(&format!("file://{}", file.path().display())),
        config: Some("cluster.links_source = file".to_owned()),
        ..NodeOptions::default()
    };
    let mut site = Cluster::start_with("plant", 3, &options)?;
    Client::simple(site.nodes[0].mqtt_port(), "")?.publish_retained("t", b"early", 1)?;
    site.nodes[1].stop()?;
    site.nodes[1].start()?;
    hub.cluster.nodes[0].start()?;
    assert_eq!(subscriber(&hub.cluster, "t")?.payload()?, b"early");
    Ok(())
}
