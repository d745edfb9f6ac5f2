//! A member behind a path that carries less than Raft would like.

use std::time::Duration;

use spanmq_raft::RaftNode;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::common::{Site, agree, free_port, holds, join, put, ready, value};

/// Passes on so many bytes every 10 ms, of each connection.
const SLICE: usize = 20_000;

/// Connections to `port` go to the same node, slowly.
async fn slow_way_to(port: u16) -> u16 {
    let slow = free_port();
    let listener = TcpListener::bind(("127.0.0.1", slow)).await.unwrap();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(("127.0.0.1", port)).await else { continue };
            let ((mut from, mut back), (mut answers, mut to)) =
                (near.into_split(), far.into_split());
            tokio::spawn(async move { tokio::io::copy(&mut answers, &mut back).await });
            tokio::spawn(async move {
                let mut slice = vec![0; SLICE];
                while let Ok(n @ 1..) = from.read(&mut slice).await {
                    if to.write_all(&slice[..n]).await.is_err() {
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            });
        }
    });
    slow
}

/// At 2 MB/s each entry takes longer than the pause between two heartbeats.
#[tokio::test]
async fn entries_that_travel_for_longer_than_a_heartbeat_arrive() {
    let (first, second) = (Site::new("n1"), Site::new("n2"));
    let leader = first.init();
    ready(&[&leader]).await;
    let text = "x".repeat(900_000);
    for n in 0..5 {
        put(&leader, &format!("long.{n}"), &text).await;
    }
    let mut options = second.options(join(&[&leader]));
    options.advertise = Some(format!("127.0.0.1:{}", slow_way_to(second.port).await));
    let member = RaftNode::start(options).unwrap();
    ready(&[&member]).await;
    holds("it has all", || value(&member, "long.4").is_some_and(|long| long == text)).await;
    put(&leader, "long.5", &text).await;
    agree(&[&leader, &member]).await;
}
