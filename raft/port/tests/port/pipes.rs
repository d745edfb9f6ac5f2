//! Byte streams of many clients over one wire.

use std::{future::poll_fn, task::Poll, time::Duration};

use bytes::Bytes;
use spanmq_port::{Pipe, Pipes, serve_pipes};
use tokio::{io::ReadBuf, sync::mpsc};

use crate::common::*;

/// Two nodes with a wire for pipes between them: who opens, and what is opened.
async fn pipes() -> (Node, Node, Pipes, mpsc::UnboundedReceiver<(Bytes, Pipe)>) {
    let (a, mut b) = (dev_node(1).await, dev_node(2).await);
    let peer = a.knows(&b);
    let session = soon(peer.wire(1).connect()).await.unwrap();
    let (_, _, inbound) = soon(b.wires.recv()).await.unwrap();
    let (opened, found) = mpsc::unbounded_channel();
    tokio::spawn(serve_pipes(inbound, move |greeting, pipe| drop(opened.send((greeting, pipe)))));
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

/// What has come, at most `limit` bytes; nothing at the end.
async fn read(pipe: &mut Pipe, limit: usize) -> Vec<u8> {
    let mut room = vec![0; limit];
    let mut into = ReadBuf::new(&mut room);
    soon(poll_fn(|cx| pipe.poll_read(cx, &mut into))).await;
    into.filled().to_vec()
}

#[tokio::test]
async fn bytes_go_both_ways_and_what_was_written_is_read_before_the_end() {
    let (_a, _b, pipes, mut found) = pipes().await;
    let mut near = pipes.open(Bytes::from_static(b"hello")).unwrap();
    let (greeting, mut far) = soon(found.recv()).await.unwrap();
    assert_eq!(greeting, "hello");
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
async fn a_reader_that_is_slow_stops_its_own_pipe_only() {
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
    let no_room = poll_fn(|cx| Poll::Ready(full.poll_room(cx).is_pending())).await;
    assert!(no_room);
    read(&mut slow, 50_000).await;
    soon(poll_fn(|cx| full.poll_room(cx))).await.unwrap();
}

#[tokio::test]
async fn all_pipes_end_with_their_wire() {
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
