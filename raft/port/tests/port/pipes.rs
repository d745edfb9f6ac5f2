//! Tests of pipes, which carry the byte streams of many relayed clients over one wire.

use std::{future::poll_fn, task::Poll, time::Duration};

use bytes::Bytes;
use spanmq_port::{Pipe, Pipes, serve_pipes};
use tokio::{io::ReadBuf, sync::mpsc};

use crate::common::*;

/// Two nodes connected by a wire that carries pipes (the byte streams of relayed clients). Also
/// returns the handle that opens pipes, and a receiver of the pipes that the other node accepts.
async fn pipes() -> (Node, Node, Pipes, mpsc::UnboundedReceiver<(Bytes, Pipe)>) {
    let (a, mut b) = (dev_node(1).await, dev_node(2).await);
    let peer = a.knows(&b);
    let session = soon(peer.wire(1).connect()).await.unwrap();
    let (_, _, inbound) = soon(b.wires.recv()).await.unwrap();
    let (opened, found) = mpsc::unbounded_channel();
    tokio::spawn(serve_pipes(inbound, move |handshake, pipe| drop(opened.send((handshake, pipe)))));
    let (pipes, run) = Pipes::over(session);
    tokio::spawn(run);
    (a, b, pipes, found)
}

async fn write(pipe: &mut Pipe, mut bytes: &[u8]) -> std::io::Result<()> {
    while !bytes.is_empty() {
        poll_fn(|cx| pipe.poll_room(cx)).await?;
        bytes = &bytes[pipe.try_write(bytes)?..];
    }
    Ok(())
}

/// Reads at most `limit` bytes. An empty result means end of stream.
async fn read(pipe: &mut Pipe, limit: usize) -> Vec<u8> {
    let mut buffer = vec![0; limit];
    let mut into = ReadBuf::new(&mut buffer);
    soon(poll_fn(|cx| pipe.poll_read(cx, &mut into))).await;
    into.filled().to_vec()
}

#[tokio::test]
async fn pipe_delivers_all_bytes_in_both_directions_before_closing() {
    let (_a, _b, pipes, mut found) = pipes().await;
    let mut near = pipes.open(Bytes::from_static(b"hello")).unwrap();
    let (handshake, mut far) = soon(found.recv()).await.unwrap();
    assert_eq!(handshake, "hello");
    let sent: Vec<u8> = (0..1_000_000_u32).map(|n| n as u8).collect();
    let back = sent.clone();
    let echo = tokio::spawn(async move {
        let mut got = Vec::new();
        while got.len() < back.len() {
            let some = read(&mut far, 10_000).await;
            write(&mut far, &some).await.unwrap();
            got.extend(some);
        }
        assert!(got == back);
    });
    let mut got = Vec::new();
    let mut rest = &sent[..];
    while got.len() < sent.len() {
        let now = rest.len().min(10_000);
        write(&mut near, &rest[..now]).await.unwrap();
        rest = &rest[now..];
        got.extend(read(&mut near, 100_000).await);
    }
    assert!(got == sent);
    soon(echo).await.unwrap();
    assert!(read(&mut near, 10).await.is_empty(), "the other side is gone");
    assert!(write(&mut near, b"x").await.is_err());
}

#[tokio::test]
async fn slow_reader_blocks_only_its_own_pipe() {
    let (_a, _b, pipes, mut found) = pipes().await;
    let mut full = pipes.open(Bytes::new()).unwrap();
    let (_, mut slow) = soon(found.recv()).await.unwrap();
    while full.try_write(&[7; 10_000]).unwrap() > 0 {}
    let mut other = pipes.open(Bytes::new()).unwrap();
    let (_, mut reads) = soon(found.recv()).await.unwrap();
    for number in 0..100 {
        write(&mut other, &[number]).await.unwrap();
        assert_eq!(read(&mut reads, 10).await, [number]);
    }
    let is_blocked = poll_fn(|cx| Poll::Ready(full.poll_room(cx).is_pending())).await;
    assert!(is_blocked);
    read(&mut slow, 50_000).await;
    soon(poll_fn(|cx| full.poll_room(cx))).await.unwrap();
}

#[tokio::test]
async fn closing_the_wire_closes_all_its_pipes() {
    let (_a, b, pipes, mut found) = pipes().await;
    let mut near = pipes.open(Bytes::new()).unwrap();
    let (_, mut far) = soon(found.recv()).await.unwrap();
    b.port.shutdown().await;
    assert!(read(&mut near, 10).await.is_empty());
    assert!(read(&mut far, 10).await.is_empty());
    soon(async {
        while pipes.open(Bytes::new()).is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}
