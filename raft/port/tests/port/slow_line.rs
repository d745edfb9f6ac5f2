//! A slow connection must not be mistaken for a dead one.

use std::time::Duration;

use bytes::Bytes;
use spanmq_port::{Credentials, Peer, PortTuning, RequestError, Security};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, tcp},
    sync::watch,
};

use crate::common::*;

/// Forwards `slice_bytes` bytes every 100 ms, and stops forwarding once `slice_bytes` is 0.
async fn forward_throttled(
    mut from: tcp::OwnedReadHalf,
    mut to: tcp::OwnedWriteHalf,
    slice_bytes: watch::Receiver<usize>,
) {
    // Wait for data before reading the rate, because it may change in the meantime.
    while from.peek(&mut [0]).await.is_ok() {
        let mut slice = vec![0; *slice_bytes.borrow()];
        if slice.is_empty() {
            return std::future::pending().await;
        }
        let Ok(count @ 1..) = from.read(&mut slice).await else { return };
        if to.write_all(&slice[..count]).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Two TLS nodes with the default `dead_after`, connected through a throttling proxy. The returned
/// sender sets the proxy's rate.
async fn pair(dir: &std::path::Path) -> ([Node; 2], Peer, watch::Sender<usize>) {
    let security = Security::Tls(Credentials::init(&dir.join("tls"), "east", "n1").unwrap());
    let node = |id| {
        start(NodeOptions {
            security: security.clone(),
            tuning: PortTuning::default(),
            ..options(id)
        })
    };
    let (near, far) = (node(1).await, node(2).await);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, target) = (listener.local_addr().unwrap().to_string(), far.address());
    let (rate, slice_bytes) = watch::channel(64 * 1024);
    tokio::spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            let (from_caller, to_caller) = caller.into_split();
            let (from_target, to_target) = TcpStream::connect(&target).await.unwrap().into_split();
            tokio::spawn(forward_throttled(from_caller, to_target, slice_bytes.clone()));
            tokio::spawn(forward_throttled(from_target, to_caller, slice_bytes.clone()));
        }
    });
    let name = far.context.identity().node_name.clone();
    let peer = near.pool.add(far.id(), &name, &address);
    peer.query(ECHO, Bytes::new(), TIMEOUT).await.unwrap();
    ([near, far], peer, rate)
}

/// The request body is a single TLS record, which takes 4 s to cross the proxy in each direction.
#[tokio::test]
async fn slow_transfer_does_not_time_out_while_bytes_arrive() {
    let dir = tempfile::tempdir().unwrap();
    let (_nodes, peer, rate) = pair(dir.path()).await;
    rate.send_replace(400);
    let body = Bytes::from(vec![7; 16_000]);
    let answer = peer.transfer(ECHO, body.clone(), Duration::from_secs(2)).await;
    assert_eq!(answer.map(|echo| echo == body), Ok(true));
}

#[tokio::test]
async fn transfer_fails_on_handler_timeout_or_stalled_connection() {
    let dir = tempfile::tempdir().unwrap();
    let (_nodes, peer, rate) = pair(dir.path()).await;
    let late = soon(peer.transfer(HOLD, Bytes::new(), Duration::from_millis(50))).await;
    assert_eq!(late, Err(RequestError::Deadline));
    rate.send_replace(0);
    let cut = soon(peer.transfer(ECHO, vec![7; 200_000].into(), TIMEOUT * 2)).await;
    assert_eq!(cut, Err(RequestError::Disconnected));
}
