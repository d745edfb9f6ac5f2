//! Reports the node's listen addresses to the cluster, and in `addresses.json` for scripts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use spanmq_api::Api;
use spanmq_config::Config;
use spanmq_mqtt::BrokerHandle;
use spanmq_raft::RaftNode;

use crate::bootstrap::seen_by_others;

#[derive(Clone, Serialize)]
pub(crate) struct Addresses {
    pub(crate) mqtt: BTreeMap<String, SocketAddr>,
    pub(crate) api: Option<SocketAddr>,
    pub(crate) api_https: Option<SocketAddr>,
    pub(crate) cluster: String,
}

pub(crate) struct Announcer {
    config: Config,
    raft: RaftNode,
    broker: BrokerHandle,
    /// `None` until the node is ready, because scripts take the file as a sign of that.
    announced: Mutex<Option<Addresses>>,
}

impl Announcer {
    pub(crate) fn new(config: &Config, raft: &RaftNode, broker: &BrokerHandle) -> Arc<Self> {
        let (config, raft, broker) = (config.clone(), raft.clone(), broker.clone());
        Arc::new(Self { config, raft, broker, announced: Mutex::default() })
    }

    /// Announces the addresses of a node that has become ready, and returns them.
    pub(crate) fn ready(&self, api: &Api) -> Addresses {
        let mut announced = self.announced.lock();
        let addresses = announced.insert(Addresses {
            mqtt: BTreeMap::new(),
            api: api.address,
            api_https: api.https_address,
            cluster: self.raft.cluster_addr(),
        });
        self.announce(addresses);
        addresses.clone()
    }

    /// Announces a change of the MQTT listeners. Blocks.
    pub(crate) fn update(&self) {
        if let Some(addresses) = &mut *self.announced.lock() {
            self.announce(addresses);
        }
    }

    fn announce(&self, addresses: &mut Addresses) {
        let bound = self.broker.bound();
        addresses.mqtt = bound.iter().map(|it| (it.name.to_string(), it.address)).collect();
        let text = serde_json::to_vec_pretty(addresses).expect("the keys are strings");
        let file = self.config.node.data_dir.join("addresses.json");
        if let Err(error) = spanmq_segment::replace_file(&file, &text) {
            let error = &error as &dyn std::error::Error;
            tracing::error!(
                error,
                "cannot write addresses.json, so scripts will not find this node"
            );
        }
        let seen = |address| seen_by_others(&self.config, address);
        let mqtt = bound.iter().filter_map(|listener| {
            Some(format!("{}://{}", listener.transport, seen(listener.address)?))
        });
        let api = addresses.api.or(addresses.api_https);
        self.raft.announce(|announced| {
            announced.api_addr = api.and_then(seen).unwrap_or_default();
            announced.mqtt_addrs = mqtt.collect();
        });
    }
}
