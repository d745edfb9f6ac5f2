//! The way to a home: which node serves it, and over which lanes of the cluster port it is reached.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_mqtt::{BrokerHandle, ports};
use spanmq_port::{Pipe, WireInbound, WireSession, serve_pipes};
use spanmq_raft::RaftNode;
use spanmq_state::{Event, Home, NodeId};
use tokio::io::ReadBuf;
use tokio::sync::watch;

use super::{Fence, inbox};

/// Lanes below this one lead to a node's own home, as they do in releases without homes.
const HOME_LANES: u16 = 16;
/// Lanes of each home.
const LANES_EACH: u16 = 4;
/// How long a wire waits for a home whose journal is being read; its sender then dials again.
const OPEN_LIMIT: Duration = Duration::from_secs(10);
/// How long the last packets to carried clients may take when their home has left.
const FAREWELL: Duration = Duration::from_millis(200);

/// What a wire is for. The numbers are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Messages = 0,
    Clients = 1,
    Journal = 2,
}

impl Lane {
    pub(crate) fn of_home(self, number: u16) -> u16 {
        HOME_LANES + number * LANES_EACH + self as u16
    }

    /// With the number of the home; none for the node's own.
    pub(crate) fn parse(lane: u16) -> Option<(Self, Option<u16>)> {
        let kind =
            [Self::Messages, Self::Clients, Self::Journal].get(usize::from(lane % LANES_EACH))?;
        Some((*kind, lane.checked_sub(HOME_LANES).map(|lane| lane / LANES_EACH)))
    }
}

/// Where a home is. When this changes, wires to it are dialled anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location {
    server: NodeId,
    epoch: u64,
    /// None while its own node serves it.
    number: Option<u16>,
}

/// A home that this node serves.
#[derive(Clone)]
pub(crate) struct Served {
    pub(crate) broker: BrokerHandle,
    pub(crate) fence: Fence,
    /// What each node has sent to it.
    pub(crate) inboxes: Arc<Mutex<HashMap<NodeId, Arc<Mutex<inbox::Inbox>>>>>,
}

/// The registers of all homes, by id.
pub(crate) type Registers = BTreeMap<NodeId, Home>;

pub(crate) struct HomeRouter {
    raft: RaftNode,
    name: Arc<str>,
    pub(crate) registers: watch::Sender<Registers>,
    pub(crate) served: watch::Sender<BTreeMap<NodeId, Served>>,
}

impl HomeRouter {
    pub(crate) fn new(raft: RaftNode, name: Arc<str>) -> Arc<Self> {
        let router = Self { raft, name, registers: Default::default(), served: Default::default() };
        router.read_registers();
        Arc::new(router)
    }

    /// Keeps `registers` in step with the replicated state.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut events = self.raft.events(|event| *event == Event::Cluster);
        loop {
            self.read_registers();
            events.next().await;
        }
    }

    fn read_registers(&self) {
        let state = self.raft.state();
        self.registers.send_if_modified(|known| {
            let differs = !known.values().eq(state.cluster().homes());
            if differs {
                *known = state.cluster().homes().map(|home| (home.id, home.clone())).collect();
            }
            differs
        });
    }

    pub(crate) fn register(&self, home: NodeId) -> Option<Home> {
        self.registers.borrow().get(&home).cloned()
    }

    pub(crate) fn location(&self, home: NodeId) -> Location {
        location(&self.registers.borrow(), home)
    }

    /// Ends when the way to a home is no longer `known`.
    pub(crate) async fn moved(&self, home: NodeId, known: Location) {
        // The sender is beside it.
        let _ = self.registers.subscribe().wait_for(|all| location(all, home) != known).await;
    }

    /// Dials until there is a wire; none if the server is no member.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        location: Location,
        lane: Lane,
    ) -> Option<WireSession> {
        if location.server == self.raft.id() {
            let (session, inbound) = WireSession::local();
            tokio::spawn(self.clone().accept(
                (location.server, self.name.clone()),
                lane,
                location.number,
                inbound,
            ));
            return Some(session);
        }
        let lane = location.number.map_or(lane as u16, |number| lane.of_home(number));
        self.raft.peers().wire(location.server, lane)?.connect().await.ok()
    }

    /// Serves a wire with messages or clients for as long as its home is here.
    pub(crate) async fn accept(
        self: Arc<Self>,
        (from, name): (NodeId, Arc<str>),
        lane: Lane,
        number: Option<u16>,
        wire: WireInbound,
    ) {
        let found = tokio::time::timeout(OPEN_LIMIT, self.until_served(number)).await;
        let Ok(Some(Served { broker, fence, inboxes })) = found else { return };
        if lane == Lane::Messages {
            let inbox = inboxes.lock().entry(from).or_default().clone();
            return fence.guard(inbox::receive(broker, from, inbox, wire)).await;
        }
        let mut serving = std::pin::pin!(accept_relayed(broker, name, wire));
        tokio::select! {
            () = &mut serving => {}
            () = fence.raised() => drop(tokio::time::timeout(FAREWELL, serving).await),
        }
    }

    async fn until_served(&self, number: Option<u16>) -> Option<Served> {
        let id = |all: &Registers| match number {
            None => Some(self.raft.id()),
            Some(number) => all.values().find(|home| home.number == number).map(|home| home.id),
        };
        let home =
            id(&*self.registers.subscribe().wait_for(|all| id(all).is_some()).await.ok()?)?;
        self.served
            .subscribe()
            .wait_for(|all| all.contains_key(&home))
            .await
            .ok()?
            .get(&home)
            .cloned()
    }
}

fn location(registers: &Registers, id: NodeId) -> Location {
    match registers.get(&id) {
        // Getting a register changes nothing for those who are connected.
        None => Location { server: id, epoch: 1, number: None },
        Some(home) => Location {
            server: home.server,
            epoch: home.epoch,
            number: (home.server != id).then_some(home.number),
        },
    }
}

/// Takes the connections that another node relays here.
async fn accept_relayed(broker: BrokerHandle, via: Arc<str>, wire: WireInbound) {
    let opened = |greeting: Bytes, pipe| {
        broker.accept_relayed(via.clone(), &greeting, Box::new(RelayedPipe(pipe)));
    };
    serve_pipes(wire, opened).await;
}

/// A pipe of the cluster port as the broker knows it.
pub(crate) struct RelayedPipe(pub(super) Pipe);

impl ports::Pipe for RelayedPipe {
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        self.0.poll_read(cx, into)
    }

    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.0.poll_room(cx)
    }

    fn try_write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn report_progress(&self) {
        self.0.report_progress();
    }

    fn arrivals(&self) -> (u64, u64) {
        self.0.arrivals()
    }
}
