//! How far bootstrap or join has come, and why it failed.

use spanmq_membership::{NotJoined, Stage};
use spanmq_port::{CaError, DialError, ListenError};
use spanmq_text::with_causes;

use crate::IdentityError;
use crate::core::{Core, Phase};

pub(crate) const CERTIFICATES: &str = "cluster-tls";

/// Why a node does not come to its cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(
        "this node belongs to cluster {name:?} already; `--init` and `cluster init` make a new cluster from an empty data directory only"
    )]
    AlreadyMember { name: String },
    #[error(
        "this node does not wait for a cluster: it was started with --join, or has one already"
    )]
    NotWaiting,
    #[error("this node is on its way into a cluster already")]
    Busy,
    #[error(transparent)]
    NotJoined(#[from] NotJoined),
    #[error(
        "a join token is needed; print one with `spanmq cluster token` on a member, or, for a cluster that does not exist yet, give all nodes the same `spanmq cluster secret`"
    )]
    TokenMissing,
    #[error(
        "this node has the join token of a cluster that exists already; start it without --join-token to make another one"
    )]
    TokenOfAnother,
    #[error(
        "{seed} belongs to a cluster, or founds one at this moment; this node joins it by itself, so there is nothing to do"
    )]
    ClusterExists { seed: String },
    #[error(
        "{seed} cannot be in one cluster with this node; correct its flags or the list of --join"
    )]
    SeedUnlike {
        seed: String,
        #[source]
        source: DialError,
    },
    #[error(
        "{seed} does not answer, and it may belong to a cluster already; start it first, or say --alone if you know that it does not"
    )]
    SeedSilent {
        seed: String,
        #[source]
        source: DialError,
    },
    #[error(
        "the cluster's certificates are missing in the data directory; restore them, or empty it and join again"
    )]
    CertificatesMissing,
    #[error(
        "the cluster of {by} has this node as a member, in a data directory that is gone: it has founded a second cluster and serves nobody. To go back, say `spanmq cluster remove {node} --yes` on {by}, empty the data folder here, and start this node with `--join {address}` in place of --init. To keep the second cluster: `spanmq cluster recover --data-dir DIR`"
    )]
    Second { by: String, node: String, address: String },
    #[error(
        "another copy of this node's data directory has run meanwhile, and the cluster takes what this process says for old; delete the copy and start this node again"
    )]
    OtherCopy,
    #[error(transparent)]
    Certificates(#[from] CaError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(
        "the cluster has feature level {level}, which this program does not know; install the version that the other members run"
    )]
    TooOld { level: u32 },
    #[error("Raft refused to begin: {0}")]
    Raft(String),
}

pub(crate) fn fail(core: &Core, error: &JoinError) {
    let text = with_causes(error);
    tracing::error!(reason = %text, "this node could not come to its cluster");
    core.phase.send_replace(Phase::Failed(text));
}

pub(crate) fn set_stage(core: &Core, stage: Stage) -> Result<(), IdentityError> {
    change_stage(core, |_| stage)
}

/// The node has a log, and with it perhaps a vote.
pub(crate) fn has_log(core: &Core) -> Result<(), IdentityError> {
    change_stage(core, Stage::with_log)
}

fn change_stage(core: &Core, change: impl FnOnce(Stage) -> Stage) -> Result<(), IdentityError> {
    core.update_identity(|identity| {
        if let Some(cluster) = &mut identity.cluster {
            cluster.stage = change(cluster.stage);
        }
    })
}
