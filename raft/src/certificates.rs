//! Renews this node's certificate from the cluster CA before it expires. Every member holds the CA
//! key, so renewal is local. Existing connections stay open, and new ones present the new
//! certificate. Also performs this node's steps of the CA rotation when the cluster secret is
//! replaced.

use std::{sync::Arc, time::Duration};

use spanmq_port::{CaError, ClusterSecret, Credentials, Security};
use spanmq_state::Command;
use spanmq_state::joining::{Replacement, Step};
use time::OffsetDateTime;

use crate::address;
use crate::core::{Core, Phase};
use crate::leader::{self, LeaderRequest};
use crate::options::PortSecurity;
use crate::stage::CERTIFICATES;
use crate::types::NodeId;

/// Interval between renewal checks. A certificate is renewed when a third of its one-year lifetime
/// is left.
const PAUSE: Duration = Duration::from_secs(6 * 3_600);
/// Interval between checks for a replacement of the cluster secret, and between retries of a
/// rotation step.
const STEP_PAUSE: Duration = Duration::from_millis(500);

pub(crate) async fn maintain(core: Arc<Core>) {
    let PortSecurity::ClusterCa = core.options.security else { return };
    // The node may have no certificate until it is a member.
    if core.phase.subscribe().wait_for(|phase| *phase == Phase::Member).await.is_err() {
        return;
    }
    let (mut renewals, mut has_failed) = (tokio::time::interval(PAUSE), false);
    renewals.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = renewals.tick() => if let Err(error) = renew(&core, OffsetDateTime::now_utc()) {
                let error = &error as &dyn std::error::Error;
                tracing::error!(error, "this node's certificate cannot be renewed; retrying in 6 h");
            },
            () = tokio::time::sleep(STEP_PAUSE) => {
                let failure = follow_replacement(&core).await.err();
                if let Some(error) = failure.as_deref().filter(|_| !has_failed) {
                    tracing::error!(error, "this node cannot change to the new cluster secret, and keeps trying");
                }
                has_failed = failure.is_some();
            }
        }
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

async fn follow_replacement(core: &Arc<Core>) -> Result<(), Failure> {
    // A node that replays its log must not repeat the steps of an earlier replacement.
    if Replacement::find(&core.replica.read()).is_none()
        || address::read_barrier(core).await.is_err()
    {
        return Ok(());
    }
    let state = core.replica.read().clone();
    let Some(replacement) = Replacement::find(&state) else { return Ok(()) };
    let is_done = |node| replacement.is_done_by(&state, node);
    let command: Command = if !is_done(core.me) {
        let (own, step) = (core.clone(), replacement.clone());
        tokio::task::spawn_blocking(move || take_step(&own, &step)).await??;
        replacement.done_by(core.me)
    } else if core.is_leader() && members(core).into_iter().all(is_done) {
        replacement.advance()
    } else {
        return Ok(());
    };
    // Errors are ignored: the next check retries.
    let _ = leader::ask(core, LeaderRequest::Propose(command.into()), core.options.propose_timeout)
        .await;
    Ok(())
}

fn members(core: &Core) -> Vec<NodeId> {
    core.metrics.borrow().membership_config.membership().nodes().map(|(id, _)| *id).collect()
}

/// Performs a step of the CA rotation, including the earlier steps, which a node that joined during
/// the rotation has missed.
fn take_step(core: &Core, Replacement { step, secret, .. }: &Replacement) -> Result<(), Failure> {
    let (dir, options) = (core.dir.join(CERTIFICATES), &core.options);
    let secret = ClusterSecret::parse(secret.reveal())?;
    match step {
        Step::Trust => Credentials::trust_next(&dir, &options.cluster_name, &secret)?,
        Step::Switch | Step::Retire => {
            Credentials::switch_to(&dir, &options.cluster_name, &options.node_name, &secret)?
        }
    }
    if *step == Step::Retire {
        Credentials::retire_former(&dir)?;
    }
    if let Some(credentials) = Credentials::load(&dir)? {
        core.context.replace_security(Security::Tls(credentials));
    }
    tracing::info!(?step, "this node has completed a step of the cluster secret rotation");
    Ok(())
}

/// Renews the certificate if it is due at `now`, and returns whether it was renewed.
fn renew(core: &Core, now: OffsetDateTime) -> Result<bool, CaError> {
    let Security::Tls(credentials) = core.context.security() else { return Ok(false) };
    let dir = core.dir.join(CERTIFICATES);
    let renewed: Option<Arc<Credentials>> =
        credentials.renew_if_due(&dir, &core.options.node_name, now)?;
    let Some(renewed) = renewed else { return Ok(false) };
    tracing::info!(until = %renewed.not_after(), "this node has a new certificate");
    core.context.replace_security(Security::Tls(renewed));
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RaftNode, RaftOptions, StartMode};

    #[tokio::test]
    async fn certificate_is_renewed_with_a_third_of_its_lifetime_left() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = RaftOptions::new(dir.path(), "n1@a", "east", ([127, 0, 0, 1], 0).into());
        options.start_mode = StartMode::Init;
        let node = RaftNode::start(options).unwrap();
        node.ready().await.unwrap();
        let core = node.core();
        let (now, month) = (OffsetDateTime::now_utc(), time::Duration::days(30));
        assert!(!renew(core, now + month * 7).unwrap());
        assert!(renew(core, now + month * 9).unwrap());
        assert!(!renew(core, now + month * 9).unwrap(), "already renewed");
        let stored = Credentials::load(&core.dir.join(CERTIFICATES)).unwrap().unwrap();
        assert!(stored.not_after() > now + month * 20);
    }
}
