//! The lists of routes and retained topics select one page from unordered tables. A single node
//! also merges the routes that it withholds with those in its replicated state.

use anyhow::{Context, Result, ensure};
use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::links::{Setup, create_link, link_body};
use cluster_tests::harness::{Cluster, Rest, WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

const LIMIT: usize = 7;

fn topics(rows: &Value) -> Vec<String> {
    let rows = rows.as_array().into_iter().flatten();
    rows.filter_map(|row| row["topic"].as_str()).map(str::to_owned).collect()
}

/// Checks that `path`, which ends with `?` or `&`, lists `expected`, by cursor and by page number.
fn check_pages(rest: &Rest, path: &str, expected: &[String], is_counted: bool) -> Result<()> {
    let get = |query: String| rest.get(&format!("{path}limit={LIMIT}&{query}"))?.expect(200);
    let mut cursor = String::new();
    for (rows, number) in expected.chunks(LIMIT).zip(1..) {
        let (numbered, next) = (get(format!("page={number}"))?, get(format!("cursor={cursor}"))?);
        let has_next = number * LIMIT < expected.len();
        for page in [&numbered, &next] {
            assert_eq!(topics(&page["data"]), rows, "{path} {number}");
            assert_eq!(page["meta"]["hasnext"], has_next, "{path} {number}");
        }
        let count = (is_counted || !has_next).then_some(expected.len());
        assert_eq!(numbered["meta"]["count"], json!(count), "{path} {number}");
        cursor = next["meta"]["cursor"].as_str().unwrap_or_default().to_owned();
    }
    Ok(())
}

#[test]
fn single_node_pages_through_withheld_and_replicated_routes_in_order() -> Result<()> {
    let cluster = Cluster::start("route-lists", 1)?;
    let (port, rest) = (cluster.nodes[0].mqtt_port(), cluster.nodes[0].rest());
    let (mut clean, _) = Client::connect(port, &Connect::new("clean"))?;
    let (mut persistent, _) = Client::connect(port, &Connect::new("persistent").persistent())?;
    let filters = Vec::from_iter((0..60).map(|it| format!("t/{it:02}{}", ["", "/+"][it % 2])));
    for (number, filter) in filters.iter().enumerate().rev() {
        let client = if number % 5 == 0 { &mut persistent } else { &mut clean };
        client.subscribe(filter, 0)?;
    }
    // This filter is both withheld and replicated.
    clean.subscribe("$share/g/t/58", 0)?;
    let with_group = [&["$share/g/t/58".to_owned()], &filters[..]].concat();

    check_pages(&rest, "/routes?", &filters, false)?;
    check_pages(&rest, "/routes?like_topic=t/3&", &filters[30..40], false)?;
    check_pages(&rest, "/routes?topic=t/02&", &filters[2..3], false)?;
    let both = &rest.get("/routes?topic=t/58")?.expect(200)?["data"][0];
    assert_eq!(both["groups"][0]["group"], "g");
    let node = both["nodes"][0].as_str().context("the withheld route is missing")?;
    check_pages(&rest, &format!("/routes?node={node}&"), &filters, false)?;

    check_pages(&rest, "/topics?", &with_group, true)?;
    check_pages(&rest, &format!("/topics?node={node}&"), &with_group, true)?;
    check_pages(&rest, "/topics?topic=$share/g/t/58&", &with_group[..1], true)?;
    check_pages(&rest, "/topics?topic=t/58&", &[with_group[0].clone(), "t/58".into()], true)?;
    assert_eq!(rest.get("/topics?node=other")?.expect(200)?["meta"]["count"], 0);

    let link = json!({ "name": "eu", "server": "127.0.0.1:1", "topics": ["t/#"], "enable": false });
    rest.post("/cluster/links", &link)?.expect(201)?;
    // The group gives its filter a second row.
    let sent = [&filters[..59], &filters[58..]].concat();
    for (part, expected) in [("", &sent[..]), ("t/4", &sent[40..50])] {
        for (rows, number) in expected.chunks(LIMIT).zip(1..) {
            let query = format!("filter={part}&limit={LIMIT}&page={number}");
            let page = rest.get(&format!("/cluster/links/link/eu/routes?{query}"))?.expect(200)?;
            assert_eq!(topics(&page["sent"]), rows, "{query}");
            assert_eq!(page["meta"]["hasnext"], number * LIMIT < expected.len(), "{query}");
        }
    }
    Ok(())
}

#[test]
fn retained_topics_are_paged_in_order_across_shards() -> Result<()> {
    let cluster = Cluster::start("retained-lists", 1)?;
    let rest = cluster.nodes[0].rest();
    let (mut client, _) = Client::connect(cluster.nodes[0].mqtt_port(), &Connect::new("c"))?;
    let names = Vec::from_iter((0..100).map(|it| format!("r/{}/{}", it / 10, it % 10)));
    for name in names.iter().rev() {
        client.publish_retained(name, b"x", 0)?;
    }
    eventually(WAIT_TIMEOUT, || {
        let page = rest.get("/mqtt/retainer/messages")?.expect(200)?;
        ensure!(page["meta"]["count"] == names.len(), "{}", page["meta"]);
        Ok(())
    })?;
    check_pages(&rest, "/mqtt/retainer/messages?", &names, true)?;
    check_pages(&rest, "/mqtt/retainer/messages?topic=r/3/%2B&", &names[30..40], true)
}

#[test]
fn retained_messages_of_a_link_are_listed_and_deleted_without_local_ones() -> Result<()> {
    let (a, b) = (Setup::default().start("a", 1)?, Setup::default().start("b", 1)?);
    for (cluster, prefix) in [(&a, "local"), (&b, "remote")] {
        let (mut client, _) = Client::connect(cluster.nodes[0].mqtt_port(), &Connect::new("c"))?;
        for number in 0..20 {
            client.publish_retained(&format!("{prefix}/{number}"), b"x", 1)?;
        }
    }
    for (here, name, there, filter) in [(&a, "a", &b, "remote/#"), (&b, "b", &a, "none")] {
        let mut link = link_body(name, there, &[filter]);
        link["retained"] = json!("sync");
        create_link(here, &link)?;
    }
    let rest = a.nodes[0].rest();
    let has_only = |query: &str, prefix: &str| -> Result<()> {
        let found = topics(&rest.get(&format!("/retainer/messages?{query}"))?.expect(200)?["data"]);
        ensure!(found.len() == 20 && found.iter().all(|it| it.starts_with(prefix)), "{found:?}");
        Ok(())
    };
    eventually(WAIT_TIMEOUT, || has_only("link=b", "remote/"))?;
    // Without the link, no sync can bring the messages back.
    rest.delete("/cluster/links/link/b")?.expect(204)?;
    assert_eq!(rest.delete("/retainer/messages?link=b")?.expect(200)?["removed"], 20);
    eventually(WAIT_TIMEOUT, || has_only("", "local/"))
}
