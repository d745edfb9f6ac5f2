//! A wire runs on the tokio runtime of the code that uses it, not on that of the cluster port, so
//! that message traffic and Raft do not delay each other. Other threads can write to it too.

use std::time::Duration;

use bytes::Bytes;
use spanmq_port::{
    Acceptor, Credentials, NodeId, PeerId, Port, Security, WireHandler, WireInbound, WireSendError,
    WireSession,
};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc;

use crate::common::*;

struct Elsewhere(Handle, mpsc::UnboundedSender<WireInbound>);

impl WireHandler for Elsewhere {
    fn open(&self, _: PeerId, _: u16, wire: WireInbound) {
        self.1.send(wire).unwrap();
    }

    fn runtime(&self) -> Option<Handle> {
        Some(self.0.clone())
    }
}

/// Two ports with a wire between them. The ports' runtime makes progress only inside `block_on`.
struct Wired {
    ports: Runtime,
    users: Runtime,
    session: WireSession,
    inbound: WireInbound,
    receiver: Port,
    _sender: Node,
}

fn wired(security: &Security) -> Wired {
    let ports = Builder::new_current_thread().enable_all().build().unwrap();
    let users = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (session, inbound, receiver, _sender) = ports.block_on(async {
        let tuning = spanmq_port::PortTuning { dead_after: Duration::from_secs(60), ..quick() };
        let node =
            |id| NodeOptions { security: security.clone(), tuning: tuning.clone(), ..options(id) };
        let (sender, second) = (start(node(1)).await, start(node(2)).await);
        let (opened, mut wires) = mpsc::unbounded_channel();
        let acceptor = Acceptor::new().wires(Elsewhere(users.handle().clone(), opened));
        let receiver = Port::listen(options(2).listen, second.context, acceptor).await.unwrap();
        let peer = sender.pool.add(NodeId(2), "n2", &receiver.local_addr().to_string());
        let connecting = users.spawn(async move { peer.wire(0).connect().await });
        let session = soon(connecting).await.unwrap().unwrap();
        (session, soon(wires.recv()).await.unwrap(), receiver, sender)
    });
    Wired { ports, users, session, inbound, receiver, _sender }
}

fn plain_and_tls() -> [Wired; 2] {
    let dir = tempfile::tempdir().unwrap();
    let tls = Security::Tls(Credentials::init(&dir.path().join("tls"), "east", "n1").unwrap());
    [wired(&Security::Dev), wired(&tls)]
}

#[test]
fn wire_keeps_working_while_the_port_runtime_is_stalled() {
    for mut wired in plain_and_tls() {
        wired.users.block_on(async {
            // Use a frame larger than the socket's send buffer, so that sending must wait for the
            // socket.
            let body = Bytes::from(vec![7; 4 << 20]);
            for seq in 1..=3 {
                wired.session.tx().send(seq, body.clone()).await.unwrap();
                assert_eq!(soon(wired.inbound.recv()).await.unwrap().body, body);
                wired.inbound.acker().send(seq, Bytes::new()).await.unwrap();
                assert_eq!(soon(wired.session.ack()).await.unwrap().seq, seq);
            }
        });
    }
}

#[test]
fn port_shutdown_closes_a_wire_on_another_runtime() {
    let mut wired = wired(&Security::Dev);
    wired.ports.block_on(async {
        wired.receiver.shutdown().await;
        assert_eq!(soon(wired.inbound.recv()).await, None);
        soon(wired.session.ack()).await.unwrap_err();
    });
}

/// Blocks the only thread of a runtime until the returned value is dropped.
fn stall(runtime: &Runtime) -> impl Sized + use<> {
    let (resume, resumed) = std::sync::mpsc::sync_channel(0);
    runtime.spawn(async move { while resumed.recv().is_ok() {} });
    resume.send(()).unwrap();
    resume
}

#[test]
fn frames_that_their_sender_writes_stay_whole_and_in_order_when_the_socket_fills() {
    let body = |seq: u64| Bytes::from(vec![seq as u8; 9_001]);
    for mut wired in plain_and_tls() {
        let tx = wired.session.tx().clone();
        wired.users.block_on(async {
            tx.send(0, body(0)).await.unwrap();
            soon(wired.inbound.recv()).await.unwrap();
        });
        let stalled = stall(&wired.users);
        tx.try_send_now(1, body(1)).unwrap();
        let full = (2..).find(|seq| tx.try_send_now(*seq, body(*seq)).is_err()).unwrap();
        assert!(matches!(tx.try_send_now(full, body(full)), Err(WireSendError::Full)));
        drop(stalled);
        for seq in 1..full {
            let frame = wired.users.block_on(soon(wired.inbound.recv())).unwrap();
            assert!(frame.seq == seq && frame.body == body(seq), "frame {seq}");
        }
    }
}

#[test]
fn small_frames_do_not_overtake_large_ones_that_the_connection_writes() {
    const FRAMES: u64 = 3_000;
    let body = |seq: u64| Bytes::from(vec![seq as u8; if seq % 7 == 3 { 20_000 } else { 50 }]);
    for mut wired in plain_and_tls() {
        // Keep a few frames in flight, so that the wire keeps changing between busy and idle.
        for first in (0..FRAMES).step_by(5) {
            let all = first..first + 5;
            all.clone().for_each(|seq| wired.session.tx().try_send_now(seq, body(seq)).unwrap());
            for seq in all {
                let frame = wired.users.block_on(soon(wired.inbound.recv())).unwrap();
                assert!(frame.seq == seq && frame.body == body(seq), "frame {seq}");
                wired.inbound.acker().try_send_now(seq, Bytes::new()).unwrap();
                assert_eq!(wired.users.block_on(soon(wired.session.ack())).unwrap().seq, seq);
            }
        }
    }
}

#[test]
fn sender_that_writes_itself_learns_that_the_wire_has_closed() {
    for wired in plain_and_tls() {
        drop(wired.inbound);
        let send = || wired.session.tx().try_send_now(1, Bytes::new());
        wired.users.block_on(eventually(|| matches!(send(), Err(WireSendError::Closed(_)))));
    }
}
