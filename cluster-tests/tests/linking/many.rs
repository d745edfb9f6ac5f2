//! Many routes over a link, and many links.
#![allow(clippy::print_stderr, reason = "measured times are worth showing")]

use std::time::{Duration, Instant};

use cluster_tests::client::Client;
use cluster_tests::harness::eventually;
use cluster_tests::harness::free_port;
use cluster_tests::harness::links::{
    Setup, create_link, link_becomes, link_body, metrics_become, routes_learnt, running,
};
use serde_json::{Value, json};

const SESSIONS: usize = 10;
const FILTERS: usize = 10_000;
/// Number of links to unreachable addresses. A cluster allows 1,000 links in total.
const DEAD: usize = 300;
/// Number of filters per SUBSCRIBE. A node accepts at most 1,000.
const AT_ONCE: usize = 1_000;

// Syncing these routes should take at most 5 s with a release build on an idle machine
// (docs/benchmarks.md).
#[test]
fn syncing_100_000_routes_does_not_interrupt_heartbeats() -> anyhow::Result<()> {
    let setup = Setup::default();
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    let mut subscribers = Vec::new();
    for session in 0..SESSIONS {
        let mut client = Client::simple(b.nodes[0].mqtt_port(), &format!("s{session}"))?;
        for from in (0..FILTERS).step_by(AT_ONCE) {
            let filters: Vec<_> =
                (from..from + AT_ONCE).map(|number| format!("g/{session}/{number}/+")).collect();
            let filters: Vec<_> = filters.iter().map(|filter| (filter.as_str(), 0)).collect();
            let codes = client.subscribe_with(&filters, &[])?;
            assert!(codes.iter().all(|code| *code == 0), "{codes:?}");
        }
        subscribers.push(client);
    }
    create_link(&a, &link_body("a", &b, &[]))?;
    let start = Instant::now();
    create_link(&b, &link_body("b", &a, &["g/#"]))?;
    let all = u64::try_from(SESSIONS * FILTERS)?;
    routes_learnt(&a.nodes[0], "b", all)?;
    let took = start.elapsed();
    running(&b, "a")?;
    let metrics = metrics_become(&b.nodes[0], "a", |m| m["replication"]["pending"] == 0)?;
    eprintln!("{all} routes in {took:?}; {:#}", metrics["replication"]);
    assert_eq!(metrics["replication"]["bootstraps"], 1, "{metrics:#}");
    // Neither side timed out or lost its connection during the route sync.
    for (cluster, link) in [(&a, "b"), (&b, "a")] {
        let path = format!("/cluster/links/link/{link}/events");
        let events = cluster.nodes[0].rest().get(&path)?.expect(200)?.to_string();
        assert!(!events.contains("timeout") && !events.contains("connection_lost"), "{events}");
    }
    let mut publisher = Client::simple(a.nodes[0].mqtt_port(), "pub")?;
    for session in [0, SESSIONS - 1] {
        assert_eq!(publisher.publish(&format!("g/{session}/777/x"), b"found", 1)?, 0);
        assert_eq!(subscribers[session].payload()?, b"found");
    }
    drop(subscribers);
    link_becomes(&a, "b", |link| link["status"] == "running")?;
    routes_learnt(&a.nodes[0], "b", 0)
}

// All link actors of a node share one thread, which unreachable addresses must not delay. With 999
// such links, a busy machine takes 12 s until all report the error.
#[test]
fn hundreds_of_failing_links_report_errors_without_blocking_others() -> anyhow::Result<()> {
    let setup = Setup::default();
    let (a, b) = (setup.start("a", 1)?, setup.start("b", 1)?);
    let rest = a.nodes[0].rest();
    // The port has just been released, so connections to it are refused.
    let closed = free_port()?.to_string();
    let dead = (0..DEAD).map(|number| {
        let clientid = format!("clink-{number}");
        json!({ "name": format!("dead{number}"), "server": closed, "topics": [], "clientid": clientid })
    });
    rest.put("/cluster/links", &dead.collect())?.expect(200)?;
    let start = Instant::now();
    eventually(Duration::from_secs(60), || {
        let links = rest.get("/cluster/links")?.expect(200)?;
        let links = links.as_array().cloned().unwrap_or_default();
        let refused = |link: &&Value| link["reason"]["code"] == "connection_refused";
        let others = links.iter().filter(|link| !refused(link));
        let others: Vec<_> = others.map(|link| link["reason"].to_string()).collect();
        anyhow::ensure!(links.len() == DEAD && others.is_empty(), "{}: {others:?}", others.len());
        Ok(())
    })?;
    eprintln!("{DEAD} links report the refused port after {:?}", start.elapsed());
    // A link to a reachable remote starts normally beside the failing ones.
    create_link(&b, &link_body("b", &a, &[]))?;
    let start = Instant::now();
    create_link(&a, &link_body("a", &b, &["t"]))?;
    running(&a, "b")?;
    eprintln!("a working link is running after {:?}", start.elapsed());
    let events = rest.get("/cluster/links/link/dead7/events")?.expect(200)?.to_string();
    assert!(!events.contains("connect_timeout"), "{events}");
    Ok(())
}
