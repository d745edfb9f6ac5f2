//! Wires that share a connection. Several cases are deadlocks that other multiplexers have had.

use bytes::Bytes;
use spanmq_port::{Peer, PortTuning, WIRE_KINDS, WireInbound, WireSendError, WireSession, WireTx};
use tokio::task::{JoinHandle, JoinSet};

use crate::common::*;

async fn pair() -> (Node, Node, Peer) {
    let tuning = PortTuning { dead_after: std::time::Duration::from_secs(60), ..quick() };
    let node = |id| start(NodeOptions { tuning: tuning.clone(), ..options(id) });
    let (a, b) = (node(1).await, node(2).await);
    let peer = a.knows(&b);
    (a, b, peer)
}

async fn open(peer: &Peer, acceptor: &mut Node, number: u16) -> (WireSession, WireInbound) {
    let session = soon(peer.wire(number * WIRE_KINDS).connect()).await.unwrap();
    let (_, channel, inbound) = soon(acceptor.wires.recv()).await.unwrap();
    assert_eq!(channel, number * WIRE_KINDS);
    (session, inbound)
}

/// Sends until the wire fails, and returns once the sender is blocked by its full queue.
async fn block(wire: &WireTx) -> JoinHandle<WireSendError> {
    let (tx, body) = (wire.clone(), Bytes::from(vec![7; 1 << 20]));
    let sending = tokio::spawn(async move {
        loop {
            if let Err(error) = tx.send(0, body.clone()).await {
                return error;
            }
        }
    });
    eventually(|| !wire.has_room(1 << 20)).await;
    sending
}

#[tokio::test]
async fn wires_of_one_kind_share_a_connection_and_an_unread_one_delays_no_other() {
    let (_a, mut b, peer) = pair().await;
    let (stuck, _unread) = open(&peer, &mut b, 0).await;
    let _blocked = block(stuck.tx()).await;
    for number in 1..=20 {
        let (mut session, mut inbound) = open(&peer, &mut b, number).await;
        session.tx().try_send_now(1, "ping".into()).unwrap();
        assert_eq!(soon(inbound.recv()).await.unwrap().body, "ping");
        inbound.acker().try_send_now(1, "pong".into()).unwrap();
        assert_eq!(soon(session.ack()).await.unwrap().body, "pong");
    }
    up(&peer).await;
    assert!(peer.counters().snapshot().connected <= 3, "Raft, queries and one trunk");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wires_that_fill_their_windows_in_both_directions_do_not_deadlock() {
    const FRAMES: u64 = 40;
    let (_a, mut b, peer) = pair().await;
    let mut tasks = JoinSet::new();
    for number in 0..4 {
        let (mut session, mut inbound) = open(&peer, &mut b, number).await;
        let (tx, body) = (session.tx().clone(), Bytes::from(vec![number as u8; 700_000]));
        let expected = body.clone();
        tokio::spawn(async move {
            while let Some(frame) = inbound.recv().await {
                inbound.acker().send(frame.seq, frame.body).await.unwrap();
            }
        });
        tasks.spawn(async move {
            for seq in 0..FRAMES {
                tx.send(seq, body.clone()).await.unwrap();
            }
        });
        tasks.spawn(async move {
            for seq in 0..FRAMES {
                let echo = session.ack().await.unwrap();
                assert!(echo.seq == seq && echo.body == expected, "frame {seq}");
            }
        });
    }
    soon(tasks.join_all()).await;
}

#[tokio::test]
async fn blocked_sender_fails_when_its_receiver_closes_or_the_connection_breaks() {
    let (_a, mut b, peer) = pair().await;
    let (first, first_in) = open(&peer, &mut b, 0).await;
    let (second, _unread) = open(&peer, &mut b, 1).await;
    let (first, second) = (block(first.tx()).await, block(second.tx()).await);
    drop(first_in);
    assert!(matches!(soon(first).await.unwrap(), WireSendError::Closed(_)));
    assert!(!second.is_finished(), "the other wire is still open");
    soon(b.port.shutdown()).await;
    assert!(matches!(soon(second).await.unwrap(), WireSendError::Closed(_)));
}

#[tokio::test]
async fn acknowledgements_that_the_reader_handles_return_their_credit() {
    let (_a, mut b, peer) = pair().await;
    let (mut session, inbound) = open(&peer, &mut b, 0).await;
    session.on_ack(|ack| ack.seq > 0);
    let waiting = tokio::spawn(async move { session.ack().await.unwrap().seq });
    // Five windows, and then one that the handler declines.
    for seq in (0..=40).rev() {
        soon(inbound.acker().send(seq, vec![7; 1 << 20].into())).await.unwrap();
    }
    assert_eq!(soon(waiting).await.unwrap(), 0);
}

#[tokio::test]
async fn each_wire_of_a_trunk_arrives_with_its_own_label() {
    let (_a, mut b, peer) = pair().await;
    let (_first, unlabelled) = open(&peer, &mut b, 0).await;
    let _second = soon(peer.wire(WIRE_KINDS).labelled(7).connect()).await.unwrap();
    let (.., labelled) = soon(b.wires.recv()).await.unwrap();
    assert_eq!([unlabelled.label(), labelled.label()], [None, Some(7)]);
}
