//! Three-node tests: cluster formation, replication, leader loss, catch-up and member removal (the
//! J and R scenarios of docs/dev/chaos.md, at the level of this crate).

use std::time::Duration;

use bytes::Bytes;
use spanmq_raft::{Phase, PortSecurity, ProposeError, RaftNode, Role, StartMode};
use spanmq_state::view::Targets;

use crate::common;
use crate::common::{
    Site, agree, eventually, holds, join, put, put_once, ready, route, setting, three, value,
    voters,
};

fn sites() -> [Site; 3] {
    [Site::new("n1"), Site::new("n2"), Site::new("n3")]
}

fn leader_of(nodes: &[RaftNode]) -> Option<usize> {
    nodes.iter().position(|node| node.status().role == Role::Leader)
}

#[tokio::test]
async fn three_nodes_form_a_cluster_and_each_accepts_proposals() {
    let sites = sites();
    let nodes = three(&sites).await;
    for (n, node) in nodes.iter().enumerate() {
        put(node, &format!("from.{n}"), "1").await;
        assert_eq!(value(node, &format!("from.{n}")).as_deref(), Some("1"), "applied here");
    }
    for node in &nodes {
        node.read_barrier().await.unwrap();
        assert_eq!(value(node, "from.2").as_deref(), Some("1"), "after a barrier everywhere");
    }
    agree(&nodes.each_ref()).await;
    assert_eq!(nodes[0].status().failures_tolerated, 1);
}

#[tokio::test]
async fn route_reported_as_visible_is_in_the_view_of_every_lease_holder() {
    let sites = sites();
    let nodes = three(&sites).await;
    holds("all hold leases", || nodes.iter().all(RaftNode::lease_held)).await;
    for n in 0..20 {
        let filter = format!("v/{n}");
        nodes[n % 3].propose(route(&nodes[n % 3], &filter)).await.unwrap();
        if n % 2 == 0 {
            put(&nodes[n % 3], "behind the route", "1").await;
        }
        nodes[n % 3].routes_visible().await.unwrap();
        for node in &nodes {
            let (mut reader, mut targets) = (node.reader(), Targets::default());
            assert!(reader.targets(&filter, &mut targets));
            // Check the lease after matching the routes, as the publish path does.
            assert!(!targets.is_empty() || !node.lease_held(), "round {n}");
        }
    }
}

#[tokio::test]
async fn state_write_reported_as_visible_is_applied_on_every_node_with_a_lease() {
    let sites = sites();
    let nodes = three(&sites).await;
    holds("all hold leases", || nodes.iter().all(RaftNode::lease_held)).await;
    for n in 0..9 {
        let (node, text) = (&nodes[n % 3], n.to_string());
        put(node, "k", &text).await;
        node.visible_without(node.id()).await.unwrap();
        for node in &nodes {
            assert!(value(node, "k").as_deref() == Some(&*text) || !node.lease_held(), "round {n}");
        }
    }
}

#[tokio::test]
async fn leader_crash_elects_a_new_leader_without_data_loss() {
    let sites = sites();
    let mut nodes = Vec::from(three(&sites).await);
    put(&nodes[1], "before", "1").await;
    let dead = leader_of(&nodes).unwrap();
    drop(nodes.remove(dead));
    eventually("another leads", async || leader_of(&nodes)).await;
    put(&nodes[0], "after", "1").await;
    put(&nodes[1], "after", "2").await;
    assert_eq!(value(&nodes[1], "before").as_deref(), Some("1"));
    let back = sites[dead].restart(StartMode::Wait).await;
    ready(&[&back]).await;
    assert_eq!(value(&back, "after").as_deref(), Some("2"));
    agree(&[&nodes[0], &nodes[1], &back]).await;
}

#[tokio::test]
async fn routes_of_a_dead_member_are_removed_and_those_of_live_members_stay() {
    let sites = sites()
        .map(|site| Site { tune: |options| options.lease = Duration::from_millis(1_500), ..site });
    let mut nodes = Vec::from(three(&sites).await);
    for (n, node) in nodes.iter().enumerate() {
        node.propose(route(node, &format!("of/{n}"))).await.unwrap();
        node.routes_visible().await.unwrap();
    }
    let dead = (leader_of(&nodes).unwrap() + 1) % 3;
    drop(nodes.remove(dead));
    let wanted = |n: usize| {
        let (mut reader, mut targets) = (nodes[0].reader(), Targets::default());
        reader.targets(&format!("of/{n}"), &mut targets) && !targets.is_empty()
    };
    holds("its routes are removed", || !wanted(dead)).await;
    assert!((0..3).filter(|n| *n != dead).all(wanted));
}

#[tokio::test]
async fn proposals_and_read_barriers_fail_without_a_quorum() {
    let sites = sites().map(|site| Site {
        tune: |options| options.propose_timeout = Duration::from_millis(800),
        ..site
    });
    let mut nodes = Vec::from(three(&sites).await);
    put(&nodes[0], "a", "1").await;
    let alone = nodes.pop().unwrap();
    eventually("a fresh read", async || alone.read_barrier().await.ok()).await;
    nodes.clear();
    eventually("it detects the lost quorum", async || {
        let refused = put_once(&alone, "a", "2").await.err()?;
        matches!(refused, ProposeError::NoQuorum).then_some(())
    })
    .await;
    assert_eq!(alone.read_barrier().await, Err(ProposeError::NoQuorum));
    assert_eq!(value(&alone, "a").as_deref(), Some("1"), "local state stays readable");
    holds("its lease ends", || !alone.lease_held()).await;
}

#[tokio::test]
async fn lagging_member_catches_up_by_snapshot_without_new_writes() {
    let sites = sites().map(|site| Site { tune: |options| options.snapshot_after = 30, ..site });
    let [first, second, third] = three(&sites).await;
    third.shutdown().await;
    drop(third);
    for n in 0..150 {
        put(&first, "n", &n.to_string()).await;
    }
    // Wait until the entries that the stopped node lacks are purged, so that it needs a snapshot.
    // openraft sends one to a member that lags by twice `snapshot_after`.
    holds("the log is purged", || first.status().purged.is_some_and(|index| index > 60)).await;
    holds("second log is purged", || second.status().purged.is_some_and(|index| index > 60)).await;
    let third = sites[2].restart(StartMode::Wait).await;
    holds("it catches up", || value(&third, "n").as_deref() == Some("149")).await;
    assert!(third.status().snapshot.is_some());
    agree(&[&first, &second, &third]).await;
}

#[tokio::test]
async fn cluster_accepts_writes_after_all_nodes_restart_at_once() {
    let sites = sites();
    let nodes = three(&sites).await;
    put(&nodes[2], "a", "1").await;
    drop(nodes);
    let mut back = Vec::new();
    for site in &sites {
        back.push(site.restart(StartMode::Wait).await);
    }
    ready(&back.iter().collect::<Vec<_>>()).await;
    put(&back[1], "a", "2").await;
    agree(&back.iter().collect::<Vec<_>>()).await;
}

#[tokio::test]
async fn member_restarted_at_a_new_address_rejoins() {
    let mut sites = sites();
    let [first, second, third] = three(&sites).await;
    third.shutdown().await;
    drop(third);
    sites[2].port = common::free_port();
    let third = sites[2].restart(StartMode::Wait).await;
    ready(&[&third]).await;
    put(&third, "a", "1").await;
    agree(&[&first, &second, &third]).await;
}

#[tokio::test]
async fn a_wiped_node_is_refused_until_the_old_member_is_removed() {
    let sites = sites();
    let [first, second, third] = three(&sites).await;
    let old = third.id();
    third.shutdown().await;
    drop(third);
    eventually("the directory can be emptied", async || {
        std::fs::remove_dir_all(sites[2].data_dir()).ok()
    })
    .await;
    let wiped = sites[2].join(&[&first]);
    let reason = tokio::time::timeout(common::TIMEOUT, wiped.ready()).await.unwrap().unwrap_err();
    assert!(reason.contains("belongs to member") && reason.contains("remove"), "{reason}");
    assert_eq!(first.status().members.len(), 3, "nothing changed");
    drop(wiped);
    second.remove(old).await.unwrap();
    let again = sites[2].restart(join(&[&second])).await;
    ready(&[&again]).await;
    voters(&first, 3).await;
    put(&again, "a", "1").await;
    agree(&[&first, &second, &again]).await;
}

#[tokio::test]
async fn join_through_a_node_without_quorum_times_out_without_changes() {
    let sites = sites().map(|site| Site {
        tune: |options| options.propose_timeout = Duration::from_millis(700),
        ..site
    });
    let mut nodes = Vec::from(three(&sites).await);
    let alone = nodes.remove(0);
    nodes.clear();
    let newcomer = Site::new("n4");
    let start_mode = StartMode::Join {
        seeds: vec![alone.cluster_addr()],
        token: None,
        timeout: Some(Duration::from_secs(2)),
    };
    let node = newcomer.start(start_mode);
    let reason = tokio::time::timeout(common::TIMEOUT, node.ready()).await.unwrap().unwrap_err();
    assert!(reason.contains("no leader with a quorum"), "{reason}");
    assert_eq!(alone.status().members.len(), 3);
    assert_eq!(node.status().cluster_id, None);
}

#[tokio::test]
async fn nodes_with_the_same_seeds_wait_for_cluster_init() {
    let sites = sites();
    let seeds: Vec<String> = sites.iter().map(|site| format!("127.0.0.1:{}", site.port)).collect();
    let start_mode = || StartMode::Join { seeds: seeds.clone(), token: None, timeout: None };
    let nodes: Vec<RaftNode> = sites.iter().map(|site| site.start(start_mode())).collect();
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(nodes.iter().all(|node| *node.phase().borrow() == Phase::Joining));
    nodes[0].init_cluster(false).await.unwrap();
    ready(&nodes.iter().collect::<Vec<_>>()).await;
    voters(&nodes[0], 3).await;
    let id = nodes[0].status().cluster_id;
    assert!(nodes.iter().all(|node| node.status().cluster_id == id));
    // The first node, wiped and restarted with the same flags, is refused and bootstraps no
    // cluster.
    let mut nodes = nodes;
    let first = nodes.remove(0);
    first.shutdown().await;
    drop(first);
    eventually("the directory can be emptied", async || {
        std::fs::remove_dir_all(sites[0].data_dir()).ok()
    })
    .await;
    let wiped = sites[0].start(start_mode());
    let reason = tokio::time::timeout(common::TIMEOUT, wiped.ready()).await.unwrap().unwrap_err();
    assert!(reason.contains("belongs to member"), "{reason}");
    assert_eq!(wiped.status().cluster_id, None);
}

#[tokio::test]
async fn a_member_joins_while_the_log_is_purged_and_snapshots_are_sent() {
    let sites = sites().map(|site| Site { tune: |options| options.snapshot_after = 10, ..site });
    let first = sites[0].init();
    ready(&[&first]).await;
    for n in 0..100 {
        put(&first, &format!("k.{n}"), "1").await;
    }
    let second = sites[1].join(&[&first]);
    let third = sites[2].join(&[&first]);
    let writing = async {
        for n in 0..100 {
            put(&first, "w", &n.to_string()).await;
        }
    };
    let joining = [&second, &third];
    tokio::join!(writing, ready(&joining));
    voters(&first, 3).await;
    agree(&[&first, &second, &third]).await;
    assert_eq!(value(&third, "w").as_deref(), Some("99"));
}

#[tokio::test]
async fn node_with_a_damaged_log_fails_to_start_and_the_rest_continue() {
    let sites = sites();
    let [first, second, third] = three(&sites).await;
    for n in 0..20 {
        put(&first, "n", &n.to_string()).await;
    }
    third.read_barrier().await.unwrap();
    third.shutdown().await;
    drop(third);
    let segment = sites[2].data_dir().join("raft/raft/log/00000000000000000000.seg");
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[200] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    eventually("it is refused", async || {
        let refused = RaftNode::start(sites[2].options(StartMode::Wait)).err()?;
        let cause = std::error::Error::source(&refused)?.to_string();
        assert!(cause.contains("damaged at offset") && cause.contains("spanmq repair"), "{cause}");
        Some(())
    })
    .await;
    put(&second, "n", "on").await;
}

#[tokio::test]
async fn two_clusters_with_the_same_name_do_not_merge() {
    let (one, other) = (Site::new("n1"), Site::new("n2"));
    let first = one.init();
    let second = other.init();
    ready(&[&first, &second]).await;
    let seeds = join(&[&first]);
    let ids = (first.status().cluster_id, second.status().cluster_id);
    second.shutdown().await;
    drop(second);
    let second = other.restart(seeds).await;
    ready(&[&second]).await;
    assert_eq!((first.status().cluster_id, second.status().cluster_id), ids, "--join is ignored");
    assert_eq!(first.status().members.len(), 1);
    assert_eq!(second.status().members.len(), 1);
}

#[tokio::test]
async fn successive_leaders_can_leave_until_one_voter_remains() {
    let sites = sites();
    let mut nodes = Vec::from(three(&sites).await);
    put(&nodes[0], "a", "1").await;
    for left in [2, 1] {
        let leader = eventually("a leader", async || leader_of(&nodes)).await;
        let gone = nodes.remove(leader);
        eventually("it may leave", async || gone.leave().await.ok()).await;
        assert_eq!(*gone.phase().borrow(), Phase::Removed);
        eventually("it is gone", async || {
            (nodes[0].status().members.len() == left && leader_of(&nodes).is_some()).then_some(())
        })
        .await;
        put(&nodes[0], "a", &left.to_string()).await;
    }
    let refused = nodes[0].leave().await.unwrap_err().to_string();
    assert!(refused.contains("only member that votes"), "{refused}");
}

#[tokio::test]
async fn removed_node_detects_its_removal_and_refuses_to_restart() {
    let sites = sites();
    let [first, second, third] = three(&sites).await;
    first.remove(third.id()).await.unwrap();
    first.remove(third.id()).await.unwrap();
    voters(&second, 2).await;
    assert!(second.status().two_voters);
    holds("it detects its removal", || *third.phase().borrow() == Phase::Removed).await;
    drop(third);
    eventually("it does not start", async || {
        let refused = RaftNode::start(sites[2].options(StartMode::Wait)).err()?.to_string();
        refused.contains("has left its cluster").then_some(())
    })
    .await;
}

#[tokio::test]
async fn leadership_is_transferred_on_request() {
    let sites = sites();
    let nodes = three(&sites).await;
    let target = nodes[2].id();
    nodes[1].transfer_leader(Some(target)).await.unwrap();
    holds("the other leads", || nodes[0].status().leader == Some(target)).await;
    put(&nodes[0], "a", "1").await;
    nodes[0].transfer_leader(Some(target)).await.expect("a transfer to the leader does nothing");
}

#[tokio::test]
async fn members_beyond_the_voter_limit_stay_learners() {
    let tune = |options: &mut spanmq_raft::RaftOptions| options.voters_max = 1;
    let sites = [Site::tuned("n1", tune), Site::tuned("n2", tune)];
    let first = sites[0].init();
    ready(&[&first]).await;
    let second = sites[1].join(&[&first]);
    ready(&[&second]).await;
    put(&second, "a", "1").await;
    agree(&[&first, &second]).await;
    assert_eq!(second.status().role, Role::Learner);
}

#[tokio::test]
async fn nodes_answer_each_others_queries() {
    let sites = sites();
    let nodes = three(&sites).await;
    for node in &nodes {
        let id = node.id();
        node.peers().on_query(256_u16, move |from, body: Bytes| async move {
            Ok(format!("{id} to {from}: {}", String::from_utf8_lossy(&body)).into())
        });
    }
    let (asker, asked) = (&nodes[0], &nodes[1]);
    let answer = eventually("an answer", async || {
        let limit = Duration::from_secs(5);
        asker.peers().query(asked.id(), 256_u16, Bytes::from_static(b"hi"), limit).await.ok()
    })
    .await;
    assert_eq!(answer, format!("{} to {}: hi", asked.id(), asker.id()));
    let unknown =
        asker.peers().query(asked.id(), 999_u16, Bytes::new(), Duration::from_secs(5)).await;
    assert!(unknown.is_err());
}

#[tokio::test]
async fn joining_a_tls_cluster_requires_a_token() {
    let tune = |options: &mut spanmq_raft::RaftOptions| options.security = PortSecurity::ClusterCa;
    let sites = [Site::tuned("n1", tune), Site::tuned("n2", tune), Site::tuned("n3", tune)];
    let first = sites[0].init();
    ready(&[&first]).await;
    let token = first.join_token(None).unwrap();
    let with_token = |token| StartMode::Join {
        seeds: vec![first.cluster_addr()],
        token,
        timeout: Some(common::TIMEOUT),
    };
    let second = sites[1].start(with_token(Some(token)));
    ready(&[&second]).await;
    put(&second, "a", "1").await;
    agree(&[&first, &second]).await;
    let stranger = sites[2].start(with_token(None));
    let reason = stranger.ready().await.unwrap_err();
    assert!(reason.contains("join token is needed"), "{reason}");
    second.shutdown().await;
    drop(second);
    let second = sites[1].restart(StartMode::Wait).await;
    ready(&[&second]).await;
    put(&second, "a", "2").await;
    let _ = setting("unused", "1");
}

#[tokio::test]
async fn token_of_another_cluster_is_refused_without_endless_retries() {
    let tune = |options: &mut spanmq_raft::RaftOptions| options.security = PortSecurity::ClusterCa;
    let sites = [Site::tuned("n1", tune), Site::tuned("n2", tune), Site::tuned("n3", tune)];
    let (first, other) = (sites[0].init(), sites[1].init());
    ready(&[&first, &other]).await;
    let token = other.join_token(None).ok();
    let start_mode = StartMode::Join { seeds: vec![first.cluster_addr()], token, timeout: None };
    let node = sites[2].start(start_mode);
    let reason = tokio::time::timeout(common::TIMEOUT, node.ready()).await.unwrap().unwrap_err();
    assert!(
        reason.contains("does not belong to the cluster that made this join token"),
        "{reason}"
    );
    assert_eq!(first.status().members.len(), 1, "nothing changed");
}

#[tokio::test]
async fn concurrent_cluster_init_on_two_nodes_creates_at_most_one_cluster() {
    let sites = sites();
    let seeds: Vec<String> = sites.iter().map(|site| format!("127.0.0.1:{}", site.port)).collect();
    let start_mode = || StartMode::Join { seeds: seeds.clone(), token: None, timeout: None };
    let nodes: Vec<RaftNode> = sites.iter().map(|site| site.start(start_mode())).collect();
    for node in &nodes {
        holds("it listens", || !node.cluster_addr().is_empty()).await;
    }
    let both = tokio::join!(nodes[0].init_cluster(false), nodes[1].init_cluster(false));
    assert!(both.0.is_err() || both.1.is_err(), "two clusters");
    if both.0.is_err() && both.1.is_err() {
        nodes[0].init_cluster(false).await.unwrap();
    }
    ready(&nodes.iter().collect::<Vec<_>>()).await;
    let id = nodes[0].status().cluster_id;
    assert!(id.is_some() && nodes.iter().all(|node| node.status().cluster_id == id));
}

#[tokio::test]
async fn follower_without_a_majority_names_no_leader_and_keeps_its_term() {
    let sites = sites();
    let mut nodes = Vec::from(three(&sites).await);
    let leader = eventually("a leader", async || leader_of(&nodes)).await;
    let follower = nodes.remove((leader + 1) % 3);
    nodes.sort_by_key(RaftNode::is_leader);
    nodes[0].shutdown().await;
    let term = follower.status().term;
    nodes[1].shutdown().await;
    let watched = follower.leader();
    holds("it forgets the leader", || watched.borrow().is_none()).await;
    let status = follower.status();
    assert_eq!((status.leader, status.role, status.term), (None, Role::Candidate, term));
}
