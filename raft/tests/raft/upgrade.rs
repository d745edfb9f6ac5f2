//! Nodes of a lower feature level than the cluster's. `compat/check_join.py` uses real releases.

use spanmq_raft::{RaftNode, RaftOptions, StartMode};
use spanmq_state::command::FEATURES;

use crate::common::{Site, TIMEOUT, holds, join, put, ready, voters};

fn older(options: &mut RaftOptions) {
    options.announcement.features = FEATURES - 1;
}

fn join_at(site: &Site) -> StartMode {
    let seeds = vec![format!("127.0.0.1:{}", site.port)];
    StartMode::Join { seeds, token: None, timeout: Some(TIMEOUT) }
}

async fn assert_refused(node: RaftNode) {
    let reason = tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap().unwrap_err();
    assert!(reason.contains("is too old for this cluster"), "{reason}");
}

#[tokio::test]
async fn old_node_is_refused_by_a_new_cluster_and_joins_after_its_upgrade() {
    let (founder, mut site) = (Site::new("a"), Site::tuned("b", older));
    // The old node is asking already, so it may arrive before the cluster has raised its level.
    let old = site.start(join_at(&founder));
    let first = founder.init();
    assert_refused(old).await;
    put(&first, "quorum", "kept").await;
    assert_eq!(first.status().members.len(), 1);

    site.tune = |_| {};
    let second = site.restart(join(&[&first])).await;
    ready(&[&second]).await;
    voters(&first, 2).await;
    assert_refused(Site::tuned("c", older).join(&[&second])).await;
}

#[tokio::test]
async fn old_node_joins_through_a_new_member_during_an_upgrade() {
    let sites = [Site::tuned("a", older), Site::new("b"), Site::tuned("c", older)];
    let first = sites[0].init();
    holds("the level is raised", || first.level() == FEATURES - 1).await;
    let second = sites[1].join(&[&first]);
    let third = sites[2].start(join_at(&sites[1]));
    ready(&[&second, &third]).await;
    voters(&first, 3).await;
    assert_eq!(first.level(), FEATURES - 1);
}
