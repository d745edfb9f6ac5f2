//! Starts the broker, adds and removes its homes, and connects both to the rest of the node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_auth::AccessPort;
use spanmq_config::Config;
use spanmq_host::blocking;
use spanmq_mqtt::ports::{HomePorts, Identity, Ports};
use spanmq_mqtt::{Broker, BrokerHandle, HomeHandle, HomeJournal, Standby};
use spanmq_raft::RaftNode;
use spanmq_segment::DiskSpace;
use spanmq_state::{Home, Incarnation, NodeId};
use spanmq_supervisor::Supervisor;
use spanmq_transport::{HomeRouter, PeerPort, Served};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::sessions::directory::{DirectoryFollower, Origin};
use crate::sessions::event_order::EventOrder;
use crate::sessions::placer::Placer;
use crate::sessions::presence::FormerPrimary;
use crate::settings;
use crate::wiring::broker::{HomeDirectory, RaftPort};
use crate::wiring::links::LinkPort;
use crate::wiring::peers::{FormerPort, Inherited, NodePeers};
use crate::wiring::retained_writes::LastSubscribe;

/// How long a stopping home waits for its clients to disconnect.
const RETIRE_LIMIT: Duration = Duration::from_secs(3);

/// The node components that the broker and its homes use.
pub(crate) struct Launcher {
    pub(crate) raft: RaftNode,
    pub(crate) name: Arc<str>,
    pub(crate) router: Arc<HomeRouter>,
    pub(crate) peers: Arc<PeerPort>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) events: Arc<EventOrder>,
    pub(crate) links: Arc<LinkPort>,
    pub(crate) access: Arc<AccessPort>,
    pub(crate) space: DiskSpace,
    pub(crate) lost_after: Duration,
    pub(crate) isolation: Arc<crate::isolation::Verdict>,
    pub(crate) last_subscribe: LastSubscribe,
    pub(crate) upgrading: crate::sessions::migration::Marker,
    pub(crate) runtime: Handle,
    pub(crate) supervisor: Supervisor,
    /// Lets the node wait for stopping homes: each holds a receiver until it has
    /// stopped.
    pub(crate) retiring: watch::Sender<()>,
}

/// A standby that has loaded a home in advance, so that it can quickly begin to serve it. It is valid
/// only for this epoch and this journal of the home.
pub(super) struct Prepared {
    pub(super) standby: Standby,
    inherited: Inherited,
    epoch: u64,
    journal: Arc<HomeJournal>,
}

impl Prepared {
    pub(super) fn is_for(&self, epoch: u64, journal: &Arc<HomeJournal>) -> bool {
        self.epoch == epoch && Arc::ptr_eq(&self.journal, journal)
    }
}

impl Launcher {
    /// Opens the listeners, and starts the broker without any home.
    pub(super) fn start(&self, config: &Config) -> anyhow::Result<BrokerHandle> {
        let mut settings = settings::broker(config)?;
        settings.store.space = self.space.clone();
        if spanmq_host::is_simulated() {
            return Ok(Broker::start(settings, self.ports())?);
        }
        let gauge = settings.connections.memory_is_high.clone();
        crate::watch::limit_memory(config, &gauge, &self.space);
        let broker = Broker::start(settings, self.ports())?;
        crate::watch::watch_memory(config, gauge, self.space.clone(), broker.metrics());
        Ok(broker)
    }

    /// Starts a standby for a home.
    pub(super) fn prepare(
        &self,
        all: &BrokerHandle,
        home: NodeId,
        epoch: u64,
        journal: Arc<HomeJournal>,
    ) -> Prepared {
        let (raft, inherited) = (self.raft.clone(), Inherited::default());
        let former = FormerPort {
            raft: raft.clone(),
            router: self.router.clone(),
            runtime: self.runtime.clone(),
            events: self.events.clone(),
            home,
            inherited: inherited.clone(),
        };
        let (directory, former) = (Arc::new(HomeDirectory { raft, home }), Arc::new(former));
        let ports = HomePorts { id: home, epoch, directory, former };
        Prepared { standby: all.prepare(ports, journal.clone()), inherited, epoch, journal }
    }

    /// Reads the rest of a home's journal and starts the home, not yet open, using the prepared standby
    /// if it matches. `former` is the previous primary and its incarnation, if it was another node.
    pub(super) async fn serve(
        &self,
        all: &BrokerHandle,
        (home, former): (&Home, Option<(NodeId, Incarnation)>),
        journal: Arc<HomeJournal>,
        prepared: Option<Prepared>,
    ) -> anyhow::Result<Served> {
        let prepared = prepared.filter(|it| it.is_for(home.epoch, &journal));
        let origin = if prepared.is_some() { Origin::Standby } else { Origin::Journal };
        all.metrics().home_standbys_used.add(prepared.is_some().into());
        let Prepared { standby, inherited, journal, .. } =
            prepared.unwrap_or_else(|| self.prepare(all, home.id, home.epoch, journal));
        // A node that gets its first home back has restarted, which ends the wait for its clients.
        let former = former.filter(|_| home.id != self.raft.id());
        let (id, has_mirrors, raft) = (home.id, home.has_mirrors(), self.raft.clone());
        let (loading, connections) = blocking(move || {
            let attached = raft.scan_sessions(|it| it.attached_to(id)).into_iter();
            let connections: HashMap<_, _> = attached.map(|(id, epoch, _)| (id, epoch)).collect();
            inherited.get_or_init(|| former.map(|_| connections.clone()).unwrap_or_default());
            standby.serve(has_mirrors).map(|loading| (loading, Arc::new(connections)))
        })
        .await?;
        let handle = loading.await?;
        let served = Served::new(handle.clone(), home.epoch);
        let (raft, runtime) = (self.raft.clone(), self.runtime.clone());
        let former = FormerPrimary {
            connections,
            run: former,
            left_at: Instant::now(),
            lost_after: self.lost_after,
        };
        let upgrading = (id == raft.id()).then(|| self.upgrading.clone());
        DirectoryFollower { raft, home: id, handle, journal, upgrading, runtime }
            .follow(origin, former, &self.supervisor)
            .await;
        Ok(served)
    }

    /// Stops a home in the background, after a delay.
    pub(super) fn retire(&self, home: HomeHandle, after: Duration) {
        let retiring = self.retiring.subscribe();
        self.runtime.spawn(async move {
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            home.stop(RETIRE_LIMIT).await;
            drop(retiring);
        });
    }

    pub(super) async fn wait_for_retired(&self) {
        self.retiring.closed().await;
    }

    fn ports(&self) -> Ports {
        let raft = Arc::new(RaftPort {
            raft: self.raft.clone(),
            isolation: self.isolation.clone(),
            last_subscribe: self.last_subscribe.clone(),
        });
        let (router, port, placer) = (self.router.clone(), self.peers.clone(), self.placer.clone());
        Ports {
            identity: Identity { node: self.raft.id(), name: self.name.clone() },
            propose: raft.clone(),
            routes: raft.clone(),
            peers: Arc::new(NodePeers { router, port, placer }),
            link_out: self.links.clone(),
            link_in: self.links.clone(),
            authenticate: self.access.clone(),
            authorize: self.access.clone(),
            retained: raft,
        }
    }
}
