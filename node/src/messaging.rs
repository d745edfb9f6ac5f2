//! Starts the parts of a node that store messages and move them within the cluster: the broker, its
//! homes and the queues to peers. They need Raft, but neither links nor the API.

use std::sync::Arc;

use spanmq_auth::{Access, AccessPort};
use spanmq_config::{Config, Durability, SessionOverflow};
use spanmq_forward::Overflow;
use spanmq_raft::RaftNode;
use spanmq_segment::DiskSpace;
use spanmq_supervisor::Supervisor;
use spanmq_transport::{BrokerSlot, HomeRouter, Parts, PeerPort};
use tokio::runtime::Handle;

use crate::homes::{Homes, Launcher};
use crate::isolation::{self, Verdict};
use crate::query_kind::QueryKind;
use crate::sessions::event_order::EventOrder;
use crate::sessions::placer::Placer;
use crate::sessions::{countdown, migration, old_queues};
use crate::wiring::links::{LinkPort, LinkingSlot};
use crate::wiring::retained_writes;

pub(crate) struct Messaging {
    pub(crate) raft: RaftNode,
    pub(crate) runtime: Handle,
    broker: BrokerSlot,
}

/// The parts that [`Messaging::start`] has started.
pub(crate) struct Started {
    pub(crate) homes: Arc<Homes>,
    pub(crate) peers: Arc<PeerPort>,
    /// Holds the traffic of links until it is opened.
    pub(crate) links: Arc<LinkPort>,
    pub(crate) isolation: Arc<Verdict>,
}

impl Messaging {
    /// Answers the queries of peers from now on, even while the node waits for its cluster.
    pub(crate) fn new(raft: RaftNode, runtime: Handle) -> Self {
        let broker = BrokerSlot::default();
        old_queues::serve(&raft, &broker);
        countdown::serve(&raft, &broker);
        isolation::serve(&raft);
        Self { raft, runtime, broker }
    }

    /// Starts the broker of a member, and waits until it serves its homes.
    ///
    /// # Errors
    /// A listener cannot be opened, or a spool or a journal without another copy cannot be read.
    pub(crate) async fn start(
        self,
        config: &Config,
        access: &Arc<Access>,
        space: DiskSpace,
        linking: LinkingSlot,
    ) -> anyhow::Result<Started> {
        let (raft, supervisor) = (&self.raft, Supervisor::new(self.runtime.clone()));
        let links = Arc::new(LinkPort::new(linking, raft));
        access.catch_up(raft);
        access.share_passwords(raft, QueryKind::VerifiedPasswords.into(), &supervisor).await;
        let name = Arc::<str>::from(config.node.name.as_str());
        let router = HomeRouter::new(raft.clone(), name.clone());
        let peers = self.peers(config, &router, &space)?;
        let last_subscribe = retained_writes::LastSubscribe::default();
        let isolation = Arc::<Verdict>::default();
        let launcher = Launcher {
            upgrading: migration::Marker::new(&config.node.data_dir),
            peers: peers.clone(),
            placer: Arc::new(Placer::new(raft.clone(), router.clone(), space.clone(), config)),
            events: EventOrder::start(raft.clone(), router.clone(), links.clone()),
            raft: raft.clone(),
            name,
            router,
            links: links.clone(),
            access: Arc::new(AccessPort::new(access.clone(), raft.clone())),
            space,
            lost_after: config.cluster.lost_after,
            isolation: isolation.clone(),
            last_subscribe: last_subscribe.clone(),
            runtime: self.runtime.clone(),
            supervisor: supervisor.clone(),
            retiring: Default::default(),
        };
        let homes = Homes::start(config, launcher).await?;
        self.broker.get_or_init(|| homes.broker.clone());
        retained_writes::follow(raft, &homes.broker, &last_subscribe, &supervisor);
        access.follow(raft, &homes.broker, &supervisor);
        isolation::watch(&isolation, (raft, &homes.broker), config, &supervisor);
        Ok(Started { homes, peers, links, isolation })
    }

    fn peers(
        &self,
        config: &Config,
        router: &Arc<HomeRouter>,
        space: &DiskSpace,
    ) -> anyhow::Result<Arc<PeerPort>> {
        let parts = Parts {
            raft: self.raft.clone(),
            router: router.clone(),
            broker: self.broker.clone(),
            supervisor: Supervisor::new(self.runtime.clone()),
            fsync: config.durability == Durability::LocalFsync,
            space: space.clone(),
            fixed_bytes: config.limits.peer_spool.map(|it| it.0.try_into().unwrap_or(usize::MAX)),
            overflow: match config.limits.session_overflow {
                SessionOverflow::DropOldest => Overflow::DropOldest,
                SessionOverflow::DropNewest => Overflow::Refuse,
            },
        };
        Ok(PeerPort::new(parts, &config.node.data_dir)?)
    }
}
