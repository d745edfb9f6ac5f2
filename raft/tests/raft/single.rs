//! Single-node tests: bootstrap, durability of acknowledged writes, and restart.

use std::time::Duration;

use futures_util::FutureExt as _;
use spanmq_raft::{IdentityError, Phase, ProposeError, RaftNode, Role, StartError, StartMode};
use spanmq_state::{Reply, command::ClusterReply, view::Targets};

use crate::common;
use crate::common::{Site, holds, join, put_once, ready, route, setting, value};

#[tokio::test]
async fn a_new_node_serves_proposals_and_reads() {
    let site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    let replies = put_once(&node, "a.b", "1").await.unwrap();
    assert!(matches!(replies[..], [Reply::Cluster(ClusterReply::Done { .. })]));
    assert_eq!(value(&node, "a.b").as_deref(), Some("1"));
    assert!(node.read_barrier().await.is_ok());
    let status = node.status();
    assert_eq!(
        (status.role, status.leader, status.failures_tolerated),
        (Role::Leader, Some(node.id()), 0)
    );
    holds("the node announces itself", || node.state().cluster().member(node.id()).is_some()).await;
    holds("it holds its own lease", || node.lease_held()).await;
    node.shutdown().await;
    assert_eq!(put_once(&node, "a.b", "2").await, Err(ProposeError::Stopping));
}

#[tokio::test]
async fn a_route_is_in_the_view_when_its_proposal_resolves() {
    let site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    node.propose(route(&node, "a/+")).await.unwrap();
    node.routes_visible().await.unwrap();
    let (mut reader, mut targets) = (node.reader(), Targets::default());
    assert!(reader.targets("a/b", &mut targets));
    assert_eq!(targets.nodes, [node.id()]);
}

#[tokio::test]
async fn proposals_batched_into_one_log_entry_each_get_their_own_replies() {
    let site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    let before = node.status().applied.unwrap();
    let calls: Vec<_> = (0..500)
        .map(|n| {
            let node = node.clone();
            let commands = vec![setting(&format!("k.{n}"), "1"), setting(&format!("k.{n}"), "1")];
            tokio::spawn(async move { node.propose(commands).await })
        })
        .collect();
    for call in calls {
        let replies = call.await.unwrap().unwrap();
        let done = matches!(replies[0], Reply::Cluster(ClusterReply::Done { .. }));
        assert!(done && replies[1] == Reply::Cluster(ClusterReply::Unchanged), "{replies:?}");
    }
    assert!(node.status().applied.unwrap() - before < 400, "entries are shared");
}

/// Makes more proposals than tokio's cooperative budget allows before a task must yield.
#[tokio::test]
async fn concurrent_proposals_from_one_task_keep_their_order() {
    let site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    let mut calls: Vec<_> =
        (0..500).map(|n| Box::pin(node.propose(vec![setting("k", &n.to_string())]))).collect();
    calls.retain_mut(|call| call.now_or_never().is_none());
    for call in calls.into_iter().rev() {
        call.await.unwrap();
    }
    assert_eq!(value(&node, "k").as_deref(), Some("499"));
}

#[tokio::test]
async fn oversized_proposal_is_refused_and_the_next_succeeds() {
    let site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    let refused = put_once(&node, "a.b", &"x".repeat(9 << 20)).await;
    assert!(matches!(refused, Err(ProposeError::TooLarge { .. })));
    put_once(&node, "a.b", "1").await.unwrap();
}

#[tokio::test]
async fn acknowledged_writes_survive_repeated_crashes() {
    let site = Site::new("n1");
    let mut node = site.init();
    ready(&[&node]).await;
    for round in 0..10 {
        put_once(&node, "round", &round.to_string()).await.unwrap();
        drop(node);
        // Restarting with the original `--init` flag is harmless (J6).
        node = site.restart(StartMode::Init).await;
        ready(&[&node]).await;
        assert_eq!(value(&node, "round"), Some(round.to_string()));
    }
    assert_eq!(node.incarnation(), 11);
}

#[tokio::test]
async fn state_is_restored_from_a_snapshot_after_restart() {
    let mut site = Site::tuned("n1", |options| options.snapshot_after = 20);
    let node = site.init();
    ready(&[&node]).await;
    // The announcement is the node's last automatic write, so no later one can change the state digest
    // that this test compares.
    holds("the node is announced", || node.state().cluster().member(node.id()).is_some()).await;
    for n in 0..100 {
        put_once(&node, "n", &n.to_string()).await.unwrap();
    }
    holds("the log is purged", || node.status().purged.is_some_and(|index| index > 20)).await;
    let digest = node.status().digest;
    node.shutdown().await;
    drop(node);

    // Occupy the port, so that the restarted node restores its state but cannot announce its new
    // incarnation, which would change the digest.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let own_port = std::mem::replace(&mut site.port, taken.local_addr().unwrap().port());
    let node = site.restart(StartMode::Wait).await;
    holds("it cannot listen", || matches!(*node.phase().borrow(), Phase::Failed(_))).await;
    holds("the log is replayed", || value(&node, "n").as_deref() == Some("99")).await;
    assert_eq!(node.status().digest, digest);
    node.shutdown().await;
    drop(node);

    site.port = own_port;
    let node = site.restart(StartMode::Wait).await;
    ready(&[&node]).await;
    assert_eq!(value(&node, "n").as_deref(), Some("99"));
}

#[tokio::test]
async fn restarted_single_node_serves_without_waiting_for_an_election_timeout() {
    let mut site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    put_once(&node, "a", "1").await.unwrap();
    node.shutdown().await;
    drop(node);
    site.tune = |options| options.election = Duration::from_secs(3_600);
    let node = site.restart(StartMode::Wait).await;
    ready(&[&node]).await;
}

#[tokio::test]
async fn cluster_init_on_a_waiting_node_succeeds_only_once() {
    let site = Site::new("n1");
    let node = site.start(StartMode::Wait);
    holds("it waits", || *node.phase().borrow() == Phase::Waiting).await;
    assert_eq!(put_once(&node, "a", "1").await, Err(ProposeError::NotAMember));
    node.init_cluster(false).await.unwrap();
    ready(&[&node]).await;
    put_once(&node, "a", "1").await.unwrap();
    let refused = node.init_cluster(false).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to cluster"), "{refused}");
}

#[tokio::test]
async fn a_single_node_may_move_to_another_address() {
    let mut site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    node.shutdown().await;
    drop(node);
    site.port = common::free_port();
    let node = site.restart(StartMode::Wait).await;
    ready(&[&node]).await;
    let addr = node.cluster_addr();
    holds("the membership follows", || node.status().members[0].addr == addr).await;
    put_once(&node, "a", "1").await.unwrap();
}

#[tokio::test]
async fn data_directory_rejects_a_second_process_or_another_node_name() {
    let site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    let refused = RaftNode::start(site.options(StartMode::Init)).err().unwrap();
    assert!(matches!(refused, StartError::Identity(IdentityError::InUse(_))), "{refused}");
    node.shutdown().await;
    drop(node);
    let mut other = site.options(StartMode::Init);
    other.node_name = "n9@test".into();
    common::eventually("the lock is free", async || {
        let refused = RaftNode::start(other.clone()).err().unwrap();
        matches!(refused, StartError::Identity(IdentityError::WrongName { .. })).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_member_that_lost_its_raft_data_does_not_start() {
    let site = Site::new("n1");
    let node = site.init();
    ready(&[&node]).await;
    node.shutdown().await;
    drop(node);
    std::fs::remove_dir_all(site.data_dir().join("raft/raft")).unwrap();
    common::eventually("the lock is free", async || {
        let refused = RaftNode::start(site.options(StartMode::Init)).err().unwrap();
        matches!(refused, StartError::Identity(IdentityError::RaftDataGone { .. })).then_some(())
    })
    .await;
}

#[tokio::test]
async fn join_with_an_unreachable_seed_times_out_without_changes() {
    let site = Site::new("n1");
    let start_mode = StartMode::Join {
        seeds: vec!["127.0.0.1:1".into()],
        token: None,
        timeout: Some(Duration::from_millis(500)),
    };
    let node = site.start(start_mode);
    let reason = node.ready().await.unwrap_err();
    assert!(reason.contains("no member let this node in"), "{reason}");
    drop(node);
    let node = site.restart(StartMode::Init).await;
    ready(&[&node]).await;
    let _ = join(&[&node]);
}
