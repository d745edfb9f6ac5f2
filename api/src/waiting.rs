//! The minimal API of a node that has no cluster yet, or cannot reach its cluster: liveness, the
//! reason why it is not ready, `cluster init` and `cluster join`.
//!
//! No users exist at this stage. Callers authenticate with a key from the bootstrap file, or with
//! credentials that require read access to the node's data folder.

use std::sync::Arc;

use actix_web::http::header::AUTHORIZATION;
use actix_web::{App, HttpRequest, HttpResponse, HttpServer, web};
use base64::Engine as _;
use spanmq_api_model::{InitCluster, InitClusterAnswer, JoinCluster, Readiness, ReadyQuery};

use crate::body::Body;
use crate::config::ApiConfig;
use crate::error::{ApiError, ApiResult};
use crate::paths::BASE;
use crate::ports::BoxFuture;
use crate::server::{Api, Sockets, listen};

/// A node that is still waiting for a cluster and does not serve clients yet.
pub trait WaitingNode: Send + Sync + 'static {
    /// The cluster's name (`cluster.name`).
    fn cluster_name(&self) -> String;
    /// Describes what the node is waiting for.
    fn waits_for(&self) -> String;
    /// Whether these are the credentials of an administrator.
    fn is_administrator(&self, key: &str, secret: &str) -> bool;
    /// Bootstraps a new cluster with this node as its first member.
    fn init(&self, request: InitCluster) -> BoxFuture<Result<(), String>>;
    /// Joins an existing cluster.
    fn join(&self, request: JoinCluster) -> BoxFuture<Result<(), String>>;
}

type Node = web::Data<Arc<dyn WaitingNode>>;

/// Starts the minimal API on the sockets of the full API. Stop it before starting the full API.
///
/// # Errors
/// If a socket cannot be used.
pub fn serve_waiting(
    config: &ApiConfig,
    sockets: &Sockets,
    node: Arc<dyn WaitingNode>,
) -> std::io::Result<Api> {
    let node = web::Data::new(node);
    let server = HttpServer::new(move || {
        App::new()
            .app_data(node.clone())
            .service(
                web::scope(BASE)
                    .route("/livez", web::get().to(async || "ok"))
                    .route("/readyz", web::get().to(ready))
                    .route("/cluster/init", web::post().to(init))
                    .route("/cluster/join", web::post().to(join)),
            )
            .default_service(web::to(not_ready))
    });
    listen!(server, ApiConfig { workers: 1, ..config.clone() }, sockets.try_clone()?)
}

async fn ready(node: Node, query: web::Query<ReadyQuery>) -> HttpResponse {
    let why = node.waits_for();
    let mut response = HttpResponse::ServiceUnavailable();
    if query.verbose.is_none() {
        return response.content_type("text/plain; charset=utf-8").body(why);
    }
    response.json(Readiness { ready: false, checks: [("serving".to_owned(), why)].into() })
}

async fn not_ready(node: Node) -> ApiResult<HttpResponse> {
    Err(ApiError::unavailable(format!("This node does not serve yet: {}", node.waits_for())))
}

async fn init(
    node: Node,
    request: HttpRequest,
    Body(wanted): Body<InitCluster>,
) -> ApiResult<HttpResponse> {
    let who = administrator(&node, &request)?;
    tracing::info!(who, alone = wanted.alone, "audit: cluster init");
    node.init(wanted).await.map_err(|why| ApiError::new(409, "CONFLICT", why))?;
    Ok(HttpResponse::Ok().json(InitClusterAnswer { cluster: node.cluster_name(), founded: true }))
}

async fn join(
    node: Node,
    request: HttpRequest,
    Body(wanted): Body<JoinCluster>,
) -> ApiResult<HttpResponse> {
    let who = administrator(&node, &request)?;
    tracing::info!(who, seeds = ?wanted.seeds, "audit: cluster join");
    node.join(wanted).await.map_err(|why| ApiError::new(409, "CONFLICT", why))?;
    Ok(HttpResponse::NoContent().finish())
}

fn administrator(node: &Node, request: &HttpRequest) -> ApiResult<String> {
    let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let text = header.and_then(|text| text.strip_prefix("Basic "));
    let text = text.and_then(|text| base64::engine::general_purpose::STANDARD.decode(text).ok());
    let text = text.and_then(|bytes| String::from_utf8(bytes).ok());
    let pair = text.as_deref().and_then(|text| text.split_once(':'));
    match pair {
        Some((key, secret)) if node.is_administrator(key, secret) => Ok(key.to_owned()),
        _ => Err(ApiError::new(
            401,
            "BAD_API_KEY_OR_SECRET",
            "This node has no users yet: use a key of `api_key.bootstrap_file`, or run `spanmq \
             cluster init --data-dir DIR` where the node runs",
        )),
    }
}
