//! The components of one Raft node, and how they are connected. Each component holds the ones that
//! it uses, and none refers back to [`Core`].

use std::sync::Arc;

use crate::consensus::Consensus;
use crate::election::Elections;
use crate::identity::Identity;
use crate::joining::Joiner;
use crate::leader::Leadership;
use crate::lease::{HeldLease, Leases};
use crate::machine::SnapshotDir;
use crate::member::{Announcer, Lifecycle};
use crate::membership::Reconfigurer;
use crate::options::RaftOptions;
use crate::port::ClusterPort;
use crate::requests::{LeaderClient, LeaderService};
use crate::server::Server;
use crate::voting::Voting;

/// The parts of one Raft node. Each uses only parts listed before it.
pub(crate) struct Core {
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) snapshots: SnapshotDir,
    pub(crate) voting: Arc<Voting>,
    pub(crate) elections: Arc<Elections>,
    pub(crate) port: Arc<ClusterPort>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) reconfigurer: Arc<Reconfigurer>,
    pub(crate) client: Arc<LeaderClient>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) announcer: Arc<Announcer>,
    pub(crate) joiner: Arc<Joiner>,
}

impl Core {
    /// Builds the node's other components on top of a running Raft instance and its cluster port.
    pub(crate) fn new(
        options: Arc<RaftOptions>,
        identity: Arc<Identity>,
        consensus: Arc<Consensus>,
        voting: Arc<Voting>,
        port: Arc<ClusterPort>,
        lease: Arc<HeldLease>,
        snapshots: SnapshotDir,
    ) -> Self {
        let leadership = Arc::new(Leadership::new(&options, &consensus, &port));
        let leases =
            Arc::new(Leases::new(&options, &consensus, &port, &leadership, &identity, lease));
        let reconfigurer = Arc::new(Reconfigurer::new(&options, &consensus, &port, &leadership));
        let service = Arc::new(LeaderService::new(&consensus, &leadership, &leases, &reconfigurer));
        let client = Arc::new(LeaderClient::new(&options, &consensus, &port, &service));
        let elections = Arc::new(Elections::new(&options, &consensus, &voting, &port));
        let server = Arc::new(Server::new(
            &options,
            &consensus,
            &voting,
            &elections,
            &port,
            &leases,
            &service,
            &client,
            snapshots.clone(),
        ));
        let lifecycle = Arc::new(Lifecycle::new(&identity));
        let announcer = Arc::new(Announcer::new(
            &options, &identity, &consensus, &voting, &port, &client, &lifecycle,
        ));
        let joiner = Arc::new(Joiner::new(
            &options, &identity, &consensus, &port, &server, &client, &lifecycle, &announcer,
        ));
        Self {
            options,
            identity,
            consensus,
            snapshots,
            voting,
            elections,
            port,
            leadership,
            leases,
            reconfigurer,
            client,
            lifecycle,
            announcer,
            joiner,
        }
    }
}
