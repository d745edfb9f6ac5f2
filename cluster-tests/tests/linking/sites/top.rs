//! Samples of the topics between a hub and a site.

use super::demand::linked;
use super::*;
use crate::top::{has_rows, start};

#[test]
fn hub_and_site_count_both_directions_under_their_own_topic_names() -> Result<()> {
    let (hub, site, _line) = linked(2, 2, "--prefix p/a/ --from-site data/# --to-site orders/#")?;
    let (mut service, mut device) =
        (subscriber(&hub, "p/a/data/#")?, subscriber(&site, "orders/#")?);
    eventually(WAIT_TIMEOUT, || {
        hub.nodes[0].rest().get("/routes")?.expect_text(200, "p/a/orders/#")
    })?;
    let at_hub = start(&hub.nodes[1], json!({ "link": "a" }))?;
    let at_site = start(&site.nodes[1], json!({ "link": "hub" }))?;
    publish(&hub, "p/a/orders/1")?;
    assert_eq!(device.payload()?, b"p/a/orders/1");
    publish(&site, "data/1")?;
    assert_eq!(service.payload()?, b"data/1");
    has_rows(&hub.nodes[0], &at_hub, &["out p/a/orders/1 1 24", "in p/a/data/1 1 16"])?;
    has_rows(&site.nodes[0], &at_site, &["out data/1 1 12", "in orders/1 1 20"]).map(drop)
}
