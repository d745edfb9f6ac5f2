//! What the rest of the node can ask of the broker through its handle.

use std::sync::Arc;

use spanmq_mqtt::query::{ClientQuery, SubscriptionQuery};

use crate::support::client::{Client, Connect};
use crate::support::{TestBroker, block_on};

#[test]
fn the_handle_tells_about_clients_and_ends_them() {
    let broker = TestBroker::start();
    let mut one = Client::v5(broker.address(), "one");
    one.subscribe("a/#", 1);
    let two = Client::v5(broker.address(), "two");
    let clients = block_on(broker.handle.clients(ClientQuery::default()));
    assert_eq!(clients.len(), 2);
    let query = SubscriptionQuery { filter: Some("a/#".into()), ..Default::default() };
    let subscriptions = block_on(broker.handle.subscriptions(query));
    assert_eq!((&*subscriptions[0].client_id, subscriptions[0].qos), ("one", 1));
    assert!(block_on(broker.handle.kick("one".into(), true)));
    assert_eq!(one.closed(), Some(0x98));
    assert!(!block_on(broker.handle.kick("one".into(), true)));
    drop(two);
}

#[test]
fn a_session_can_be_surrendered_to_another_node() {
    let broker = TestBroker::start();
    let mut client = Client::dial(broker.address(), true);
    client.connect(&Connect::resume("c", 600));
    client.subscribe("t", 1);
    let newer = u64::MAX;
    assert!(block_on(broker.handle.freeze("c".into(), newer)).is_some());
    assert_eq!(client.closed(), Some(0x8e));
    let left = block_on(broker.handle.hand_over("c".into(), newer, Vec::new())).unwrap();
    // Whoever asked may have failed: until somebody else has it for good, it stays.
    assert_eq!(block_on(broker.handle.hand_over("c".into(), newer, Vec::new())).unwrap(), left);
    assert!(block_on(broker.handle.freeze("c".into(), 0)).is_none(), "a claim that is too old");
    block_on(broker.handle.forget_session("c".into(), newer, true));
    assert!(block_on(broker.handle.hand_over("c".into(), newer, Vec::new())).is_none());
}

#[test]
fn a_stop_tells_every_client() {
    let broker = TestBroker::start();
    let mut v5 = Client::v5(broker.address(), "v5");
    let mut v3 = Client::v3(broker.address(), "v3");
    broker.stop();
    assert_eq!(v5.closed(), Some(0x8b));
    assert_eq!(v3.closed(), None);
}

#[test]
fn lists_are_read_page_by_page_in_order() {
    let broker = TestBroker::start();
    let names: Vec<String> = (0..30).map(|n| format!("c{n:02}")).collect();
    let mut clients = Vec::new();
    for (n, name) in names.iter().enumerate().rev() {
        let mut client = Client::v5(broker.address(), name);
        client.subscribe(&format!("own/{name}"), 0);
        client.subscribe(if n % 3 == 0 { "a/+" } else { "$share/g/a/b" }, 1);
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

    // All of them; those to a topic; those with a filter: each in pages of 7.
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
