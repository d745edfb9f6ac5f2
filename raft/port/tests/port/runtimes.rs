//! A wire runs on the tokio runtime of the code that uses it, not on that of the cluster port, so
//! that message traffic and Raft do not delay each other.

use std::time::Duration;

use bytes::Bytes;
use spanmq_port::{
    Acceptor, Credentials, NodeId, PeerId, Port, Security, WireHandler, WireInbound, WireSession,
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
    let users = Runtime::new().unwrap();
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

#[test]
fn wire_keeps_working_while_the_port_runtime_is_stalled() {
    let dir = tempfile::tempdir().unwrap();
    let tls = Security::Tls(Credentials::init(&dir.path().join("tls"), "east", "n1").unwrap());
    for security in [Security::Dev, tls] {
        let mut wired = wired(&security);
        wired.users.block_on(async {
            // Use a frame larger than the socket's send buffer, so that sending must wait for the
            // socket.
            let body = Bytes::from(vec![7; 4 << 20]);
            for seq in 1..=3 {
                wired.session.tx().send(seq, body.clone()).await.unwrap();
                assert_eq!(soon(wired.inbound.recv()).await.unwrap().body, body);
                wired.inbound.acker().ack(seq, Bytes::new()).await.unwrap();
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
