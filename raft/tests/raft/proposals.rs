//! Tests of proposals during leader changes and outages.

use std::{cell::Cell, time::Duration};

use spanmq_raft::{RaftNode, Role, StartMode};
use spanmq_state::{
    AccessKind, Command, Reply, SecretText,
    command::{
        AccessCommand, AccessReply, SessionCommand, SessionReply, Subscription, SubscriptionChange,
    },
};

use crate::common::{
    Site, TIMEOUT, agree, eventually, holds, put, put_once, setting, three, value,
};

fn leader_of(nodes: &[RaftNode]) -> Option<usize> {
    nodes.iter().position(|node| node.status().role == Role::Leader)
}

/// A create-only command for a user, which fails if it is applied twice.
fn user(name: String) -> Command {
    let record = SecretText::new("hash");
    let put = AccessCommand::Put {
        kind: AccessKind::User,
        name: format!("mqtt/{name}").into(),
        record,
        create_only: true,
        expected: None,
    };
    Command::Access(put)
}

/// Proposes changes through `node`, three at a time, until `stop` is set.
async fn change(node: &RaftNode, name: usize, rounds: &Cell<u32>, stop: &Cell<bool>) {
    while !stop.get() {
        let round = rounds.get();
        let change = |part: u32| {
            let value = format!("{round}.{part}");
            let commands =
                vec![user(format!("{name}.{value}")), setting(&name.to_string(), &value)];
            node.propose(commands)
        };
        let (first, second, third) = tokio::join!(change(0), change(1), change(2));
        for replies in [first, second, third] {
            let replies = replies.expect("the cluster has a majority all the time");
            let made = matches!(replies[0], Reply::Access(AccessReply::Done { .. }));
            assert!(made, "round {round}: {replies:?}");
        }
        assert_eq!(value(node, &name.to_string()), Some(format!("{round}.2")), "in order");
        rounds.set(round + 1);
    }
}

#[tokio::test]
async fn proposals_are_applied_exactly_once_across_leader_changes() {
    // Elections take seconds here and block all proposals, so use a long proposal timeout.
    let long_timeout = |site| Site { tune: |options| options.propose_timeout = TIMEOUT, ..site };
    let sites = ["n1", "n2", "n3"].map(Site::new).map(long_timeout);
    let nodes = three(&sites).await;
    let (stop, rounds) = (Cell::new(false), [const { Cell::new(0) }; 3]);
    let transfers = async {
        for transfer in 1..=4 {
            holds("changes are made", || rounds.iter().all(|done| done.get() > transfer * 5)).await;
            let from = eventually("somebody leads", async || leader_of(&nodes)).await;
            // Ignore errors: the node may already have lost its leadership.
            let _ = nodes[from].transfer_leader(None).await;
            holds("another leads", || leader_of(&nodes).is_some_and(|now| now != from)).await;
        }
        stop.set(true);
    };
    let [a, b, c] = [0, 1, 2].map(|n| change(&nodes[n], n, &rounds[n], &stop));
    tokio::join!(a, b, c, transfers);
    agree(&nodes.each_ref()).await;
}

/// After the delay `after`, proposes continuously and ignores the results.
async fn propose_forever(node: &RaftNode, after: Duration) {
    tokio::time::sleep(after).await;
    loop {
        let _ = put_once(node, "load", "x").await;
    }
}

/// Three proposers start 300 ms apart, so some batch is in flight throughout the loss of quorum.
#[tokio::test]
async fn timed_out_proposals_do_not_block_later_ones() {
    let short_timeout = |site| Site {
        tune: |options| options.propose_timeout = Duration::from_millis(900),
        ..site
    };
    let sites = ["n1", "n2", "n3"].map(Site::new).map(short_timeout);
    let [first, second, third] = three(&sites).await;
    let [a, b, c] = [0, 300, 600].map(|ms| propose_forever(&third, Duration::from_millis(ms)));
    let load = async { tokio::join!(a, b, c) };
    let outage = async {
        first.shutdown().await;
        second.shutdown().await;
        drop((first, second));
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(put_once(&third, "k", "without a majority").await.is_err());
        let back =
            [sites[0].restart(StartMode::Wait).await, sites[1].restart(StartMode::Wait).await];
        put(&third, "k", "with one").await;
        holds("others follow", || {
            back.iter().all(|node| value(node, "k").as_deref() == Some("with one"))
        })
        .await;
    };
    tokio::select! {
        _ = load => panic!("the load must never end"),
        () = outage => {}
    }
}

#[tokio::test]
async fn follower_gets_replies_larger_than_the_frame_limit() {
    let long_timeout = |site| Site { tune: |options| options.propose_timeout = TIMEOUT, ..site };
    let sites = ["n1", "n2", "n3"].map(Site::new).map(long_timeout);
    let nodes = three(&sites).await;
    let leader = eventually("somebody leads", async || leader_of(&nodes)).await;
    let follower = &nodes[(leader + 1) % 3];
    holds("it is announced", || follower.state().cluster().member(follower.id()).is_some()).await;
    let claim = Command::Session(SessionCommand::Claim {
        client_id: "c".into(),
        node: follower.id(),
        clean_start: false,
        principal: "".into(),
        expiry_s: 3_600,
        persistent: true,
        will: None,
        at_ms: 0,
    });
    let claimed = |reply: &Reply| match reply {
        Reply::Session(SessionReply::Claimed { epoch, subscriptions, .. }) => {
            (*epoch, subscriptions.len())
        }
        other => panic!("{other:?}"),
    };
    let (epoch, _) = claimed(&follower.propose(vec![claim.clone()]).await.unwrap()[0]);
    let long = Subscription { filter: "x".repeat(64_000).into(), options: 1, id: None };
    let changes = vec![SubscriptionChange::Put(long)];
    let subscribe = SessionCommand::Subscriptions { client_id: "c".into(), epoch, changes };
    follower.propose(vec![Command::Session(subscribe)]).await.unwrap();

    // Propose 300 claims at once. Their replies total 19 MB, above the frame limit, because each
    // contains the session's long filter.
    let replies = follower.propose(vec![claim; 300]).await.unwrap();
    let once_each: Vec<_> = (1..=300).map(|number| (epoch + number, 1)).collect();
    assert_eq!(replies.iter().map(claimed).collect::<Vec<_>>(), once_each);
}
