//! The first start on a member's data directory from an earlier cluster protocol (decision 82).
//!
//! The gate only reads the directory. It exchanges handshakes with the members, and serves none of
//! their connections. `spanmq-membership` decides when enough of them are upgraded. The next write of
//! the identity file then locks the earlier programs out.

use std::time::{Duration, Instant};

use openraft::EntryPayload;
use spanmq_membership::{MemberSet, Sighting, UpgradeCensus};
use spanmq_port::{
    Acceptor, ClusterId, Credentials, Hello, Known, Membership, NodeId as PortNodeId,
    PROTOCOL_VERSION, PeerPool, Port, Security,
};
use spanmq_state::command::FEATURES_MIN;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::identity::{DataDir, FOLDER, NodeIdentity, check_names};
use crate::machine::SnapshotDir;
use crate::member::JoinError;
use crate::options::{PortSecurity, RaftOptions};
use crate::start::StartError;
use crate::types::Entry;
use crate::{codec, port};

/// Pause between two handshakes with one member.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// Holds back a member that has never run this cluster protocol. The data directory is locked until
/// this is dropped.
pub struct UpgradeGate {
    options: RaftOptions,
    dir: DataDir,
    identity: NodeIdentity,
    members: MemberSet,
    census: watch::Sender<UpgradeCensus>,
}

impl UpgradeGate {
    /// Returns `None` if the node may start at once: its directory is new or converted, names no
    /// voters, or belongs to a node that has left.
    ///
    /// # Errors
    /// The directory cannot be read, is in use, or belongs to another node.
    pub fn of(options: RaftOptions) -> Result<Option<Self>, StartError> {
        if !options.data_dir.join(FOLDER).is_dir() {
            return Ok(None);
        }
        let dir = DataDir::lock(&options.data_dir)?;
        let Some(identity) = dir.read()?.filter(|it| it.level < FEATURES_MIN) else {
            return Ok(None);
        };
        let identity = check_names(identity, &options.node_name, &options.cluster_name)?;
        let cluster = identity.cluster.as_ref();
        if cluster.is_none() || spanmq_membership::check_start(cluster, false).is_err() {
            return Ok(None);
        }
        let members = stored_members(&dir)?;
        let census = UpgradeCensus::new(identity.node_id, members.clone());
        let is_closed = !census.has_majority(Instant::now());
        let census = watch::Sender::new(census);
        Ok(is_closed.then_some(Self { options, dir, identity, members, census }))
    }

    /// A function that says what the gate is waiting for, and what to do.
    pub fn advice(&self) -> impl Fn() -> String + Send + Sync + use<> {
        let (census, version) =
            (self.census.subscribe(), self.options.announcement.version.clone());
        move || census.borrow().advice(Instant::now(), &version)
    }

    /// Waits until a majority of the voters speaks this protocol, and releases the cluster port and
    /// the directory.
    ///
    /// # Errors
    /// The certificates are missing, or the cluster port cannot be opened.
    pub async fn pass(self) -> Result<(), JoinError> {
        let cluster = self.identity.cluster.as_ref().map(|cluster| ClusterId(cluster.id));
        let observer = Observer { cluster, census: self.census.clone() };
        let context = port::context(&self.options, &self.identity, observer);
        if matches!(self.options.security, PortSecurity::ClusterCa) {
            let stored = Credentials::load(&self.dir.join(port::CERTIFICATES))?;
            context.replace_security(Security::Tls(stored.ok_or(JoinError::CertificatesMissing)?));
        }
        let listener = Port::listen(self.options.listen, context.clone(), Acceptor::new()).await?;
        let (pool, mut probes) = (PeerPool::new(context), JoinSet::new());
        for (id, member) in self.members.nodes.iter().filter(|it| *it.0 != self.identity.node_id) {
            let (id, name) = (Some(PortNodeId(*id)), Some(member.name.as_str()));
            let address = self.options.dial_map.rewrite(id, name, &member.addr);
            probes.spawn(probe(pool.clone(), address.to_owned()));
        }
        // The wait cannot fail, because `self` has the sender.
        let _ = self.census.subscribe().wait_for(|it| it.has_majority(Instant::now())).await;
        listener.shutdown().await;
        Ok(())
    }
}

/// Repeats handshakes with the member at `address`. The [`Observer`] sees their results.
async fn probe(pool: PeerPool, address: String) {
    loop {
        if let Err(error) = pool.try_handshake(&address).await {
            tracing::debug!(%address, %error, "no connection to a member");
        }
        tokio::time::sleep(PROBE_PAUSE).await;
    }
}

/// Enters the handshakes with nodes of this cluster into the census, whichever side has dialled.
struct Observer {
    cluster: Option<ClusterId>,
    census: watch::Sender<UpgradeCensus>,
}

impl Membership for Observer {
    fn known(&self, _node: PortNodeId) -> Known {
        Known::Unknown
    }

    fn met(&self, peer: &Hello) {
        let sighting = match (peer.protocol_version, &peer.details.seeks) {
            (PROTOCOL_VERSION, Some(_)) => Sighting::UpgradedWithLease,
            (PROTOCOL_VERSION, None) => Sighting::Upgraded,
            _ => Sighting::OtherProtocol,
        };
        if peer.cluster_id == self.cluster {
            self.census.send_modify(|it| it.note(Instant::now(), peer.node_id.0, sighting));
        }
    }
}

/// The latest membership in the snapshot and the log. Damage is skipped: the start reports it.
fn stored_members(dir: &DataDir) -> Result<MemberSet, StartError> {
    let snapshot = SnapshotDir::newest_meta(&dir.join("snapshots"))?.unwrap_or_default();
    let covered = snapshot.last_log_id.map(|id| id.index);
    let mut membership = snapshot.last_membership.membership().clone();
    let log = dir.join("raft").join("log");
    if log.is_dir() {
        let read = spanmq_segment::read_intact(&log, |index, bytes| {
            if Some(index) > covered
                && let Ok(Entry { payload: EntryPayload::Membership(later), .. }) =
                    codec::decode(bytes)
            {
                membership = later;
            }
            Ok(())
        });
        read.map_err(|error| StartError::Log(Box::new(error)))?;
    }
    Ok(MemberSet {
        voters: membership.get_joint_config().clone(),
        nodes: membership.nodes().map(|(id, info)| (*id, info.clone())).collect(),
        is_committed: false,
    })
}
