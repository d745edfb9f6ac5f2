//! Connections through a third member, while the direct path is broken.

use std::time::Duration;

use bytes::Bytes;
use spanmq_port::{Credentials, DialMap, Known, Peer, PortTuning, Security};

use crate::common::*;

/// Starts nodes 1 to 3 with TLS. The path from the first to the second loses everything. Returns the
/// nodes, that path, and the second node as the first one's peer.
async fn triangle() -> ([Node; 3], Proxy, Peer) {
    let dir = tempfile::tempdir().unwrap();
    let security = Security::Tls(Credentials::init(&dir.path().join("tls"), "east", "n1").unwrap());
    let second = Duration::from_secs(1);
    let tuning = PortTuning { handshake_timeout: second, direct_after: second, ..quick() };
    let tls = |node| NodeOptions { security: security.clone(), ..options(node) };
    let b = start(tls(2)).await;
    let path = proxy(b.address()).await;
    path.swallow.send_replace(true);
    let dial_map = DialMap::parse(&format!("2 = {}", path.address)).unwrap();
    let a = start(NodeOptions { dial_map, tuning, ..tls(1) }).await;
    let c = start(tls(3)).await;
    up(&a.knows(&c)).await;
    let peer = a.knows(&b);
    ([a, b, c], path, peer)
}

fn admit(member: &Node, at: &Node) {
    let known = Known::Member(member.context.identity().instance);
    at.members.0.lock().unwrap().insert(member.id(), known);
}

/// Waits for two more failed searches, and checks that the peer is still down.
async fn stays_down(peer: &Peer, relay: &Node) {
    let connected = || relay.context.counters().snapshot().connected;
    let before = connected();
    eventually(|| connected() >= before + 3).await;
    assert!(peer.via().is_none() && !peer.state().borrow().is_up());
}

#[tokio::test]
async fn requests_and_wires_take_a_detour_and_return_to_the_healed_path() {
    let ([a, mut b, c], path, peer) = triangle().await;
    admit(&a, &c);
    up(&c.knows(&b)).await;
    up(&peer).await;
    assert_eq!(peer.via(), Some(c.id()));
    let large = Bytes::from(vec![7; 3_000_000]);
    assert!(peer.raft(ECHO, large.clone(), TIMEOUT).await.unwrap() == large);
    let mut session = soon(peer.wire(0).connect()).await.unwrap();
    session.tx().send(1, large.clone()).await.unwrap();
    let (from, _, mut inbound) = soon(b.wires.recv()).await.unwrap();
    assert_eq!(from.node_id, a.id());
    assert!(soon(inbound.recv()).await.unwrap().body == large);
    assert_eq!(c.requests_seen(), 0);

    path.swallow.send_replace(false);
    assert!(soon(session.ack()).await.unwrap_err().reason.contains("detour"));
    assert!(peer.via().is_none() && peer.state().borrow().is_up());
    drop(c);
    assert!(peer.raft(ECHO, Bytes::new(), TIMEOUT).await.is_ok());
}

#[tokio::test]
async fn tunnel_needs_a_member_at_each_end() {
    let ([a, b, c], _path, peer) = triangle().await;
    up(&c.knows(&b)).await;
    stays_down(&peer, &c).await;
    c.pool.remove(b.id());
    tokio::task::yield_now().await;
    admit(&a, &c);
    stays_down(&peer, &c).await;
    c.knows(&b);
    up(&peer).await;
}

#[tokio::test]
async fn detour_moves_to_another_member() {
    let ([a, b, _], _path, peer) = triangle().await;
    let mut relays = Vec::new();
    for node in [4, 5] {
        relays.push(start(NodeOptions { security: a.context.security(), ..options(node) }).await);
    }
    for relay in &relays {
        admit(&a, relay);
        up(&relay.knows(&b)).await;
        a.knows(relay);
    }
    up(&peer).await;
    relays.retain(|relay| Some(relay.id()) != peer.via());
    assert_eq!(relays.len(), 1);
    eventually(|| peer.via() == Some(relays[0].id()) && peer.state().borrow().is_up()).await;
    assert!(peer.raft(ECHO, Bytes::new(), TIMEOUT).await.is_ok());
}
