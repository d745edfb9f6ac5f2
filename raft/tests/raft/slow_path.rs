//! Tests of replication to a member behind a low-bandwidth network path.

use std::time::Duration;

use spanmq_raft::{RaftNode, StartMode};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::common::{Site, agree, eventually, free_port, holds, join, put, ready, value, voters};

/// Starts a throttling proxy to `port` and returns the proxy's port. Each connection forwards
/// `slice_bytes` every 10 ms.
async fn throttled_proxy(port: u16, slice_bytes: usize) -> u16 {
    let slow = free_port();
    let listener = TcpListener::bind(("127.0.0.1", slow)).await.unwrap();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(("127.0.0.1", port)).await else { continue };
            let ((mut from, mut back), (mut answers, mut to)) =
                (near.into_split(), far.into_split());
            tokio::spawn(async move { tokio::io::copy(&mut answers, &mut back).await });
            tokio::spawn(async move {
                let mut slice = vec![0; slice_bytes];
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

/// At 2 MB/s, sending each entry takes longer than the heartbeat interval.
#[tokio::test]
async fn entries_that_take_longer_than_a_heartbeat_interval_to_send_are_replicated() {
    let (first, second) = (Site::new("n1"), Site::new("n2"));
    let leader = first.init();
    ready(&[&leader]).await;
    let text = "x".repeat(900_000);
    for n in 0..5 {
        put(&leader, &format!("long.{n}"), &text).await;
    }
    let mut options = second.options(join(&[&leader]));
    options.advertise = Some(format!("127.0.0.1:{}", throttled_proxy(second.port, 20_000).await));
    let member = RaftNode::start(options).unwrap();
    ready(&[&member]).await;
    holds("it has all", || value(&member, "long.4").is_some_and(|long| long == text)).await;
    put(&leader, "long.5", &text).await;
    agree(&[&leader, &member]).await;
}

/// Starts three voters, the third behind a proxy slower than 50 kB/s. Also returns the proxy's
/// address.
async fn with_slow_voter(sites: &[Site; 3]) -> ([RaftNode; 3], String) {
    let first = sites[0].init();
    ready(&[&first]).await;
    let second = sites[1].join(&[&first]);
    ready(&[&second]).await;
    let address = format!("127.0.0.1:{}", throttled_proxy(sites[2].port, 500).await);
    let mut options = sites[2].options(join(&[&first]));
    options.advertise = Some(address.clone());
    let third = RaftNode::start(options).unwrap();
    ready(&[&third]).await;
    voters(&first, 3).await;
    ([first, second, third], address)
}

#[tokio::test]
async fn entry_that_takes_longer_than_the_election_timeout_to_send_is_replicated() {
    let sites = ["n1", "n2", "n3"].map(Site::new);
    let ([first, _second, third], _) = with_slow_voter(&sites).await;
    let text = "x".repeat(300_000);
    put(&first, "long", &text).await;
    holds("it arrives", || value(&third, "long").is_some_and(|long| long == text)).await;
}

/// Sending the first part of the snapshot alone takes more than 10 s.
#[tokio::test]
async fn a_snapshot_reaches_a_voter_behind_a_slow_line() {
    let sites =
        ["n1", "n2", "n3"].map(|name| Site::tuned(name, |options| options.snapshot_after = 10));
    let ([first, second, third], address) = with_slow_voter(&sites).await;
    third.shutdown().await;
    drop(third);
    let text = "x".repeat(530_000);
    put(&first, "long", &text).await;
    let index = first.status().applied;
    for n in 0..40 {
        put(&first, "n", &n.to_string()).await;
    }
    holds("the log is purged", || [&first, &second].iter().all(|it| it.status().purged > index))
        .await;
    let mut options = sites[2].options(StartMode::Wait);
    options.advertise = Some(address);
    let third = eventually("it starts", async || RaftNode::start(options.clone()).ok()).await;
    holds("it arrives", || value(&third, "long").is_some_and(|long| long == text)).await;
}
