//! A node for the simulation in `cluster-tests/sim`: Raft, the broker, its homes and the queues to
//! peers, all on the caller's runtime. It has no listeners, links or API.

use std::sync::Arc;

use spanmq_api::HomesInfo;
use spanmq_config::Inputs;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_segment::DiskSpace;
use spanmq_state::NodeId;
use spanmq_supervisor::Supervisor;
use tokio::runtime::Handle;

use crate::homes::Homes;
use crate::messaging::{Messaging, Started};
use crate::start::STOP_LIMIT;
use crate::validate::{self, Checked};
use crate::wiring::links::LinkingSlot;
use crate::{housekeeping, seed, settings};

/// A running node. Cheap to clone.
#[derive(Clone)]
pub struct SimulatedNode {
    pub raft: RaftNode,
    pub broker: BrokerHandle,
    homes: Arc<Homes>,
}

impl SimulatedNode {
    /// Starts a node with the disk `space`, and waits until it serves its homes.
    ///
    /// # Errors
    /// As `spanmq start`.
    pub async fn start(inputs: &Inputs, space: DiskSpace) -> anyhow::Result<Self> {
        let Checked { loaded, access } = validate::read(inputs)?;
        let (config, runtime) = (&loaded.config, Handle::current());
        let raft = RaftNode::start_here(settings::raft(config)?).await?;
        let messaging = Messaging::new(raft.clone(), runtime.clone());
        raft.ready().await.map_err(anyhow::Error::msg)?;
        let Started { homes, links, .. } =
            messaging.start(config, &access, space, LinkingSlot::default()).await?;
        links.open();
        seed::put_limits(&raft, config).await;
        housekeeping::start(&raft, &homes.broker, &access, config, &Supervisor::new(runtime));
        Ok(Self { raft, broker: homes.broker.clone(), homes })
    }

    /// What `spanmq cluster homes` shows.
    pub async fn homes(&self) -> HomesInfo {
        self.homes.clone().status().await
    }

    /// Moves a home of this node as the balancer does.
    pub fn request_move(&self, home: NodeId, to: NodeId) {
        self.homes.request_move(home, to);
    }

    /// Stops as on SIGTERM.
    pub async fn stop(&self) {
        self.homes.leave(STOP_LIMIT).await;
        self.homes.stop(STOP_LIMIT).await;
        self.raft.shutdown().await;
    }
}
