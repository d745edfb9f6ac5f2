//! Measures the copy of many users. The limits of the test do not depend on the machine's speed.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::links::{change_link, link_becomes, routes_learnt};
use cluster_tests::harness::{Node, eventually, users};
use serde_json::{Value, json};

use super::pair::{APP, Pair, setup};
use super::{both_keys, connect, login};

const USERS: usize = 100_000;
const COMPARISON_BYTES_MAX: u64 = 10_000;
const LIMIT: Duration = Duration::from_secs(600);

fn copy_status(pair: &Pair) -> Result<Value> {
    Ok(link_becomes(&pair.eu, "us", |_| true)?["region_status"]["logins"].take())
}

/// Sends one message after the other over the link until `is_done`. Returns their latencies, sorted.
fn latencies(
    (writer, reader): &mut (Client, Client),
    mut is_done: impl FnMut() -> Result<bool>,
) -> Result<Vec<Duration>> {
    let (began, mut all) = (Instant::now(), Vec::new());
    while all.is_empty() || !is_done()? {
        ensure!(began.elapsed() < LIMIT, "not done after {LIMIT:?}");
        for _ in 0..10 {
            let (sent, payload) = (Instant::now(), all.len().to_string());
            writer.publish("fleet/1", payload.as_bytes(), 1)?;
            ensure!(reader.payload()? == payload.as_bytes(), "message {payload} is missing");
            all.push(sent.elapsed());
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    all.sort_unstable();
    Ok(all)
}

fn summary(sorted: &[Duration]) -> String {
    let [median, p99, max] = [50, 99, 100].map(|it| sorted[(sorted.len() - 1) * it / 100]);
    format!("{} messages, median {median:.1?}, 99 % {p99:.1?}, maximum {max:.1?}", sorted.len())
}

/// All bytes on the link from `us` during the next periodic comparison, with the seconds before it.
fn bytes_of_a_comparison(pair: &Pair) -> Result<u64> {
    let age_ms = || anyhow::Ok(copy_status(pair)?["compared_ago_ms"].as_u64().unwrap_or(0));
    let wait = |wanted: fn(u64) -> bool| {
        eventually(LIMIT, || wanted(age_ms()?).then_some(()).context("no comparison"))
    };
    wait(|ms| ms > 55_000)?;
    let before = pair.to_eu.bytes();
    wait(|ms| ms < 55_000)?;
    Ok(pair.to_eu.bytes() - before)
}

#[test]
#[ignore = "takes two minutes, and prints measurements"]
#[expect(clippy::print_stderr, reason = "the measurements are the result")]
fn hundred_thousand_users_are_copied_beside_traffic_and_compared_cheaply() -> Result<()> {
    let setup = setup()?;
    let pair =
        Pair::link(setup.start("us", 1)?, setup.start("eu", 1)?, [&both_keys(), &Value::Null])?;
    pair.import_in_both(&[APP])?;
    let names = Vec::from_iter((0..USERS).map(|it| format!("truck-{it}")));
    users::import(&Node::rest_at(pair.us.nodes[0].addresses().api, LIMIT), &names)?;
    let mut clients = (connect(&pair.us, &login(APP))?, connect(&pair.eu, &login(APP))?);
    clients.1.subscribe("fleet/1", 1)?;
    // One route is the subscriber's, and one that of retained sync.
    routes_learnt(&pair.us.nodes[0], "eu", 2)?;
    let began = Instant::now();
    let idle = latencies(&mut clients, || Ok(began.elapsed() > Duration::from_secs(3)))?;
    eprintln!("before the copy: {}", summary(&idle));

    let (began, before) = (Instant::now(), pair.to_eu.bytes());
    change_link(&pair.eu, "us", &json!({ "region": both_keys() }))?;
    let busy = latencies(&mut clients, || {
        let status = copy_status(&pair)?;
        Ok(status["copies"] == USERS && status["compared_ago_ms"].is_u64())
    })?;
    let (took, bytes) = (began.elapsed(), pair.to_eu.bytes() - before);
    eprintln!("the copy took {took:.1?} and {bytes} bytes: {}", summary(&busy));
    connect(&pair.eu, &login(&names[USERS - 1]))?;

    let bytes = bytes_of_a_comparison(&pair)?;
    eprintln!("a comparison of unchanged users took {bytes} bytes");
    ensure!(bytes <= COMPARISON_BYTES_MAX, "a comparison took {bytes} bytes");
    Ok(())
}
