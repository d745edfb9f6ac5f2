//! The HTTP server.

pub(crate) mod compress;
pub(crate) mod dashboard;
pub(crate) mod openapi;
mod path_name;
pub(crate) mod sampler;
mod sockets;
pub(crate) mod viewer;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use actix_web::middleware::{NormalizePath, TrailingSlash, from_fn};
use actix_web::{App, HttpServer, web};
use spanmq_supervisor::restarting;

use crate::auth;
use crate::config::ApiConfig;
use crate::error::ApiError;
use crate::handlers::access::Oidc;
use crate::handlers::console::Console;
use crate::handlers::live::Live;
use crate::paths::BASE;
use crate::ports::Node;
use crate::shared::Shared;
use crate::stale::{self, Freshness};

pub use sockets::Sockets;

/// A running server.
pub struct Api {
    /// The bound address of the HTTP listener, if enabled.
    pub address: Option<SocketAddr>,
    /// The bound address of the HTTPS listener, if enabled.
    pub https_address: Option<SocketAddr>,
    pub(crate) handle: ServerHandle,
}

impl Api {
    /// Stops the server, waiting at most one second for running requests.
    pub async fn stop(&self) {
        let _ = tokio::time::timeout(Duration::from_secs(1), self.handle.stop(true)).await;
    }
}

/// Runs a server on the given sockets and evaluates to `io::Result<Api>`. It is a macro because
/// actix-web does not export the types needed to name a server's type.
macro_rules! listen {
    ($server:expr, $config:expr, $sockets:expr) => {{
        let (server, config, sockets) = ($server, $config, $sockets);
        let server = server.workers(config.workers.max(1)).disable_signals();
        let server = match sockets.http {
            Some(socket) => server.listen(socket)?,
            None => server,
        };
        let address = server.addrs().first().copied();
        let server = match config.https.as_ref().zip(sockets.https) {
            Some((https, socket)) => server
                .tls_handshake_timeout(https.handshake_timeout)
                .listen_rustls_0_23(socket, (*https.tls).clone())?,
            None => server,
        };
        let https_address = config.https.as_ref().and_then(|_| server.addrs().last().copied());
        let server = server.run();
        let handle = server.handle();
        actix_web::rt::spawn(server);
        Ok($crate::server::Api { address, https_address, handle })
    }};
}
pub(crate) use listen;

/// Starts the API server. Its workers run on their own threads, and its control tasks on the
/// current actix system.
///
/// # Errors
/// If a socket cannot be used.
pub fn serve(config: ApiConfig, sockets: Sockets, node: Arc<dyn Node>) -> std::io::Result<Api> {
    let (body_bytes_max, listening) = (config.body_bytes_max, config.clone());
    let freshness = Arc::<Freshness>::default();
    let (watched, member, sampled) = (freshness.clone(), node.clone(), Arc::downgrade(&node));
    actix_web::rt::spawn(restarting("API freshness", move || {
        stale::watch(watched.clone(), member.clone())
    }));
    actix_web::rt::spawn(restarting("metrics history", move || sampler::record(sampled.clone())));
    let (console, live) = (web::Data::new(Console::default()), web::Data::new(Live::default()));
    let oidc = web::Data::new(config.oidc.clone().map(Oidc::new));
    let shared = web::Data::new(Shared::new(node, config, freshness));
    let server =
        HttpServer::new(move || {
            App::new()
                .app_data(shared.clone())
                .app_data(console.clone())
                .app_data(live.clone())
                .app_data(oidc.clone())
                .app_data(web::PayloadConfig::new(body_bytes_max))
                .app_data(web::QueryConfig::default().error_handler(|error, _| {
                    ApiError::bad_request(format!("Query: {error}")).into()
                }))
                .wrap(from_fn(crate::partial::name_missing_nodes))
                .wrap(from_fn(auth::guard))
                .wrap(from_fn(path_name::resolve))
                // Merge repeated slashes before authentication (the last middleware runs first).
                // They occur when a reverse proxy replaces a prefix such as `/mq` with `/`, which
                // turns `/mq/api` into `//api`.
                .wrap(NormalizePath::new(TrailingSlash::MergeOnly))
                .service(web::scope(BASE).configure(|config| {
                    openapi::table().install(config, body_bytes_max);
                    #[cfg(feature = "testing")]
                    crate::handlers::debug::install(config);
                }))
                .route("/status", web::get().to(crate::handlers::health::public_status))
                .default_service(web::to(dashboard::page_or_unknown))
        });
    listen!(server, &listening, sockets)
}
