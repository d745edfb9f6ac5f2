//! Decides when this node renews its certificate, and when it takes a step of the CA rotation after
//! the cluster secret is replaced. The cluster port performs both.

use std::{sync::Arc, time::Duration};

use spanmq_state::{Command, joining::Replacement};
use time::OffsetDateTime;

use super::announcer::Announcer;
use super::lifecycle::{Lifecycle, Phase};
use crate::consensus::Consensus;
use crate::port::{ClusterPort, RotationError};
use crate::requests::LeaderClient;
use crate::types::NodeId;

/// Interval between renewal checks. A certificate is renewed when a third of its one-year lifetime
/// is left.
const PAUSE: Duration = Duration::from_secs(6 * 3_600);
/// Interval between checks for a replacement of the cluster secret, and between retries of a
/// rotation step.
const STEP_PAUSE: Duration = Duration::from_millis(500);

/// Task that renews this node's certificate, and follows replacements of the cluster secret.
pub(crate) async fn maintain_certificate(
    port: &Arc<ClusterPort>,
    consensus: &Consensus,
    client: &LeaderClient,
    announcer: &Announcer,
    lifecycle: &Lifecycle,
) {
    if !port.uses_cluster_ca() {
        return;
    }
    // Wait until the node is a member, because it may have no certificate before that.
    if lifecycle.watch().wait_for(|phase| *phase == Phase::Member).await.is_err() {
        return;
    }
    let (mut renewals, mut has_failed) = (tokio::time::interval(PAUSE), false);
    renewals.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let renew = || port.renew_certificate(OffsetDateTime::now_utc());
    loop {
        tokio::select! {
            _ = renewals.tick() => if let Err(error) = renew() {
                let error = &error as &dyn std::error::Error;
                tracing::error!(error, "this node's certificate cannot be renewed; retrying in 6 h");
            },
            () = tokio::time::sleep(STEP_PAUSE) => {
                let failure = follow_replacement(port, consensus, client, announcer).await.err();
                if let Some(error) = failure.as_deref().filter(|_| !has_failed) {
                    tracing::error!(error, "this node cannot change to the new cluster secret, and keeps trying");
                }
                has_failed = failure.is_some();
            }
        }
    }
}

async fn follow_replacement(
    port: &Arc<ClusterPort>,
    consensus: &Consensus,
    client: &LeaderClient,
    announcer: &Announcer,
) -> Result<(), RotationError> {
    // Apply the whole committed log before acting, so that a node that is still replaying its log
    // does not redo an old replacement of the cluster secret.
    if Replacement::find(&consensus.state()).is_none() || announcer.read_barrier().await.is_err() {
        return Ok(());
    }
    let state = consensus.state().clone();
    let Some(replacement) = Replacement::find(&state) else { return Ok(()) };
    let is_done = |node| replacement.is_done_by(&state, node);
    let command: Command = if !is_done(consensus.me()) {
        let (port, step) = (port.clone(), replacement.clone());
        spanmq_host::spawn_blocking(move || port.rotate_ca(&step)).await??;
        replacement.done_by(consensus.me())
    } else if consensus.is_leader() && members(consensus).into_iter().all(is_done) {
        replacement.advance()
    } else {
        return Ok(());
    };
    // Ignore a failed proposal, because the next periodic check proposes it again.
    let _ = client.propose(command).await;
    Ok(())
}

fn members(consensus: &Consensus) -> Vec<NodeId> {
    consensus.metrics().membership_config.membership().nodes().map(|(id, _)| *id).collect()
}
