//! Errors of bootstrap and join.

use spanmq_membership::NotJoined;
use spanmq_port::{CaError, DialError, ListenError};

use crate::identity::IdentityError;

/// Why a node failed to bootstrap, join or rejoin a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(
        "this node belongs to cluster {name:?} already; `--init` and `cluster init` make a new cluster from an empty data directory only"
    )]
    AlreadyMember { name: String },
    #[error(
        "this node is not waiting for a cluster: it was started with --join, or already belongs to one"
    )]
    NotWaiting,
    #[error("this node is already bootstrapping or joining a cluster")]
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
        "{seed} belongs to a cluster, or is creating one; this node joins it automatically, so there is nothing to do"
    )]
    ClusterExists { seed: String },
    #[error(
        "{seed} cannot be in one cluster with this node; correct its flags or the list of --join"
    )]
    SeedIncompatible {
        seed: String,
        #[source]
        source: DialError,
    },
    #[error(
        "{seed} does not answer, and it may belong to a cluster already; start it first, or pass --alone if you know that it does not"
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
        "the cluster of {by} lists this node as a member, but the node has lost that data directory: it has founded a second cluster and serves nobody. To rejoin, run `spanmq cluster remove {node} --yes` on {by}, empty the data folder here, and start this node with `--join {address}` in place of --init. To keep the second cluster: `spanmq cluster recover --data-dir DIR`"
    )]
    Second { by: String, node: String, address: String },
    #[error(
        "another copy of this node's data directory has run meanwhile, so the cluster ignores this process as outdated; delete the copy and start this node again"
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
    #[error("Raft could not initialize the cluster: {0}")]
    Raft(String),
}
