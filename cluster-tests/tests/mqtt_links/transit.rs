//! Topic prefixes, forwarding from link to link (transit) and loop prevention, on cluster links and
//! MQTT links.

use cluster_tests::client::Property;
use cluster_tests::harness::links::{change_link, link_body, metrics_become, routes_learnt};

use crate::*;

const RESPONSE_TOPIC: u8 = 8;

/// Creates the cluster link from `local` to `remote`. It receives no topics unless `more` sets
/// some.
pub(crate) fn half(local: &Cluster, remote: &Cluster, more: Value) -> Result<()> {
    let mut body = link_body(&local.name, remote, &[]);
    spanmq_link_protocol::config::merge(&mut body, &more);
    create_link(local, &body).map(drop)
}

#[test]
fn topic_prefixes_keep_sites_apart_and_also_apply_to_response_topics() -> Result<()> {
    let (hub, one) = (single(HUB)?, single("one")?);
    half(&hub, &one, json!({ "topics": ["up/#"], "local_prefix": "p1/" }))?;
    half(&one, &hub, json!({ "topics": ["down/#"] }))?;
    let two = site(port(&hub), json!({ "remote_prefix": "p2/" }))?;
    let mut centre = listener(port(&hub), "+/up/#")?;
    let mut plants =
        [("p1", listener(port(&one), "down/#")?), ("p2", listener(port(&two), "down/#")?)];
    routes_learnt(&hub.nodes[0], "one", 1)?;
    routes_learnt(&one.nodes[0], HUB, 1)?;
    subscribed(&two, 1)?;
    publish(port(&hub), "down/x", "for nobody")?;
    for (name, plant) in &mut plants {
        let id = plant.send_publish(
            "up/ask",
            b"?",
            1,
            false,
            &[Property::Text(RESPONSE_TOPIC, "down/reply".into())],
        )?;
        plant.finish_publish(id, 1)?;
        let (request, reply) = (next(&mut centre)?, format!("{name}/down/reply"));
        assert_eq!(request.topic, format!("{name}/up/ask"));
        assert_eq!(
            request.property(RESPONSE_TOPIC),
            Some(&Property::Text(RESPONSE_TOPIC, reply.clone()))
        );
        // Reply with all properties of the request copied, as some client frameworks do.
        let id = centre.send_publish(&reply, name.as_bytes(), 1, false, &request.properties)?;
        centre.finish_publish(id, 1)?;
        expect_messages(plant, &[&format!("down/reply={name}")])?;
    }
    Ok(())
}

#[test]
fn ring_of_transit_links_delivers_once_and_removes_unused_routes() -> Result<()> {
    let ring = [single("a")?, single("b")?, single("c")?];
    let pairs = || (0..3).map(|n| (&ring[n], &ring[(n + 1) % 3]));
    for (from, to) in pairs() {
        half(from, to, json!({}))?;
        half(to, from, json!({ "topics": ["g/#"], "transit": true }))?;
    }
    let routes =
        |count| pairs().try_for_each(|(from, to)| routes_learnt(&from.nodes[0], &to.name, count));
    let mut listeners =
        ring.iter().map(|it| listener(port(it), "g/#")).collect::<Result<Vec<_>>>()?;
    routes(2)?;
    for from in ring.iter().chain(&ring) {
        publish(port(from), "g/x", &from.name)?;
        listeners
            .iter_mut()
            .try_for_each(|it| expect_messages(it, &[&format!("g/x={}", from.name)]))?;
    }
    metrics_become(&ring[2].nodes[0], "a", |it| it["inbound"]["looped"] == 2)?;
    drop(listeners);
    routes(0)
}

#[test]
fn a_message_goes_from_an_mqtt_link_to_another_link_only_with_transit() -> Result<()> {
    let (hub, far) = (single(HUB)?, single("far")?);
    let site = site(port(&hub), json!({}))?;
    half(&site, &far, json!({ "topics": ["up/#"], "transit": true }))?;
    half(&far, &site, json!({ "topics": ["down/#"] }))?;
    let (mut near, mut beyond) =
        (listener(port(&site), "down/#")?, listener(port(&far), "down/x")?);
    routes_learnt(&site.nodes[0], "far", 1)?;
    subscribed(&site, 1)?;
    client(port(&hub))?.publish("down/x", b"stays", 0)?;
    expect_messages(&mut near, &["down/x=stays"])?;
    drop(near);
    change_link(&site, HUB, &json!({ "transit": true }))?;
    has_filters(&hub, "site", &["down/x"])?;
    publish(port(&hub), "down/x", "goes on")?;
    expect_messages(&mut beyond, &["down/x=goes on"])?;

    let mut centre = listener(port(&hub), "up/#")?;
    routes_learnt(&far.nodes[0], "site", 1)?;
    publish(port(&far), "up/x", "back")?;
    expect_messages(&mut centre, &["up/x=back"])
}

#[test]
fn same_named_clusters_forwarding_all_topics_to_each_other_do_not_loop() -> Result<()> {
    let twins = [single("twin")?, single("twin")?];
    link(&twins[0], port(&twins[1]), json!({ "topics": [], "send": ["#"] }))?;
    link(&twins[1], port(&twins[0]), json!({ "topics": [], "send": ["#"] }))?;
    let mut listeners = [listener(port(&twins[0]), "#")?, listener(port(&twins[1]), "#")?];
    for number in 0..4 {
        publish(port(&twins[number % 2]), "x", &number.to_string())?;
        listeners.iter_mut().try_for_each(|it| expect_messages(it, &[&format!("x={number}")]))?;
    }
    Ok(())
}
