//! Compatibility with scripts and clients written for EMQX: paging, filters, routes and topic
//! prefixes.

use anyhow::{Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{Cluster, Rest, WAIT_TIMEOUT, eventually};
use serde_json::json;

/// Fetches the list at `path`, and returns `field` of every row, joined with spaces.
fn column(rest: &Rest, path: &str, field: &str) -> Result<String> {
    let page = rest.get(path)?.expect(200)?;
    ensure!(page["meta"]["warnings"].is_null(), "{path}: {page}");
    let rows = page["data"].as_array().into_iter().flatten();
    Ok(Vec::from_iter(rows.filter_map(|row| row[field].as_str())).join(" "))
}

/// Five clients on two nodes. Each has a subscription and a retained message.
fn cluster_with_clients() -> Result<(Cluster, Vec<Client>)> {
    let cluster = Cluster::start("emqx-scripts", 2)?;
    let connects = [
        (Connect::new("c0").v311(), "t/0", 0),
        (Connect::new("c1").persistent(), "t/1", 1),
        (Connect::new("c2").login("ann", ""), "$share/g/t/2", 1),
        (Connect::new("c3").login("bob", ""), "$share/h/t/2", 2),
        (Connect::new("c4"), "t/4", 0),
    ];
    let mut clients = Vec::new();
    for ((connect, filter, qos), node) in connects.iter().zip(cluster.nodes.iter().cycle()) {
        let (mut client, _) = Client::connect(node.mqtt_port(), connect)?;
        client.subscribe(filter, *qos)?;
        client.publish_retained(&format!("r/{}", connect.client_id), b"x", 1)?;
        clients.push(client);
    }
    Ok((cluster, clients))
}

#[test]
fn paging_by_number_returns_each_row_once_and_terminates() -> Result<()> {
    let (cluster, _clients) = cluster_with_clients()?;
    let rest = cluster.nodes[1].rest();
    let lists = [
        ("/clients", "clientid"),
        ("/subscriptions", "clientid"),
        ("/topics", "topic"),
        ("/mqtt/retainer/messages", "topic"),
    ];
    for (path, field) in lists {
        let pages =
            (1..=4).map(|page| column(&rest, &format!("{path}?limit=2&page={page}"), field));
        assert_eq!(
            pages.collect::<Result<Vec<_>>>()?.join(" ").trim(),
            column(&rest, path, field)?,
            "{path}"
        );
        for (page, has_next) in [(2, true), (3, false), (1_000_000, false)] {
            let meta = &rest.get(&format!("{path}?limit=2&page={page}"))?.expect(200)?["meta"];
            assert_eq!(
                json!([meta["page"], meta["count"], meta["hasnext"]]),
                json!([page, 5, has_next]),
                "{path}"
            );
        }
        assert_eq!(column(&rest, &format!("{path}?page=0"), field)?, column(&rest, path, field)?);
    }
    Ok(())
}

#[test]
fn query_filters_select_rows_and_unknown_parameters_warn() -> Result<()> {
    let (cluster, _clients) = cluster_with_clients()?;
    let rest = cluster.nodes[0].rest();
    for (query, wanted) in [
        ("/clients?proto_ver=4", "c0"),
        ("/clients?clean_start=false", "c1"),
        ("/clients?username=ann&username=bob", "c2 c3"),
        ("/clients?clientid=c1&clientid=c4&limit=1&page=2", "c4"),
        ("/clients?ip_address=10.0.0.1", ""),
        (
            "/clients?ip_address=127.0.0.1&gte_connected_at=2020-01-01T00:00:00%2B08:00&limit=2",
            "c0 c1",
        ),
        ("/clients?lte_connected_at=1000", ""),
        ("/subscriptions?share_group=g", "c2"),
        ("/subscriptions?share_group=h&topic=t/2", "c3"),
        ("/subscriptions?qos=1", "c1 c2"),
    ] {
        assert_eq!(column(&rest, query, "clientid")?, wanted, "{query}");
    }
    assert_eq!(column(&rest, "/topics?topic=t/2", "topic")?, "$share/g/t/2 $share/h/t/2");
    assert_eq!(column(&rest, "/mqtt/retainer/messages?topic=%2B/c3", "topic")?, "r/c3");
    let page = rest.get("/clients?colour=red")?.expect(200)?;
    assert!(
        page["meta"]["warnings"][0].to_string().contains("colour") && page["data"][4].is_object(),
        "{page}"
    );
    Ok(())
}

#[test]
fn an_operator_subscribes_unsubscribes_and_kicks_clients_of_another_node() -> Result<()> {
    let (cluster, mut clients) = cluster_with_clients()?;
    let rest = cluster.nodes[1].rest();
    let (subscribe, topic) = ("/clients/c4/subscribe", json!({ "topic": "r/c0" }));
    assert_eq!(rest.post(subscribe, &json!({ "topic": "r/c0", "qos": 1 }))?.expect(200)?["qos"], 1);
    assert!(clients[4].received()?.retain);
    clients[1].publish("r/c0", b"live", 1)?;
    assert_eq!(clients[4].payload()?, b"live");
    rest.post("/clients/c4/unsubscribe", &topic)?.expect(204)?;
    clients[1].publish("r/c0", b"unwanted", 1)?;
    clients[4].expect_silence()?;
    rest.post("/clients/nobody/subscribe", &topic)?.expect(404)?;
    rest.post(subscribe, &json!({ "topic": "a/#/b" }))?.expect(400)?;
    rest.post(subscribe, &json!({ "topic": "$LINK/#" }))?.expect(403)?;

    let figures = rest.get("/monitor_current")?.expect(200)?;
    assert!(figures["live_connections"] == 5 && figures["retained_msg_count"] == 5, "{figures}");
    assert_eq!(rest.get("/mqtt/retainer/message/r%2Fc0")?.expect(200)?["payload"], "eA==");
    rest.post("/clients/kickout/bulk", &json!(["c0", "c1", "nobody"]))?.expect(204)?;
    assert_eq!(column(&rest, "/clients", "clientid")?, "c2 c3 c4");
    Ok(())
}

#[test]
fn use_of_each_emqx_specific_topic_prefix_is_logged_only_once() -> Result<()> {
    let cluster = Cluster::start("prefixes", 1)?;
    let node = &cluster.nodes[0];
    let mut client = Client::simple(node.mqtt_port(), "old")?;
    for seconds in 1..50 {
        client.publish(&format!("$delayed/{seconds}/t"), b"", 1)?;
    }
    client.subscribe_with(&[("$exclusive/t", 0), ("$queue/name/t", 0)], &[])?;
    eventually(WAIT_TIMEOUT, || {
        let log = node.log();
        let counts =
            ["$delayed/ is", "$exclusive/ is", "$queue/ is"].map(|it| log.matches(it).count());
        ensure!(counts == [1; 3], "{log}");
        Ok(())
    })
}
