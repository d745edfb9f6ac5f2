//! Opens, changes and closes the MQTT listeners, and gives the rest of the node access to them.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use mio::net::TcpListener;
use parking_lot::Mutex;
use spanmq_session::Limits;
use tokio::sync::watch;

use super::threads::Spawner;
use super::{BoundListener, BrokerHandle, StartError};
use crate::config::ListenerConfig;
use crate::connection::accept::accept;
use crate::net::bind;
use crate::net::certificate::ServerCertificate;
use crate::net::listener::{Gate, ListenerState};
use crate::net::revocation::Revocation;
use crate::net::tls::Acceptor;
use crate::worker::shared::Shared;

/// The open listeners of a node.
#[derive(Default)]
pub(super) struct Listeners {
    pub(super) gate: Arc<Gate>,
    open: Mutex<Vec<Open>>,
}

/// An open listener. Dropping its last clone ends the task that accepts its connections.
#[derive(Clone)]
struct Open {
    /// The address in the configuration, whose port may be 0.
    configured: SocketAddr,
    /// The accepting task owns the socket.
    socket: Weak<TcpListener>,
    state: watch::Sender<Arc<ListenerState>>,
}

/// A listener that is ready to replace the one with its name, if there is one.
pub(super) struct Prepared {
    configured: SocketAddr,
    socket: Socket,
    state: Arc<ListenerState>,
}

enum Socket {
    Kept(Open),
    New(TcpListener),
}

/// What remains to be done after the listeners were replaced.
#[derive(Default)]
pub(super) struct Replaced {
    /// Whether open connections have to be updated or closed.
    pub(super) affects_clients: bool,
    pub(super) closing: Vec<Weak<TcpListener>>,
}

impl Open {
    fn state(&self) -> Arc<ListenerState> {
        self.state.borrow().clone()
    }

    fn has_socket_for(&self, wanted: &ListenerConfig) -> bool {
        let own = &self.state().config;
        own.name == wanted.name && [self.configured, own.bind].contains(&wanted.bind)
    }
}

impl Listeners {
    /// Loads the files of the `wanted` listeners, and binds the sockets that are not open yet.
    pub(super) fn prepare(
        &self,
        wanted: &[ListenerConfig],
        limits: &Limits,
    ) -> Result<Vec<Prepared>, StartError> {
        let open = self.open.lock().clone();
        let closing = open.iter().filter(|old| !wanted.iter().any(|new| old.has_socket_for(new)));
        let closing: Vec<_> = closing.filter_map(|old| old.socket.upgrade()).collect();
        let prepare = |config: &ListenerConfig| {
            let (name, address) = (&config.name, config.bind);
            let previous = open.iter().find(|old| old.state().config.name == *name);
            let old = previous.map(Open::state);
            let old_tls = old.as_ref().and_then(|old| old.tls.as_ref());
            let tls = config.transport.tls().map(|tls| Acceptor::load(tls, old_tls)).transpose();
            let tls = tls.map_err(|source| StartError::Tls { listener: name.clone(), source })?;
            let (bind, socket) = match previous.filter(|old| old.has_socket_for(config)) {
                Some(kept) => (kept.state().config.bind, Socket::Kept(kept.clone())),
                None => bind::listen(config, &closing)
                    .and_then(|socket| Ok((socket.local_addr()?, Socket::New(socket))))
                    .map_err(|source| StartError::Bind {
                        listener: name.clone(),
                        address,
                        source,
                    })?,
            };
            let config = ListenerConfig { bind, ..config.clone() };
            let state = match old {
                Some(old) => old.successor(config, tls),
                None => ListenerState::new(config, tls, limits),
            };
            Ok(Prepared { configured: address, socket, state: Arc::new(state) })
        };
        wanted.iter().map(prepare).collect()
    }

    /// Makes `prepared` the open listeners.
    pub(super) fn replace(
        &self,
        prepared: Vec<Prepared>,
        system: &Spawner,
        shared: &Arc<Shared>,
    ) -> Replaced {
        let (mut open, mut replaced) = (self.open.lock(), Replaced::default());
        for old in open.iter() {
            let state = old.state();
            let new = prepared.iter().find(|new| new.state.config.name == state.config.name);
            if new.is_none_or(|new| matches!(new.socket, Socket::New(_))) {
                replaced.closing.push(old.socket.clone());
            }
            let next = new.map(|new| &*new.state);
            replaced.affects_clients |= state.retire(next);
            log_change(&state, next);
        }
        *open = prepared.into_iter().map(|new| self.start(new, system, shared)).collect();
        replaced
    }

    fn start(&self, prepared: Prepared, system: &Spawner, shared: &Arc<Shared>) -> Open {
        let Prepared { configured, socket, state } = prepared;
        let (listener, address) = (&state.config.name, state.config.bind);
        let socket = match socket {
            Socket::New(socket) => Arc::new(socket),
            Socket::Kept(open) => {
                if let Some(socket) = open.socket.upgrade()
                    && let Err(error) = bind::update(&socket, &state.config)
                {
                    tracing::warn!(%listener, %error, "the listener keeps its previous tcp_options");
                }
                open.state.send_replace(state);
                return Open { configured, ..open };
            }
        };
        tracing::info!(%listener, %address, "listening");
        let (state, versions) = watch::channel(state);
        let open = Open { configured, socket: Arc::downgrade(&socket), state };
        let (shared, gate, mut removed) = (shared.clone(), self.gate.clone(), versions.clone());
        system.spawn("the task that accepts clients", || async move {
            tokio::select! {
                biased;
                () = shared.stop.begun() => {}
                () = async { while removed.changed().await.is_ok() {} } => {}
                () = accept(shared.clone(), gate, versions, socket) => {}
            }
        });
        open
    }

    fn states(&self) -> impl Iterator<Item = Arc<ListenerState>> + use<> {
        Vec::from_iter(self.open.lock().iter().map(Open::state)).into_iter()
    }
}

fn log_change(old: &ListenerState, new: Option<&ListenerState>) {
    let (listener, connections) = (&old.config.name, old.connections());
    let Some(new) = new else {
        return tracing::info!(%listener, connections, "listener removed; its connections close");
    };
    if old.is_dismissed() {
        tracing::info!(%listener, connections, "listener changed; its clients must reconnect");
    }
    if let Some((old, new)) = old.tls.as_ref().zip(new.tls.as_ref())
        && old.certificate().chain() != new.certificate().chain()
    {
        let file = new.certificate().file().display().to_string();
        tracing::info!(file, "certificate renewed");
    }
}

impl BrokerHandle {
    /// The bound listeners and their addresses.
    #[must_use]
    pub fn bound(&self) -> Vec<BoundListener> {
        let bound = |state: Arc<ListenerState>| BoundListener {
            name: state.config.name.clone(),
            transport: state.config.transport.label(),
            address: state.config.bind,
        };
        self.host.listeners.states().map(bound).collect()
    }

    /// Each listener's configuration, with the bound address, and its number of open connections.
    pub fn listeners(&self) -> impl Iterator<Item = (ListenerConfig, usize)> {
        self.host.listeners.states().map(|it| (it.config.clone(), it.connections()))
    }

    /// The server certificates that TLS listeners have from files.
    pub fn certificates(&self) -> impl Iterator<Item = Arc<ServerCertificate>> {
        let states = self.host.listeners.states();
        let all = states.filter_map(|it| Some(it.tls.as_ref()?.certificate().clone()));
        all.filter(|it| !it.chain().is_empty())
    }

    /// The listeners that check for revoked certificates, by name.
    pub fn revocations(&self) -> impl Iterator<Item = (Arc<str>, Arc<Revocation>)> {
        let states = self.host.listeners.states();
        states.filter_map(|it| Some((it.config.name.clone(), it.tls.as_ref()?.revocation.clone()?)))
    }
}
