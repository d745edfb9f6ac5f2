//! Holds back a member whose data folder is from an earlier cluster protocol, until a majority of its
//! cluster is upgraded. Nothing here writes to the folder, so the old program can still use it.

use std::sync::Arc;
use std::time::Duration;

use spanmq_api::ports::BoxFuture;
use spanmq_api::{InitCluster, JoinCluster, WaitingNode, serve_waiting};
use spanmq_config::Config;
use spanmq_raft::UpgradeGate;

use crate::bootstrap::{self, QUIET_START};
use crate::{settings, systemd};

/// Interval between two checks whether the reason for the wait has changed.
const REPORT_PERIOD: Duration = Duration::from_secs(1);
const IS_MEMBER: &str = "this node belongs to a cluster already";

/// Returns when the node may change its data folder. Meanwhile the log, systemd and a temporary API
/// say why it waits.
///
/// # Errors
/// The folder cannot be read, or a port cannot be opened.
pub(crate) async fn until_majority(config: &Config) -> anyhow::Result<()> {
    let Some(gate) = UpgradeGate::of(settings::raft(config)?)? else { return Ok(()) };
    let cluster = config.cluster.name.as_str().to_owned();
    let node = Arc::new(UpgradedNode { cluster, advice: Box::new(gate.advice()) });
    let mut passed = std::pin::pin!(gate.pass());
    if let Ok(passed) = tokio::time::timeout(QUIET_START, &mut passed).await {
        return Ok(passed?);
    }
    let api = settings::api(config, settings::https::certificate(config)?)?;
    let server = serve_waiting(&api, &bootstrap::bind(&api)?, node.clone())?;
    let passed = tokio::select! {
        passed = passed => passed,
        never = report(&node) => match never {},
    };
    server.stop().await;
    passed?;
    tracing::info!("a majority of the cluster is upgraded; converting the data folder");
    Ok(())
}

async fn report(node: &UpgradedNode) -> ! {
    let mut reported = String::new();
    loop {
        let why = node.waits_for();
        if why != reported {
            tracing::warn!(%why, "not serving yet");
            systemd::ready(&format!("not serving yet: {why}"));
            reported = why;
        }
        tokio::time::sleep(REPORT_PERIOD).await;
    }
}

struct UpgradedNode {
    cluster: String,
    advice: Box<dyn Fn() -> String + Send + Sync>,
}

impl WaitingNode for UpgradedNode {
    fn cluster_name(&self) -> String {
        self.cluster.clone()
    }

    fn waits_for(&self) -> String {
        (self.advice)()
    }

    fn is_administrator(&self, _key: &str, _secret: &str) -> bool {
        false
    }

    fn init(&self, _request: InitCluster) -> BoxFuture<Result<(), String>> {
        Box::pin(async { Err(IS_MEMBER.to_owned()) })
    }

    fn join(&self, _request: JoinCluster) -> BoxFuture<Result<(), String>> {
        Box::pin(async { Err(IS_MEMBER.to_owned()) })
    }
}
