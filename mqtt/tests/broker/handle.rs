//! Tests of `BrokerHandle`, the interface between the broker and the rest of the node.

use std::sync::Arc;

use spanmq_mqtt::query::{ClientQuery, SubscriptionQuery};
use spanmq_test_client::Version::V5;

use crate::support::{HOME, TestBroker, block_on, client, eventually};

#[test]
fn broker_handle_lists_and_disconnects_clients() {
    let broker = TestBroker::start();
    let mut one = client::v5(broker.address(), "one");
    one.try_subscribe("a/#", 1).unwrap();
    let two = client::v5(broker.address(), "two");
    let clients = block_on(broker.handle.clients(ClientQuery::default()));
    assert_eq!(clients.len(), 2);
    let query = SubscriptionQuery { filter: Some("a/#".into()), ..Default::default() };
    let subscriptions = block_on(broker.handle.subscriptions(query));
    assert_eq!((&*subscriptions[0].client_id, subscriptions[0].qos), ("one", 1));
    assert!(block_on(broker.handle.kick("one".into(), true)));
    assert_eq!(one.read_until_closed().unwrap(), Some(0x98));
    assert!(!block_on(broker.handle.kick("one".into(), true)));
    drop(two);
}

#[test]
fn claim_of_another_home_ends_a_session_only_if_it_is_newer() {
    let broker = TestBroker::start();
    let mut client = client::dial(broker.address(), V5);
    client.handshake(&client::resume("c", 600)).unwrap();
    block_on(broker.home.forget_session("c".into(), 0));
    client.try_subscribe("t", 1).unwrap();
    block_on(broker.home.forget_session("c".into(), u64::MAX));
    assert_eq!(client.read_until_closed().unwrap(), Some(0x8e));
    assert!(!broker.home.has_session("c"));
}

#[test]
fn claim_of_another_home_closes_a_connection_whose_connect_was_still_in_progress() {
    let broker = TestBroker::start();
    broker.node.leave_will(HOME, "c", "state", b"offline");
    let mut client = client::dial(broker.address(), V5);
    client.send_connect(&client::resume("c", 0)).unwrap();
    eventually("the CONNECT waits for the former will", || broker.node.keeps_will("c"));
    block_on(async {
        let let_connect_finish = async { broker.node.finish_wills("c") };
        tokio::join!(broker.home.forget_session("c".into(), u64::MAX), let_connect_finish)
    });
    assert_eq!(client.read_until_closed().unwrap(), Some(0x8e));
    assert!(!broker.home.has_session("c"));
}

#[test]
fn broker_stop_disconnects_every_client() {
    let broker = TestBroker::start();
    let mut v5 = client::v5(broker.address(), "v5");
    let mut v3 = client::v3(broker.address(), "v3");
    broker.stop();
    assert_eq!(v5.read_until_closed().unwrap(), Some(0x8b));
    assert_eq!(v3.read_until_closed().unwrap(), None);
}

#[test]
fn client_and_subscription_lists_are_paginated_in_order() {
    let broker = TestBroker::start();
    let names: Vec<String> = (0..30).map(|n| format!("c{n:02}")).collect();
    let mut clients = Vec::new();
    for (n, name) in names.iter().enumerate().rev() {
        let mut client = client::v5(broker.address(), name);
        client.try_subscribe(&format!("own/{name}"), 0).unwrap();
        client.try_subscribe(if n % 3 == 0 { "a/+" } else { "$share/g/a/b" }, 1).unwrap();
        clients.push(client);
    }
    let mut found: Vec<String> = Vec::new();
    loop {
        let after = found.last().map(|id| id.as_str().into());
        let query = ClientQuery { after, limit: 7, ..Default::default() };
        let page = block_on(broker.handle.clients(query));
        if page.is_empty() {
            break;
        }
        found.extend(page.iter().map(|info| info.client_id.to_string()));
    }
    assert_eq!(found, names);
    let like = ClientQuery { like_client_id: Some("c1".into()), limit: 4, ..Default::default() };
    assert_eq!(block_on(broker.handle.clients(like)).len(), 4);
    let away = ClientQuery { connected: Some(false), limit: 4, ..Default::default() };
    assert!(block_on(broker.handle.clients(away)).is_empty());

    // Page through all subscriptions, those matching a topic, and those with a filter, 7 at a time.
    let query = SubscriptionQuery { limit: 7, ..Default::default() };
    let to_topic = SubscriptionQuery { matches: Some("a/b".into()), ..query.clone() };
    let with_filter = SubscriptionQuery { filter: Some("$share/g/a/b".into()), ..query.clone() };
    for (query, expected) in [(query, 60), (to_topic, 30), (with_filter, 20)] {
        let mut found: Vec<(Arc<str>, Arc<str>)> = Vec::new();
        loop {
            let query = SubscriptionQuery { after: found.last().cloned(), ..query.clone() };
            let page = block_on(broker.handle.subscriptions(query));
            assert!(page.len() <= 7);
            if page.is_empty() {
                break;
            }
            found.extend(page.into_iter().map(|info| (info.client_id, info.filter.into())));
        }
        assert_eq!(found.len(), expected);
        assert!(found.is_sorted());
    }
}
