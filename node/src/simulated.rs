//! A node for the simulation in `cluster-tests/sim`: Raft and the [`Services`], all on the caller's
//! runtime. It has no listeners and no HTTP server.

use std::time::Duration;

use bytes::Bytes;
use spanmq_api::{HomesInfo, LinkValues};
use spanmq_config::Inputs;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;
use spanmq_segment::DiskSpace;
use spanmq_session::codec::decode_message;
use spanmq_state::NodeId;
use spanmq_supervisor::Supervisor;
use tokio::runtime::Handle;

use crate::messaging::Messaging;
use crate::services::{Services, Sources};
use crate::validate::{self, Checked};
use crate::{housekeeping, seed, settings, watch};

/// A running node. Cheap to clone.
#[derive(Clone)]
pub struct SimulatedNode {
    pub raft: RaftNode,
    pub broker: BrokerHandle,
    services: Services,
}

impl SimulatedNode {
    /// Starts a node with the disk `space`, and waits until it serves its homes.
    ///
    /// # Errors
    /// As `spanmq start`.
    pub async fn start(inputs: &Inputs, space: DiskSpace) -> anyhow::Result<Self> {
        let Checked { loaded, access } = validate::read(inputs)?;
        let (config, supervisor) = (&loaded.config, &Supervisor::new(Handle::current()));
        let clock = watch::resume_clock(config);
        let raft = RaftNode::start_here(settings::raft(config)?).await?;
        let messaging = Messaging::new(raft.clone(), Handle::current());
        raft.ready().await.map_err(anyhow::Error::msg)?;
        watch::persist_clock(clock, &raft, supervisor);
        let services =
            Services::start(config, messaging, access, space, Sources::default()).await?;
        let broker = services.port.broker.clone();
        seed::put_limits(&raft, config).await;
        housekeeping::start(&raft, &broker, &services.port.access, config, supervisor);
        Ok(Self { raft, broker, services })
    }

    /// What `spanmq cluster homes` shows.
    pub async fn homes(&self) -> HomesInfo {
        self.services.port.homes.clone().status().await
    }

    /// This node's part of what `spanmq link show` shows, for each link.
    #[must_use]
    pub fn links(&self, with_metrics: bool) -> Vec<LinkValues> {
        spanmq_api::link_values(&*self.services.port, with_metrics)
    }

    /// Whether an MQTT link is connected from this node.
    #[must_use]
    pub fn holds_link(&self, link: &str) -> bool {
        self.services.port.linking.session(link).is_some()
    }

    /// The topics and payloads in this node's store of retained messages.
    #[must_use]
    pub fn retained(&self) -> Vec<(String, Bytes)> {
        let (state, now) = (self.raft.state(), spanmq_clock::Instant::now());
        let shards = std::iter::successors(Some(state.retained().shard(0)), |(_, next)| {
            Some(state.retained().shard((*next)?))
        });
        let decoded = shards.flat_map(|(values, _)| values).filter_map(|(topic, value)| {
            let message = decode_message(&value.message.read(), now, Duration::ZERO).ok()?;
            Some((topic.to_string(), Bytes::copy_from_slice(&message.payload)))
        });
        decoded.collect()
    }

    /// Moves a home of this node as the balancer does.
    pub fn request_move(&self, home: NodeId, to: NodeId) {
        self.services.port.homes.request_move(home, to);
    }

    /// Stops as on SIGTERM.
    pub async fn stop(&self) {
        self.services.stop(async {}).await;
    }
}
