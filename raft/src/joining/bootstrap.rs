//! Cluster bootstrap: one node creates the cluster, and only if none exists yet (J2, J8, P10).

use std::{collections::BTreeMap, sync::Arc};

use openraft::errors::{InitializeError, RaftError};
use spanmq_membership::{BootstrapRefusal, ClusterIdentity, SeedStatus, Stage, bootstrap_refusal};
use spanmq_port::{DialError, Hello, Refusal};
use spanmq_state::{Command, command::ClusterCommand};

use super::Joiner;
use crate::member::JoinError;
use crate::options::StartMode;

impl Joiner {
    /// Bootstraps a cluster for `--init`, without probing other nodes.
    pub(super) async fn bootstrap(self: &Arc<Self>) -> Result<(), JoinError> {
        self.check_blank()?;
        self.secure()?;
        self.bootstrap_as(rand::random()).await
    }

    /// Handles `cluster init` on a waiting node. If the node has seeds (`--join`), each of them
    /// must report that it belongs to no cluster: provisioning may repeat `cluster init` on a first
    /// node that lost its disk, and that must not create a second cluster. With `alone`,
    /// unresponsive seeds are ignored.
    pub(crate) async fn init(self: &Arc<Self>, alone: bool) -> Result<(), JoinError> {
        self.check_blank()?;
        let StartMode::Join { seeds, token, .. } = &self.options.start_mode else {
            return self.bootstrap().await;
        };
        if token.is_some() {
            return Err(JoinError::TokenOfAnother);
        }
        self.secure()?;
        let _one = self.join_lock.lock().await;
        // Announce the new cluster ID in handshakes before probing the seed nodes, so that if two
        // nodes bootstrap concurrently, at least one detects the other.
        let id: [u8; 16] = rand::random();
        self.port.present_cluster(Some(id));
        let result = async {
            self.server.listen().await?;
            self.probe_seeds(seeds, alone).await?;
            self.bootstrap_as(id).await
        };
        let result = result.await;
        if result.is_err() {
            self.port.present_cluster(self.identity.cluster_id());
        }
        result
    }

    fn check_blank(&self) -> Result<(), JoinError> {
        match self.identity.cluster() {
            Some(known) => Err(JoinError::AlreadyMember { name: known.name }),
            None => Ok(()),
        }
    }

    fn secure(&self) -> Result<(), JoinError> {
        if self.port.uses_cluster_ca() && !self.port.load_or_derive_certificate()? {
            self.port.create_ca()?;
        }
        Ok(())
    }

    async fn probe_seeds(&self, seeds: &[String], alone: bool) -> Result<(), JoinError> {
        let own = self.port.info().addr;
        for seed in seeds.iter().filter(|seed| **seed != own) {
            let error = self.port.try_handshake(seed).await.err();
            let Some(bootstrap_refusal) = bootstrap_refusal(seed_status(error.as_ref()), alone)
            else {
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

    async fn bootstrap_as(self: &Arc<Self>, id: [u8; 16]) -> Result<(), JoinError> {
        let name = self.options.cluster_name.clone();
        if !self.identity.bootstrap(id, &name)? {
            return self.check_blank();
        }
        self.port.present_cluster(Some(id));
        self.server.listen().await?;
        self.initialize(&ClusterIdentity { id, name, stage: Stage::Bootstrapping }).await?;
        self.become_member(Vec::new());
        Ok(())
    }

    /// Writes the first entries of the cluster's log. Idempotent.
    pub(super) async fn initialize(&self, cluster: &ClusterIdentity) -> Result<(), JoinError> {
        let members = BTreeMap::from([(self.consensus.me(), self.port.info())]);
        match self.consensus.raft().initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(JoinError::Raft(error.to_string())),
        }
        self.identity.record_has_log()?;
        let command = ClusterCommand::Found {
            cluster_id: u128::from_be_bytes(cluster.id),
            name: cluster.name.as_str().into(),
        };
        let result = self.client.propose(Command::Cluster(command)).await;
        result.map(drop).map_err(|error| JoinError::Raft(error.to_string()))
    }

    /// Task that fails this node if an older cluster dials it as one of its members. That means
    /// that the node has lost its disk and bootstrapped a duplicate cluster.
    pub(crate) async fn detect_duplicate(&self) {
        let mut sought = self.port.known().watch_sought();
        loop {
            let by = sought.borrow_and_update().clone();
            if let Some(by) = by
                && let Some(error) = self.second(&by)
            {
                if let Err(error) = self.identity.set_stage(Stage::Second) {
                    tracing::error!(%error, "the identity file cannot be written");
                }
                return self.lifecycle.fail(&error);
            }
            if sought.changed().await.is_err() {
                return;
            }
        }
    }

    fn second(&self, by: &Hello) -> Option<JoinError> {
        let sought = by.details.seeks.as_ref()?;
        // Ignore a peer that sent no address because it is not listening yet. It will dial again.
        let address = Some(by.details.address.clone()).filter(|address| !address.is_empty())?;
        self.identity.read(|identity| {
            let (node, name) = (self.consensus.me(), identity.node_name.as_str());
            let (cluster, sought) =
                (identity.cluster.as_ref(), (sought.node.0, sought.name.as_str()));
            spanmq_membership::is_duplicate(cluster, (node, name), sought).then(|| {
                JoinError::Second { by: by.node_name.clone(), node: name.to_owned(), address }
            })
        })
    }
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
