//! Cluster bootstrap: one node creates the cluster, and only if none exists yet (J2, J8, P10).

use std::{collections::BTreeMap, sync::Arc};

use openraft::error::{InitializeError, RaftError};
use spanmq_membership::{BootstrapRefusal, ClusterIdentity, SeedStatus, Stage, bootstrap_refusal};
use spanmq_port::{ClusterId, Credentials, DialError, Hello, Refusal, Security};
use spanmq_state::{Batch, Command, command::ClusterCommand};

use crate::core::Core;
use crate::join::{become_member, listen};
use crate::leader::{self, LeaderRequest};
use crate::options::{PortSecurity, StartMode};
use crate::stage::{CERTIFICATES, JoinError, fail, record_has_log, set_stage};

/// Bootstraps a cluster for `--init`, without probing other nodes.
pub(crate) async fn bootstrap(core: &Arc<Core>) -> Result<(), JoinError> {
    check_blank(core)?;
    secure(core)?;
    bootstrap_as(core, rand::random()).await
}

/// Handles `cluster init` on a waiting node. If the node has seeds (`--join`), each of them must
/// report that it belongs to no cluster: provisioning may repeat `cluster init` on a first node
/// that lost its disk, and that must not create a second cluster. With `alone`, unresponsive seeds
/// are ignored.
pub(crate) async fn init(core: &Arc<Core>, alone: bool) -> Result<(), JoinError> {
    check_blank(core)?;
    let StartMode::Join { seeds, token, .. } = &core.options.start_mode else {
        return bootstrap(core).await;
    };
    if token.is_some() {
        return Err(JoinError::TokenOfAnother);
    }
    secure(core)?;
    let _one = core.join_lock.lock().await;
    // Present the new cluster ID before probing the seeds, so that if two nodes bootstrap
    // concurrently, at least one detects the other.
    let id: [u8; 16] = rand::random();
    core.context.update_identity(|identity| identity.cluster_id = Some(ClusterId(id)));
    let result = async {
        listen(core, core.options.listen).await?;
        probe_seeds(core, seeds, alone).await?;
        bootstrap_as(core, id).await
    };
    let result = result.await;
    if result.is_err() {
        let known = core.identity.lock().cluster.as_ref().map(|cluster| ClusterId(cluster.id));
        core.context.update_identity(|identity| identity.cluster_id = known);
    }
    result
}

fn check_blank(core: &Core) -> Result<(), JoinError> {
    match &core.identity.lock().cluster {
        Some(known) => Err(JoinError::AlreadyMember { name: known.name.clone() }),
        None => Ok(()),
    }
}

fn secure(core: &Core) -> Result<(), JoinError> {
    let PortSecurity::ClusterCa = core.options.security else { return Ok(()) };
    let (dir, name) = (core.dir.join(CERTIFICATES), &core.options.cluster_name);
    let node_name = &core.options.node_name;
    // Reuse the credentials that an interrupted start may have left.
    let credentials = match (Credentials::load(&dir)?, &core.options.secret) {
        (Some(known), _) => known,
        (None, Some(secret)) => Credentials::of_secret(&dir, name, node_name, secret)?,
        (None, None) => Credentials::init(&dir, name, node_name)?,
    };
    core.context.replace_security(Security::Tls(credentials));
    Ok(())
}

async fn probe_seeds(core: &Core, seeds: &[String], alone: bool) -> Result<(), JoinError> {
    let own = core.info().addr;
    for seed in seeds.iter().filter(|seed| **seed != own) {
        let error = core.pool.greet(seed).await.err();
        let Some(bootstrap_refusal) = bootstrap_refusal(seed_status(error.as_ref()), alone) else {
            if let Some(error) =
                error.filter(|error| seed_status(Some(error)) == SeedStatus::Silence)
            {
                tracing::warn!(%seed, %error, "bootstrapping although this seed did not respond");
            }
            continue;
        };
        let seed = seed.clone();
        return Err(match (bootstrap_refusal, error) {
            (BootstrapRefusal::Incompatible, Some(source)) => {
                JoinError::SeedIncompatible { seed, source }
            }
            (BootstrapRefusal::Silent, Some(source)) => JoinError::SeedSilent { seed, source },
            _ => JoinError::ClusterExists { seed },
        });
    }
    Ok(())
}

/// Classifies the result of the handshake with a seed. No error means that the seed accepted us as
/// a member of its own cluster.
fn seed_status(error: Option<&DialError>) -> SeedStatus {
    match error {
        Some(DialError::Refused(Refusal::NotAMember { .. } | Refusal::Itself)) => {
            SeedStatus::NoCluster
        }
        Some(DialError::Refused(Refusal::OtherCluster { .. })) | None => SeedStatus::Cluster,
        Some(DialError::Refused(_) | DialError::RefusedByPeer { .. }) => SeedStatus::Incompatible,
        Some(_) => SeedStatus::Silence,
    }
}

async fn bootstrap_as(core: &Arc<Core>, id: [u8; 16]) -> Result<(), JoinError> {
    let name = core.options.cluster_name.clone();
    let mut is_ours = false;
    core.update_identity(|identity| {
        is_ours = spanmq_membership::bootstrap(&mut identity.cluster, id, &name);
    })?;
    if !is_ours {
        return check_blank(core);
    }
    core.context.update_identity(|identity| identity.cluster_id = Some(ClusterId(id)));
    listen(core, core.options.listen).await?;
    initialize(core, &ClusterIdentity { id, name, stage: Stage::Bootstrapping }).await?;
    become_member(core, Vec::new());
    Ok(())
}

/// Writes the first entries of the cluster's log. Idempotent.
pub(crate) async fn initialize(
    core: &Arc<Core>,
    cluster: &ClusterIdentity,
) -> Result<(), JoinError> {
    let members = BTreeMap::from([(core.me, core.info())]);
    match core.raft.initialize(members).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => return Err(JoinError::Raft(error.to_string())),
    }
    record_has_log(core)?;
    let command = ClusterCommand::Found {
        cluster_id: u128::from_be_bytes(cluster.id),
        name: cluster.name.as_str().into(),
    };
    let result = leader::ask(
        core,
        LeaderRequest::Propose(Batch::from(Command::Cluster(command))),
        core.options.propose_timeout,
    )
    .await;
    result.map(drop).map_err(|error| JoinError::Raft(error.to_string()))
}

/// Task that fails this node if an older cluster dials it as one of its members. That means that
/// the node has lost its disk and bootstrapped a duplicate cluster.
pub(crate) async fn detect_duplicate(core: Arc<Core>) {
    let mut sought = core.known.sought.subscribe();
    loop {
        let by = sought.borrow_and_update().clone();
        if let Some(by) = by
            && let Some(error) = second(&core, &by)
        {
            if let Err(error) = set_stage(&core, Stage::Second) {
                tracing::error!(%error, "the identity file cannot be written");
            }
            return fail(&core, &error);
        }
        if sought.changed().await.is_err() {
            return;
        }
    }
}

fn second(core: &Core, by: &Hello) -> Option<JoinError> {
    let sought = by.additions.seeks.as_ref()?;
    // A peer that is not listening yet sends no address. It will dial again.
    let address = by.additions.address.clone().filter(|address| !address.is_empty())?;
    let identity = core.identity.lock();
    let (node, name) = (core.me, identity.node_name.as_str());
    let (cluster, sought) = (identity.cluster.as_ref(), (sought.node.0, sought.name.as_str()));
    spanmq_membership::is_duplicate(cluster, (node, name), sought).then(|| JoinError::Second {
        by: by.node_name.clone(),
        node: name.to_owned(),
        address,
    })
}
