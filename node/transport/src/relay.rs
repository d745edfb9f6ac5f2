//! Relays clients that connect to one node but have their session on another. Their bytes travel
//! over a dedicated wire (`mqtt/src/connection/relay.rs`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_mqtt::ports;
use spanmq_port::Pipes;
use spanmq_state::NodeId;
use spanmq_supervisor::Supervisor;
use tokio::sync::watch;

use super::home_router::{Channel, HomeRouter, RelayedPipe};

/// Delay before reconnecting after a wire closes, because a starting node does not accept wires
/// yet.
const WIRE_PAUSE: Duration = Duration::from_millis(50);

/// The relay wires to other homes. Each is opened when its first client arrives.
pub(super) struct Relays {
    router: Arc<HomeRouter>,
    supervisor: Supervisor,
    wires: Mutex<HashMap<NodeId, watch::Receiver<Option<Pipes>>>>,
}

impl Relays {
    pub(super) fn new(router: Arc<HomeRouter>, supervisor: Supervisor) -> Self {
        Self { router, supervisor, wires: Mutex::default() }
    }

    fn wire(&self, home: NodeId) -> watch::Receiver<Option<Pipes>> {
        let mut wires = self.wires.lock();
        let has_ended = |wire: &watch::Receiver<_>| wire.has_changed().is_err();
        if wires.get(&home).is_none_or(has_ended) {
            wires.retain(|_, wire| !has_ended(wire));
        }
        let wire = wires.entry(home).or_insert_with(|| {
            let (wire, taken) = watch::channel(None);
            let router = self.router.clone();
            self.supervisor.spawn(format!("clients of node {home}"), move || {
                stay_connected(router.clone(), home, wire.clone())
            });
            taken
        });
        wire.clone()
    }

    /// Opens a byte stream to `home` for one relayed client, waiting until a wire to its primary is
    /// available. Returns `None` if the home moves or ends meanwhile.
    pub(super) fn open_pipe(
        &self,
        home: NodeId,
        handshake: Bytes,
    ) -> impl Future<Output = Option<Box<dyn ports::Pipe>>> + Send + use<> {
        let (mut wire, router) = (self.wire(home), self.router.clone());
        let location = router.location(home);
        let opening = async move {
            loop {
                let pipes = wire.wait_for(Option::is_some).await.ok()?.clone()?;
                if let Some(pipe) = pipes.open(handshake.clone()) {
                    return Some(Box::new(RelayedPipe(pipe)) as Box<dyn ports::Pipe>);
                }
                // The wire has just closed, so wait for the next one.
                wire.changed().await.ok()?;
            }
        };
        async move {
            tokio::select! {
                biased;
                pipe = opening => pipe,
                () = router.moved(home, location) => None,
            }
        }
    }
}

/// Keeps a relay wire open to a home's current primary, unless that is this node. Ends if the
/// primary is not a member, which is also the case once the home has ended.
async fn stay_connected(router: Arc<HomeRouter>, home: NodeId, wire: watch::Sender<Option<Pipes>>) {
    loop {
        let location = router.location(home);
        let relaying = async {
            if router.is_here(location) {
                return std::future::pending().await;
            }
            let (pipes, run) = Pipes::over(router.dial(location, Channel::Clients).await?);
            wire.send_replace(Some(pipes));
            run.await;
            wire.send_replace(None);
            tokio::time::sleep(WIRE_PAUSE).await;
            Some(())
        };
        tokio::select! {
            relayed = relaying => if relayed.is_none() {
                return;
            },
            () = router.moved(home, location) => drop(wire.send_replace(None)),
        }
    }
}
