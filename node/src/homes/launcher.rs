//! Starts and stops broker instances, and connects each to the rest of the node.

use std::sync::Arc;
use std::time::Duration;

use spanmq_auth::AccessPort;
use spanmq_config::Config;
use spanmq_mqtt::ports::{Identity, Ports};
use spanmq_mqtt::{Broker, BrokerHandle, HomeJournal, Role, Standby};
use spanmq_raft::RaftNode;
use spanmq_state::{Home, NodeId};
use spanmq_supervisor::Supervisor;
use spanmq_transport::{Fence, HomeRouter, PeerPort, Served};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::{RETURN_LIMIT, blocking};
use crate::sessions::directory::DirectoryFollower;
use crate::sessions::handover::HandoverPort;
use crate::settings;
use crate::wiring::broker::RaftPort;
use crate::wiring::instance_peers::{Inherited, InstancePeers};
use crate::wiring::links::LinkPort;

/// The home ID of a broker instance that only relays clients (a gateway). No node has this ID, so
/// every route is treated as non-local.
const NO_HOME: NodeId = 0;
/// A replicated home announces its routes with an incarnation number of its epoch plus this offset.
/// An unreplicated home uses its node's restart count, which is always lower, so announcements made
/// after replication began supersede the earlier ones.
const EPOCH_INCARNATIONS: u64 = 1 << 32;
/// How long a stopping broker instance waits for its clients to disconnect.
const RETIRE_LIMIT: Duration = Duration::from_secs(3);

/// The node components that all broker instances share.
pub(crate) struct Launcher {
    pub(crate) raft: RaftNode,
    pub(crate) name: Arc<str>,
    pub(crate) router: Arc<HomeRouter>,
    pub(crate) peers: Arc<PeerPort>,
    pub(crate) links: Arc<LinkPort>,
    pub(crate) access: Arc<AccessPort>,
    pub(crate) lost_after: Duration,
    pub(crate) runtime: Handle,
    pub(crate) supervisor: Supervisor,
    /// Lets the node wait for stopping broker instances: each holds a receiver until it has
    /// stopped.
    pub(crate) retiring: watch::Sender<()>,
}

/// The per-instance state that is created before a broker instance starts.
struct Planned {
    home: NodeId,
    fence: Fence,
    inherited: Inherited,
}

/// A broker instance that is started in advance, so that it can quickly begin to serve a home. It
/// is valid only for this epoch and this journal of the home.
pub(super) struct Prepared {
    pub(super) standby: Standby,
    planned: Planned,
    epoch: u64,
    journal: Arc<HomeJournal>,
}

impl Prepared {
    pub(super) fn is_for(&self, epoch: u64, journal: &Arc<HomeJournal>) -> bool {
        self.epoch == epoch && Arc::ptr_eq(&self.journal, journal)
    }
}

/// A node's own home before it has a register in Raft, so before it is replicated.
pub(super) struct Unregistered {
    pub(super) served: Served,
    pub(super) journal: Arc<HomeJournal>,
}

impl Launcher {
    /// Opens the listeners and starts the first broker instance.
    pub(super) async fn start(
        &self,
        config: &Config,
        is_registered: bool,
    ) -> anyhow::Result<(BrokerHandle, Option<Unregistered>)> {
        let (me, settings) = (self.raft.id(), settings::broker(config)?);
        crate::watch::watch_memory(config, settings.connections.memory_is_high.clone());
        if is_registered {
            let role = Role::Gateway { home: me, accepts_after: RETURN_LIMIT };
            return Ok((Broker::start_as(settings, self.plan(NO_HOME, 0).0, role)?, None));
        }
        let (journal, (ports, planned)) =
            (Arc::<HomeJournal>::default(), self.plan(me, self.raft.incarnation()));
        let broker = Broker::start_as(settings, ports, Role::Own(journal.clone()))?;
        let served = self.open(planned, broker.front(), false).await;
        Ok((broker, Some(Unregistered { served, journal })))
    }

    /// Starts the threads of a standby broker instance for a home.
    pub(super) fn prepare(
        &self,
        all: &BrokerHandle,
        home: NodeId,
        epoch: u64,
        journal: Arc<HomeJournal>,
    ) -> anyhow::Result<Prepared> {
        let (ports, planned) = self.plan(home, EPOCH_INCARNATIONS + epoch);
        let role = if home == self.raft.id() { Role::Own } else { Role::Guest };
        Ok(Prepared {
            standby: all.prepare(ports, role(journal.clone()))?,
            planned,
            epoch,
            journal,
        })
    }

    /// Reads the rest of a home's journal and starts serving the home, using the prepared standby
    /// if it matches.
    pub(super) async fn serve(
        &self,
        all: &BrokerHandle,
        home: &Home,
        journal: Arc<HomeJournal>,
        prepared: Option<Prepared>,
    ) -> anyhow::Result<Served> {
        let prepared = prepared.filter(|it| it.is_for(home.epoch, &journal));
        let is_in_step = prepared.is_some();
        all.metrics().home_standbys_used.add(is_in_step.into());
        let Prepared { standby, planned, .. } =
            prepared.map_or_else(|| self.prepare(all, home.id, home.epoch, journal), Ok)?;
        let gateway = (home.id == self.raft.id()).then(|| all.front());
        if gateway.is_none() {
            let attached = self.raft.state().sessions().attached_to(home.id).into_iter();
            planned.inherited.get_or_init(|| attached.map(|(id, epoch, _)| (id, epoch)).collect());
        }
        let broker = blocking(move || standby.serve()).await?;
        gateway.into_iter().for_each(|gateway| self.retire(gateway, Duration::ZERO));
        Ok(self.open(planned, broker, is_in_step).await)
    }

    /// Attaches the listeners to a gateway instance, which relays clients while the node's own home
    /// is served elsewhere.
    pub(super) async fn gateway(
        &self,
        all: &BrokerHandle,
        accepts_after: Duration,
    ) -> anyhow::Result<()> {
        let (all, ports) = (all.clone(), self.plan(NO_HOME, 0).0);
        let role = Role::Gateway { home: self.raft.id(), accepts_after };
        Ok(blocking(move || all.prepare(ports, role)?.serve()).await.map(drop)?)
    }

    /// Stops a broker instance in the background, after a delay.
    pub(super) fn retire(&self, broker: BrokerHandle, after: Duration) {
        let retiring = self.retiring.subscribe();
        self.runtime.spawn(async move {
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            broker.stop(RETIRE_LIMIT).await;
            drop(retiring);
        });
    }

    pub(super) async fn wait_for_retired(&self) {
        self.retiring.closed().await;
    }

    fn plan(&self, home: NodeId, incarnation: u64) -> (Ports, Planned) {
        let planned = Planned { home, fence: Fence::default(), inherited: Arc::default() };
        let raft =
            Arc::new(RaftPort { raft: self.raft.clone(), home, fence: planned.fence.clone() });
        let inherited = planned.inherited.clone();
        let peers = InstancePeers {
            raft: self.raft.clone(),
            router: self.router.clone(),
            runtime: self.runtime.clone(),
            port: self.peers.clone(),
            home,
            inherited,
        };
        let handover =
            HandoverPort { raft: self.raft.clone(), runtime: self.runtime.clone(), home };
        let ports = Ports {
            identity: Identity { node: home, name: self.name.clone(), incarnation },
            propose: raft.clone(),
            routes: raft.clone(),
            peers: Arc::new(peers),
            handover: Arc::new(handover),
            link_out: self.links.clone(),
            link_in: self.links.clone(),
            authenticate: self.access.clone(),
            authorize: self.access.clone(),
            retained: raft,
        };
        (ports, planned)
    }

    /// Registers a running broker instance, so that peers can send it messages and relayed clients.
    async fn open(&self, planned: Planned, broker: BrokerHandle, is_in_step: bool) -> Served {
        let Planned { home, fence, .. } = planned;
        let served = Served::new(broker.clone(), fence.clone());
        let (raft, runtime) = (self.raft.clone(), self.runtime.clone());
        DirectoryFollower { raft, home, broker, fence, runtime }
            .follow(self.lost_after, is_in_step, &self.supervisor)
            .await;
        self.router.start_serving(home, served.clone());
        served
    }
}
