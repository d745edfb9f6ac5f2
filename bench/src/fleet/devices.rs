//! What devices with TLS and passwords need from a cluster.

use std::net::SocketAddr;

use serde_json::json;

use super::{Fleet, agent, authorization};

impl Fleet {
    /// The address of each node's TLS listener.
    pub(crate) fn mqtt_tls(&self) -> Vec<SocketAddr> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|node| node.addresses.mqtt.get("ssl:default").copied()).collect()
    }

    /// Creates an MQTT user over REST.
    pub(crate) fn add_user(&self, name: &str, password: &str) -> anyhow::Result<()> {
        let url = self.url("/authentication/password_based:built_in_database/users");
        let request = agent().post(url).header("authorization", authorization());
        let mut response = request.send_json(json!({ "user_id": name, "password": password }))?;
        let text = response.body_mut().read_to_string()?;
        anyhow::ensure!(response.status() == 201, "user {name} was refused: {text}");
        Ok(())
    }
}
