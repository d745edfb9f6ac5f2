//! A client for a cluster's management API that falls back to other nodes.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::layout::{Layout, NodeIndex};

/// Timeout of a read, after which the next node is tried. Queries between nodes time out after 5 s.
const READ_LIMIT: Duration = Duration::from_secs(6);
/// Timeout of a request that changes a link. A node responds only after the link has connected and
/// the node has queried its peers.
const CHANGE_LIMIT: Duration = Duration::from_secs(30);

pub(crate) struct Rest {
    agent: ureq::Agent,
    authorization: String,
    ports: Vec<u16>,
}

impl Rest {
    /// Creates a client that tries `first` before the other nodes of its cluster.
    pub(crate) fn new(layout: &Layout, first: NodeIndex) -> Self {
        let login = STANDARD.encode(format!("demo:{}", layout.password));
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(READ_LIMIT))
            // The nodes are on loopback, so ignore any proxy set in the environment.
            .proxy(None)
            .http_status_as_error(false)
            .build()
            .into();
        let mut ports = layout.api[first.cluster].to_vec();
        ports.rotate_left(first.node);
        Self { agent, authorization: format!("Basic {login}"), ports }
    }

    /// Sends a GET to each node in turn, and returns the first response.
    pub(crate) fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.first_response(path, |url| {
            self.agent.get(url).header("authorization", &self.authorization).call()
        })
    }

    /// Sends a POST to each node in turn, and returns the first response.
    pub(crate) fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.first_response(path, |url| {
            let request = self.agent.post(url).header("authorization", &self.authorization);
            request.config().timeout_global(Some(CHANGE_LIMIT)).build().send_json(body)
        })
    }

    fn first_response(
        &self,
        path: &str,
        send: impl Fn(String) -> Result<ureq::http::Response<ureq::Body>, ureq::Error>,
    ) -> anyhow::Result<Value> {
        let mut failure = anyhow::anyhow!("no node");
        for port in &self.ports {
            match send(format!("http://127.0.0.1:{port}/api/v5{path}")) {
                Ok(mut response) => {
                    let status = response.status();
                    anyhow::ensure!(status.is_success(), "{path}: {status}");
                    return Ok(response.body_mut().read_json()?);
                }
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }

    /// Sends a PUT to the first node, and returns the status and body.
    pub(crate) fn put(&self, path: &str, body: &Value) -> anyhow::Result<(u16, String)> {
        let url = format!("http://127.0.0.1:{}/api/v5{path}", self.ports[0]);
        let request = self.agent.put(url).header("authorization", &self.authorization);
        let request = request.config().timeout_global(Some(CHANGE_LIMIT)).build();
        let mut response = request.send_json(body)?;
        Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
    }
}
