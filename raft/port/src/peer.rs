//! One peer node: its persistent raft and query connections, and its wires.

mod detour;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::RngExt as _;
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant as TokioInstant, sleep},
};

use crate::connection::{self, CloseReason, FrameIo, Outbox};
use crate::context::PortContext;
use crate::counters::{Counters, count};
use crate::dial::chain;
use crate::error::{DialError, RequestError};
use crate::hello::Purpose;
use crate::identity::NodeId;
use crate::peer_info::PeerId;
use crate::request::{RequestClient, ResponseSink};
use crate::target::Target;
use crate::task::AbortOnDrop;
use crate::trunk::Trunks;
use crate::tuning::PortTuning;
use crate::tunnel;

/// Maximum network time of a [`Peer::transfer`]: enough for the largest frame at 5 kB/s.
const TRAVEL_MAX: Duration = Duration::from_secs(3_600);

/// The state of the raft connection to a peer. This is reachability, not membership or liveness.
#[derive(Debug, Clone)]
pub enum PeerState {
    /// The first connection attempt is still in progress.
    Connecting,
    Up {
        /// The address that the peer advertises. It differs from the dialled address if a dial map
        /// or port forwarding is used.
        advertised: String,
    },
    Down {
        reason: Arc<str>,
        /// The peer reports that this node was removed from the cluster.
        removed_us: bool,
        /// See [`PeerState::refused_at`]. Its changes wake no watcher.
        refused_at: Option<Instant>,
    },
}

impl PeerState {
    /// Whether requests can be sent.
    pub fn is_up(&self) -> bool {
        matches!(self, Self::Up { .. })
    }

    /// When the last connection attempt began, if nothing listened on the peer's port.
    pub fn refused_at(&self) -> Option<Instant> {
        match self {
            Self::Down { refused_at, .. } => *refused_at,
            _ => None,
        }
    }

    /// The address that the peer advertises, while it is connected.
    pub fn advertised(&self) -> Option<&str> {
        match self {
            Self::Up { advertised } => Some(advertised.as_str()).filter(|it| !it.is_empty()),
            _ => None,
        }
    }
}

/// State shared by the connection drivers and the wires of one peer.
#[derive(Debug)]
pub(crate) struct PeerShared {
    pub(crate) context: PortContext,
    pub(crate) counters: Arc<Counters>,
    /// The peer's node ID and the address to dial; `None` once the peer is removed.
    pub(crate) target: watch::Sender<Option<Target>>,
    /// The member through which new connections go, while the direct path is broken.
    via: watch::Sender<Option<Target>>,
    pub(crate) trunks: Trunks,
}

/// The path of one connection. For a tunnel, it watches [`PeerShared::via`].
pub(crate) struct Path(Option<watch::Receiver<Option<Target>>>);

impl Path {
    /// Completes if the connection uses a detour, when that ends.
    pub(crate) async fn outdated(self) {
        match self.0 {
            Some(mut via) => drop(via.changed().await),
            None => std::future::pending().await,
        }
    }
}

/// An established connection, with a watch that fires when the peer changes its address or is
/// removed.
pub(crate) struct Connected {
    pub(crate) io: FrameIo,
    pub(crate) peer: PeerId,
    pub(crate) path: Path,
    pub(crate) target: watch::Receiver<Option<Target>>,
}

impl PeerShared {
    /// Dials with back-off until connected; `None` when the peer was removed.
    pub(crate) async fn dial_until_connected(&self, purpose: Purpose) -> Option<Connected> {
        let mut backoff = Backoff::new(self.context.tuning());
        let mut target = self.target.subscribe();
        let mut last = String::new();
        loop {
            let current = target.borrow_and_update().clone()?;
            let dialled = tokio::select! {
                dialled = self.dial(&current, purpose) => dialled,
                _ = target.changed() => continue,
            };
            match dialled {
                Ok((io, peer, path)) => return Some(Connected { io, peer, path, target }),
                Err(error) => log_failure(&current, purpose, &chain(&error), &mut last),
            }
            backoff.pause(&mut target).await;
        }
    }

    async fn dial(
        &self,
        target: &Target,
        purpose: Purpose,
    ) -> Result<(FrameIo, PeerId, Path), DialError> {
        let mut via = self.via.subscribe();
        let dialled = loop {
            let relay = via.borrow_and_update().clone();
            tokio::select! {
                dialled = tunnel::dial(&self.context, relay.as_ref(), target, purpose) => {
                    break dialled.map(|(io, peer)| (io, peer, Path(relay.and(Some(via)))));
                }
                _ = via.changed() => {}
            }
        };
        match &dialled {
            Ok(_) => count(&self.counters.connected),
            Err(DialError::Refused(_) | DialError::RefusedByPeer { .. }) => {
                count(&self.counters.refused)
            }
            Err(_) => {}
        }
        dialled
    }
}

/// Logs a dial failure only when the reason changes, so that an unreachable peer does not flood the
/// log.
fn log_failure(target: &Target, purpose: Purpose, reason: &str, last: &mut String) {
    if last != reason {
        let node = target.node.map(|node| node.0);
        tracing::warn!(node, address = %target.address, ?purpose, reason, "peer not reachable");
        reason.clone_into(last);
    }
}

/// Delays between connection attempts. They double from `backoff_min` to `backoff_max`. Each is
/// randomly shortened by up to half, so that the members of a restarted cluster do not all dial at
/// the same time.
#[derive(Debug)]
struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    fn new(tuning: &PortTuning) -> Self {
        let min = tuning.backoff_min.max(Duration::from_millis(1));
        Self { min, max: tuning.backoff_max.max(min), next: min }
    }

    fn reset(&mut self) {
        self.next = self.min;
    }

    fn next_pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = (pause * 2).min(self.max);
        pause.mul_f64(rand::rng().random_range(0.5..=1.0))
    }

    /// Sleeps for the next delay, or until the peer's address changes.
    async fn pause(&mut self, target: &mut watch::Receiver<Option<Target>>) {
        let pause = self.next_pause();
        tokio::select! {
            () = sleep(pause) => {}
            _ = target.changed() => {}
        }
    }
}

#[derive(Debug, Clone)]
enum StreamState {
    Connecting,
    Up(Arc<RequestClient>),
    Down(Arc<str>),
}

/// A handle for sending requests to one peer over this node's connections to it.
#[derive(Debug, Clone)]
pub struct Peer(Arc<PeerInner>);

#[derive(Debug)]
struct PeerInner {
    node: NodeId,
    shared: Arc<PeerShared>,
    state: watch::Receiver<PeerState>,
    raft: watch::Receiver<StreamState>,
    query: watch::Receiver<StreamState>,
    _drivers: [AbortOnDrop<()>; 3],
}

impl Drop for PeerInner {
    fn drop(&mut self) {
        self.shared.target.send_replace(None);
    }
}

impl Peer {
    pub(crate) fn start(
        context: &PortContext,
        runtime: &Handle,
        node: NodeId,
        target: Target,
    ) -> Self {
        let shared = Arc::new(PeerShared {
            context: context.clone(),
            counters: Arc::default(),
            target: watch::Sender::new(Some(target)),
            via: watch::Sender::new(None),
            trunks: Trunks::default(),
        });
        let (state_tx, state) = watch::channel(PeerState::Connecting);
        let (raft_tx, raft) = watch::channel(StreamState::Connecting);
        let (query_tx, query) = watch::channel(StreamState::Connecting);
        let driver = |purpose, stream, public| {
            let driver = Driver { shared: Arc::clone(&shared), purpose, stream, public };
            AbortOnDrop(runtime.spawn(driver.run()))
        };
        let drivers = [
            driver(Purpose::Raft, raft_tx, Some(state_tx)),
            driver(Purpose::Query, query_tx, None),
            AbortOnDrop(runtime.spawn(detour::run(Arc::clone(&shared), state.clone()))),
        ];
        let inner = PeerInner { node, shared, state, raft, query, _drivers: drivers };
        Self(Arc::new(inner))
    }

    /// The peer's node id.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Sends a request over the raft connection. Fails immediately if the peer is down, but waits
    /// while the first connection attempt is in progress.
    ///
    /// # Errors
    /// [`RequestError`]; after `Disconnected` and `Deadline` the request may have been executed.
    pub async fn raft(
        &self,
        kind: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        request(self.0.raft.clone(), kind, body, timeout, Duration::ZERO).await
    }

    /// Sends a request over the query connection; otherwise as [`Peer::raft`].
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn query(
        &self,
        kind: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        request(self.0.query.clone(), kind, body, timeout, Duration::ZERO).await
    }

    /// A query whose request or response may be large. `timeout` limits the time in the peer's
    /// handler, but not the transmission time. If the peer is dead, the connection ends and the
    /// request fails.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn transfer(
        &self,
        kind: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        request(self.0.query.clone(), kind, body, timeout, TRAVEL_MAX).await
    }

    pub(crate) fn shared(&self) -> &Arc<PeerShared> {
        &self.0.shared
    }

    /// Watches the peer's connection state.
    pub fn state(&self) -> watch::Receiver<PeerState> {
        self.0.state.clone()
    }

    /// The member through which this node connects to the peer, while the direct path is broken.
    pub fn via(&self) -> Option<NodeId> {
        self.0.shared.via.borrow().as_ref()?.node
    }

    /// The counters of all connections that this node has dialled to the peer.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.0.shared.counters
    }

    pub(crate) fn set_target(&self, target: Option<Target>) {
        self.0.shared.target.send_if_modified(|current| {
            let changed = *current != target;
            *current = target;
            changed
        });
    }
}

async fn request(
    mut stream: watch::Receiver<StreamState>,
    kind: u16,
    body: Bytes,
    timeout: Duration,
    travel: Duration,
) -> Result<Bytes, RequestError> {
    let deadline = TokioInstant::now() + timeout;
    let known = |state: &StreamState| !matches!(state, StreamState::Connecting);
    let state = match tokio::time::timeout_at(deadline, stream.wait_for(known)).await {
        Ok(Ok(state)) => state.clone(),
        Ok(Err(_)) => StreamState::Down("the peer was removed".into()),
        Err(_) => StreamState::Down("the first connection attempt is still in progress".into()),
    };
    match state {
        StreamState::Up(client) => client.request(kind, body, deadline, travel).await,
        StreamState::Down(reason) => Err(RequestError::NotConnected { reason: (*reason).into() }),
        StreamState::Connecting => Err(RequestError::NotConnected { reason: "connecting".into() }),
    }
}

/// Keeps one request connection (raft or query) open, and redials when it ends.
struct Driver {
    shared: Arc<PeerShared>,
    purpose: Purpose,
    stream: watch::Sender<StreamState>,
    /// Publishes whether the peer is reachable. Set only for the raft connection, not the query
    /// one.
    public: Option<watch::Sender<PeerState>>,
}

impl Driver {
    async fn run(self) {
        let mut backoff = Backoff::new(self.shared.context.tuning());
        let mut target = self.shared.target.subscribe();
        let mut last = String::new();
        let mut connected_before = false;
        loop {
            let Some(current) = target.borrow_and_update().clone() else {
                return self.down("the peer was removed");
            };
            let dialled_at = Instant::now();
            let dialled = tokio::select! {
                dialled = self.shared.dial(&current, self.purpose) => dialled,
                _ = target.changed() => continue,
            };
            match dialled {
                Ok(connection) => {
                    if connected_before {
                        count(&self.shared.counters.reconnects);
                    }
                    connected_before = true;
                    let began = Instant::now();
                    let Some(reason) = self.serve(connection, &current, &mut target).await else {
                        continue;
                    };
                    // Reset the back-off only after a long-lived connection. Otherwise a peer that
                    // disconnects at once would be dialled twenty times a second.
                    if began.elapsed() >= self.shared.context.tuning().dead_after {
                        backoff.reset();
                    }
                    last.clear();
                    if target.borrow().is_none() {
                        return self.down("the peer was removed");
                    }
                    let (node, purpose) = (current.node.map(|node| node.0), self.purpose);
                    tracing::info!(node, ?purpose, %reason, "peer connection ended");
                    self.down(&reason.to_string());
                }
                Err(error) => {
                    let reason = chain(&error);
                    let address = current.rewritten(self.shared.context.dial_map());
                    let refused_at = error.is_closed_port(address).then_some(dialled_at);
                    self.down_for(&reason, error.says_removed(), refused_at);
                    log_failure(&current, self.purpose, &reason, &mut last);
                }
            }
            backoff.pause(&mut target).await;
        }
    }

    /// Runs a connection and returns why it ended. `None` means that its detour is over: the peer then
    /// stays up, and new requests wait for the next connection.
    async fn serve(
        &self,
        (io, peer, path): (FrameIo, PeerId, Path),
        dialled: &Target,
        target: &mut watch::Receiver<Option<Target>>,
    ) -> Option<CloseReason> {
        let neighbours = self.shared.context.neighbours();
        let _listed = (self.public.is_some() && path.0.is_none())
            .then(|| neighbours.add(peer.node_id, dialled.clone()));
        let tuning = self.shared.context.tuning();
        let (client, outbox): (_, Outbox) = RequestClient::new(tuning);
        let mut sink = ResponseSink(Arc::clone(&client));
        self.stream.send_replace(StreamState::Up(Arc::clone(&client)));
        tracing::info!(node = peer.node_id.0, purpose = ?self.purpose, "peer connected");
        if let Some(public) = &self.public {
            public.send_replace(PeerState::Up { advertised: peer.advertised.clone() });
        }
        let counters = &self.shared.counters;
        let reason = tokio::select! {
            reason = connection::run(io, outbox, tuning, counters, &mut sink) => Some(reason),
            _ = target.changed() => Some(CloseReason::Local("the peer was removed or has moved")),
            () = path.outdated() => {
                self.stream.send_replace(StreamState::Connecting);
                None
            }
        };
        client.close();
        reason
    }

    fn down(&self, reason: &str) {
        self.down_for(reason, false, None);
    }

    fn down_for(&self, reason: &str, removed_us: bool, refused_at: Option<Instant>) {
        let reason: Arc<str> = reason.into();
        self.stream.send_replace(StreamState::Down(Arc::clone(&reason)));
        if let Some(public) = &self.public {
            public.send_if_modified(|state| match state {
                PeerState::Down { reason: known, refused_at: last, .. } if *known == reason => {
                    *last = refused_at;
                    false
                }
                _ => {
                    *state = PeerState::Down { reason, removed_us, refused_at };
                    true
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum_with_jitter() {
        let mut backoff = Backoff::new(&PortTuning::default());
        for expected in [50, 100, 200, 400, 800, 1_000, 1_000] {
            let expected = Duration::from_millis(expected);
            let pause = backoff.next_pause();
            assert!(pause <= expected && pause >= expected / 2, "{pause:?} for {expected:?}");
        }
        backoff.reset();
        assert!(backoff.next_pause() <= Duration::from_millis(50));
    }
}
