//! How a node gets into a cluster: it resumes the one in its data directory, creates one
//! (`bootstrap`), or enters an existing one (`join`).

mod bootstrap;
mod join;

use std::{sync::Arc, time::Duration};

use spanmq_membership::{ClusterIdentity, NotJoined, Resume};
use tokio::sync::Mutex;

use crate::consensus::Consensus;
use crate::identity::Identity;
use crate::member::{Announcer, JoinError, Lifecycle, Phase};
use crate::options::{RaftOptions, StartMode};
use crate::port::ClusterPort;
use crate::requests::LeaderClient;
use crate::server::Server;

/// How long an admitted node waits for its first log entry before it repeats the join request.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// Brings this node into a cluster.
pub(crate) struct Joiner {
    options: Arc<RaftOptions>,
    identity: Arc<Identity>,
    consensus: Arc<Consensus>,
    port: Arc<ClusterPort>,
    server: Arc<Server>,
    client: Arc<LeaderClient>,
    lifecycle: Arc<Lifecycle>,
    announcer: Arc<Announcer>,
    /// Prevents a join and a bootstrap from running at the same time. Both contact the same seed
    /// nodes, but a join presents no cluster ID and a bootstrap presents a new one.
    join_lock: Mutex<()>,
}

impl Joiner {
    #[expect(clippy::too_many_arguments, reason = "one for each part that it uses")]
    pub(crate) fn new(
        options: &Arc<RaftOptions>,
        identity: &Arc<Identity>,
        consensus: &Arc<Consensus>,
        port: &Arc<ClusterPort>,
        server: &Arc<Server>,
        client: &Arc<LeaderClient>,
        lifecycle: &Arc<Lifecycle>,
        announcer: &Arc<Announcer>,
    ) -> Self {
        Self {
            options: options.clone(),
            identity: identity.clone(),
            consensus: consensus.clone(),
            port: port.clone(),
            server: server.clone(),
            client: client.clone(),
            lifecycle: lifecycle.clone(),
            announcer: announcer.clone(),
            join_lock: Mutex::new(()),
        }
    }

    /// Resumes, bootstraps or joins a cluster, depending on the data directory and the start mode.
    pub(crate) async fn enter_cluster(self: &Arc<Self>) {
        let cluster = self.identity.cluster();
        let result = match (cluster, self.options.start_mode.clone()) {
            (Some(cluster), start_mode) => self.resume(&cluster, &start_mode).await,
            (None, StartMode::Init) => self.bootstrap().await,
            (None, StartMode::Join { seeds, token, timeout }) => {
                self.join(&seeds, token.as_ref(), timeout).await
            }
            (None, StartMode::Wait) => {
                self.lifecycle.enter(Phase::Waiting);
                return;
            }
        };
        if let Err(error) = result {
            self.lifecycle.fail(&error);
        }
    }

    async fn resume(
        self: &Arc<Self>,
        cluster: &ClusterIdentity,
        start_mode: &StartMode,
    ) -> Result<(), JoinError> {
        if !matches!(start_mode, StartMode::Wait) {
            tracing::info!(cluster = %cluster.name, "this node belongs to its cluster already; --init and --join are ignored");
        }
        if self.port.uses_cluster_ca() && !self.port.load_certificate()? {
            return Err(JoinError::CertificatesMissing);
        }
        self.port.present_cluster(Some(cluster.id));
        self.server.listen().await?;
        let mut asked = Vec::new();
        match cluster.stage.on_restart(self.consensus.log().has_begun()) {
            Resume::Initialize => self.initialize(cluster).await?,
            Resume::AskAgain => {
                if let StartMode::Join { seeds, timeout, .. } = start_mode {
                    self.ask_seeds(seeds, *timeout).await?;
                    asked.clone_from(seeds);
                }
            }
            Resume::Serve => {}
        }
        self.become_member(asked);
        Ok(())
    }

    /// Marks this node as a member, and starts the task that announces it to the cluster. `asked`
    /// holds the seed addresses if the node has just joined through them.
    fn become_member(self: &Arc<Self>, asked: Vec<String>) {
        self.lifecycle.enter(Phase::Member);
        tokio::spawn(self.clone().announce(asked));
    }

    /// Announces this incarnation of the node to the cluster, once the node has a log and a leader.
    async fn announce(self: Arc<Self>, asked: Vec<String>) {
        // Wait for the first log entry. From then on this node's vote may count.
        while !self.consensus.metrics_until(LOG_TIMEOUT, |now| now.last_log_index.is_some()).await {
            // A node that is removed before it receives a log entry is never told so. Repeat the
            // join request, as after a restart.
            let asked = self.ask_seeds(&asked, Some(LOG_TIMEOUT)).await;
            if let Err(error @ JoinError::NotJoined(NotJoined::Refused { .. })) = asked {
                return self.lifecycle.fail(&error);
            }
        }
        if let Err(error) = self.identity.record_has_log() {
            tracing::error!(%error, "the identity file cannot be written");
        }
        self.announcer.announce().await;
    }
}
