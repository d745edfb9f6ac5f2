//! A site whose link still has the session expiry that was the default of 0.5.0.

use cluster_tests::harness::Fault;
use cluster_tests::harness::links::change_link;

use super::*;

#[test]
fn hub_keeps_the_queue_of_an_older_site_and_one_command_lifts_its_limit() -> Result<()> {
    let (hub, site, line) = demand::linked(1, 1, "--to-site commands/#")?;
    change_link(&site, "hub", &json!({ "mqtt": { "session_expiry": "86400s" } }))?;
    link(&site, "show hub", 0, "spanmq link lift")?;
    let mut device = subscriber(&site, "commands/#")?;
    let at_hub = |path: &str, text: &str| {
        eventually(WAIT_TIMEOUT, || hub.nodes[0].rest().get(path)?.expect_text(200, text))
    };
    at_hub("/routes", "commands/#")?;
    line.set(Fault::reset());
    at_hub("/clients/spanmq-site:a", r#""connected":false"#)?;
    publish(&hub, "commands/1")?;
    hub.suspend(40 * 86_400)?;

    link(&site, "lift --dry-run", 0, "mqtt.session_expiry")?;
    link(&site, "lift", 0, "mqtt.session_expiry")?;
    link(&site, "lift hub", 0, "no limit equals a former default")?;
    line.heal();
    assert_eq!(device.payload()?, b"commands/1");
    Ok(())
}
