//! The startup phase before a node serves clients: it may belong to no cluster yet, or its cluster
//! may have no majority. Meanwhile, a temporary HTTP server on the API's address reports the
//! reason.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use spanmq_access::{ApiKeyLine, Role, Secret};
use spanmq_api::ports::BoxFuture;
use spanmq_api::{ApiConfig, InitCluster, JoinCluster, Sockets, WaitingNode, serve_waiting};
use spanmq_cli::BootstrapKey;
use spanmq_config::Config;
use spanmq_mqtt::ServerCertificate;
use spanmq_port::JoinToken;
use spanmq_raft::{JoinError, Phase, RaftNode};

use crate::settings;
use crate::systemd;

/// A node that becomes ready within this time skips the temporary API and the "not serving yet"
/// message.
pub(crate) const QUIET_START: Duration = Duration::from_millis(500);
const JOIN_TIMEOUT_S: u64 = 60;
const KEY: &str = "data-folder";

/// Waits until the node is a cluster member and has the replicated state. Returns the API settings,
/// and the sockets of the temporary API if it was started. The sockets stay open so that no other
/// program can take their ports before the real API starts.
///
/// # Errors
/// The API cannot be set up, or the node cannot become a member.
pub(crate) async fn until_member(
    raft: &RaftNode,
    config: &Config,
    https: Option<Arc<ServerCertificate>>,
) -> anyhow::Result<(ApiConfig, Option<Sockets>)> {
    let api = settings::api(config, https)?;
    let path = BootstrapKey::path(&config.node.data_dir);
    // Remove any bootstrap API key file left by a killed process: its secret is no longer valid.
    let _ = std::fs::remove_file(&path);
    let mut ready = std::pin::pin!(raft.ready());
    if let Ok(ready) = tokio::time::timeout(QUIET_START, &mut ready).await {
        ready.map_err(anyhow::Error::msg)?;
        return Ok((api, None));
    }
    let secret = format!("{:032x}", rand::random::<u128>());
    let mut keys = spanmq_auth::api_keys(config)?;
    keys.push(ApiKeyLine {
        key: KEY.to_owned(),
        secret: secret.as_str().into(),
        role: Role::Administrator,
        scopes: None,
    });
    let cluster = config.cluster.name.as_str().to_owned();
    let node = PendingNode { raft: raft.clone(), cluster, keys };
    let why = node.waits_for();
    let sockets = bind(&api)?;
    let server = serve_waiting(&api, &sockets, Arc::new(node))?;
    let address = match (server.address, server.https_address) {
        (Some(http), _) => format!("http://{}", reachable(http)),
        (None, Some(https)) => format!("https://{}", reachable(https)),
        (None, None) => String::new(),
    };
    let bootstrap_key = BootstrapKey { api: address.clone(), key: KEY.to_owned(), secret };
    if let Err(error) = spanmq_segment::replace_file(&path, &serde_json::to_vec(&bootstrap_key)?) {
        let error = &error as &dyn std::error::Error;
        tracing::error!(
            error,
            "cannot write the bootstrap key, so `spanmq cluster init --data-dir DIR` will not find this node"
        );
    }
    tracing::info!(api = %address, %why, "not serving yet");
    systemd::ready(&format!("not serving yet: {why}"));
    let outcome = ready.await;
    let _ = std::fs::remove_file(&path);
    server.stop().await;
    outcome.map_err(anyhow::Error::msg)?;
    Ok((api, Some(sockets)))
}

pub(crate) fn bind(api: &ApiConfig) -> anyhow::Result<Sockets> {
    Sockets::bind(api).context("the API cannot listen on the address in `dashboard.listeners`")
}

/// Returns the address at which other members reach a listener bound to `address`, or `None` if
/// they cannot reach it.
pub(crate) fn seen_by_others(config: &Config, mut address: SocketAddr) -> Option<String> {
    let host = config.node.name.host();
    let here = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    if address.ip().is_unspecified() {
        return Some(match host.parse() {
            Ok(ip) => {
                address.set_ip(ip);
                address.to_string()
            }
            Err(_) => format!("{host}:{}", address.port()),
        });
    }
    (here || !address.ip().is_loopback()).then(|| address.to_string())
}

/// Replaces a wildcard IP with loopback, so that programs on this machine can connect to it.
fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    address
}

struct PendingNode {
    raft: RaftNode,
    cluster: String,
    keys: Vec<ApiKeyLine>,
}

impl WaitingNode for PendingNode {
    fn cluster_name(&self) -> String {
        self.cluster.clone()
    }

    fn waits_for(&self) -> String {
        let status = self.raft.status();
        if let Some(advice) = &status.election_advice {
            return advice.clone();
        }
        let text = match &*self.raft.phase().borrow() {
            Phase::Waiting => {
                "it belongs to no cluster; `spanmq cluster init` makes one, `spanmq cluster join HOST:PORT --join-token TOKEN` joins one"
            }
            Phase::Joining => {
                "no node in --join has admitted it yet; if there is no cluster, run `spanmq cluster init` on one of them"
            }
            Phase::Member if status.has_quorum() => {
                "it has not got the latest changes and the time from its leader yet"
            }
            Phase::Member => "no majority of its cluster answers",
            Phase::Removed => "it was removed from its cluster",
            Phase::Failed(_) => "it could not join its cluster; see its log",
        };
        text.to_owned()
    }

    fn is_administrator(&self, key: &str, secret: &str) -> bool {
        let known = self.keys.iter().find(|known| known.key == key);
        known.is_some_and(|known| {
            known.role == Role::Administrator
                && known.scopes.is_none()
                && known.secret == Secret::new(secret)
        })
    }

    fn init(&self, request: InitCluster) -> BoxFuture<Result<(), String>> {
        let raft = self.raft.clone();
        Box::pin(async move { raft.init_cluster(request.alone).await.map_err(sentence) })
    }

    fn join(&self, request: JoinCluster) -> BoxFuture<Result<(), String>> {
        let raft = self.raft.clone();
        Box::pin(async move {
            let token = request.token.map(|text| JoinToken::parse(&text)).transpose();
            let token = token.map_err(|error| format!("Field token: {error}"))?;
            if request.seeds.is_empty() {
                return Err("Field seeds: name the cluster port of a member, HOST:PORT".to_owned());
            }
            let limit = Duration::from_secs(request.timeout.unwrap_or(JOIN_TIMEOUT_S));
            raft.join_cluster(request.seeds, token, limit).await.map_err(sentence)
        })
    }
}

fn sentence(error: JoinError) -> String {
    format!("{:#}", anyhow::Error::from(error))
}
