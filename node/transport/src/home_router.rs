//! Routing to homes: which node is a home's primary, and which channels of the cluster port lead to
//! it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use spanmq_mqtt::{BrokerHandle, HomeHandle, ports};
use spanmq_port::{Pipe, WIRE_KINDS, WireInbound, WireSession, serve_pipes};
use spanmq_raft::RaftNode;
use spanmq_state::{Event, Home, NodeId};
use tokio::io::ReadBuf;
use tokio::runtime::Handle;
use tokio::sync::{SetOnce, watch};

use super::inbox;

/// The first per-home channel number. Lower channels lead to a node's first home, which can be dialled
/// before it has a register.
const FIRST_HOME_CHANNEL: u16 = 16;
/// Number of channels reserved for each home. All homes share one trunk for each of them.
const CHANNELS_PER_HOME: u16 = WIRE_KINDS;
/// How long an incoming wire waits for a home whose journal is still being read. After that, the
/// sender reconnects.
const OPEN_LIMIT: Duration = Duration::from_secs(10);
/// Time allowed for sending the last packets to relayed clients after their home has moved away.
const CLOSE_GRACE: Duration = Duration::from_millis(200);

/// What a wire is for. The numbers are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    Messages = 0,
    Clients = 1,
    Journal = 2,
}

impl Channel {
    pub fn of_home(self, number: u16) -> u16 {
        FIRST_HOME_CHANNEL + number * CHANNELS_PER_HOME + self as u16
    }

    /// Splits a channel number into its kind and the home's number. The latter is `None` for the
    /// node's own home.
    pub fn parse(channel: u16) -> Option<(Self, Option<u16>)> {
        let kind = [Self::Messages, Self::Clients, Self::Journal]
            .get(usize::from(channel % CHANNELS_PER_HOME))?;
        Some((
            *kind,
            channel.checked_sub(FIRST_HOME_CHANNEL).map(|channel| channel / CHANNELS_PER_HOME),
        ))
    }
}

/// Where a home is served. When this changes, wires to the home are reconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    primary: NodeId,
    epoch: u64,
    /// The home's number, from which the channel numbers of its wires are computed. `None` while
    /// a node's first home is served by that node.
    number: Option<u16>,
}

/// A home that this node serves.
#[derive(Clone)]
pub struct Served {
    pub home: HomeHandle,

    epoch: u64,
    /// The receive state for the messages from each peer.
    inboxes: Arc<Mutex<HashMap<NodeId, Arc<inbox::Inbox>>>>,
}

impl Served {
    pub fn new(home: HomeHandle, epoch: u64) -> Self {
        Self { home, epoch, inboxes: Arc::default() }
    }
}

/// The Raft registers (primary, epoch and in-sync copies) of all homes, by home ID.
pub type Registers = BTreeMap<NodeId, Home>;

/// Knows where each home is served, and connects wires to it.
pub struct HomeRouter {
    raft: RaftNode,
    name: Arc<str>,
    registers: watch::Sender<Registers>,
    served: watch::Sender<BTreeMap<NodeId, Served>>,
    /// The broker, whose workers read the wires with messages.
    broker: SetOnce<BrokerHandle>,
}

impl HomeRouter {
    pub fn new(raft: RaftNode, name: Arc<str>) -> Arc<Self> {
        let (registers, served, broker) = Default::default();
        let router = Self { raft, name, registers, served, broker };
        router.read_registers();
        Arc::new(router)
    }

    /// Names the node's broker. No wire with messages is dialled before.
    pub fn set_broker(&self, broker: BrokerHandle) {
        drop(self.broker.set(broker));
    }

    /// Keeps `registers` in sync with the replicated state.
    pub async fn follow(self: Arc<Self>) {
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

    pub fn register(&self, home: NodeId) -> Option<Home> {
        self.registers.borrow().get(&home).cloned()
    }

    /// The registers of all homes. Updates wait until the guard is dropped.
    pub fn registers(&self) -> watch::Ref<'_, Registers> {
        self.registers.borrow()
    }

    pub fn watch_registers(&self) -> watch::Receiver<Registers> {
        self.registers.subscribe()
    }

    /// The homes that this node serves. Updates wait until the guard is dropped.
    pub fn served(&self) -> watch::Ref<'_, BTreeMap<NodeId, Served>> {
        self.served.borrow()
    }

    pub fn watch_served(&self) -> watch::Receiver<BTreeMap<NodeId, Served>> {
        self.served.subscribe()
    }

    /// Passes new wires for `home` to the broker.
    pub fn start_serving(&self, home: NodeId, served: Served) {
        self.served.send_modify(|all| drop(all.insert(home, served)));
    }

    /// Stops accepting wires for `home`. Wires that are already open end later, when the home's
    /// `Fence` signals that this node is no longer its primary.
    pub fn stop_serving(&self, home: NodeId) {
        self.served.send_modify(|all| drop(all.remove(&home)));
    }

    pub fn location(&self, home: NodeId) -> Location {
        location(&self.registers.borrow(), home)
    }

    /// Whether another member is the home's primary. False for a home that has ended.
    pub fn is_on_peer(&self, home: NodeId) -> bool {
        let primary = self.registers.borrow().get(&home).map(|it| it.server);
        // A member's first home has no register until that member has created it.
        primary.map_or_else(|| self.raft.peers().state(home).is_some(), |it| it != self.raft.id())
    }

    /// How many homes the primary of a location serves.
    pub(crate) fn homes_at(&self, location: Location) -> usize {
        self.registers.borrow().values().filter(|it| it.server == location.primary).count()
    }

    pub(crate) fn is_here(&self, location: Location) -> bool {
        location.primary == self.raft.id()
    }

    /// Completes when the home's location differs from `known`.
    pub(crate) async fn moved(&self, home: NodeId, known: Location) {
        // Ignore the result: waiting fails only if the watch channel's sender is dropped, and
        // `self` owns it.
        let _ = self.registers.subscribe().wait_for(|all| location(all, home) != known).await;
    }

    /// Connects to a home's primary, retrying until it succeeds. Returns `None` if the primary is
    /// not a member.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        location: Location,
        channel: Channel,
    ) -> Option<WireSession> {
        if self.is_here(location) {
            let (session, inbound) = WireSession::local();
            tokio::spawn(self.clone().accept(
                (location.primary, self.name.clone()),
                channel,
                location.number,
                inbound,
            ));
            return Some(session);
        }
        let reader = match channel {
            Channel::Messages => self.broker.wait().await.reader_for(location.primary),
            Channel::Clients | Channel::Journal => Handle::current(),
        };
        let channel = location.number.map_or(channel as u16, |number| channel.of_home(number));
        let wire = self.raft.peers().wire(location.primary, channel)?;
        wire.labelled(location.epoch).read_on(reader).connect().await.ok()
    }

    /// Handles an incoming wire with messages or relayed clients for as long as this node serves
    /// its home.
    pub async fn accept(
        self: Arc<Self>,
        (from, name): (NodeId, Arc<str>),
        channel: Channel,
        number: Option<u16>,
        wire: WireInbound,
    ) {
        let found = tokio::time::timeout(OPEN_LIMIT, self.until_served(number)).await;
        let Ok(Some(Served { home, epoch, inboxes })) = found else { return };
        let fence = home.fence().clone();
        // The sender may have given this wire up while it waited, and the news may still be on its way.
        if wire.is_closed() || is_outdated(wire.label(), epoch) {
            return;
        }
        if channel == Channel::Messages {
            let inbox = inboxes.lock().entry(from).or_default().clone();
            let reader = home.broker().reader_for(from);
            let receiving = inbox::receive(home, from, from != self.raft.id(), inbox, wire);
            return drop(reader.spawn(fence.guard(receiving)));
        }
        let mut serving = std::pin::pin!(accept_relayed(home, name, wire));
        tokio::select! {
            () = &mut serving => {}
            () = fence.raised() => drop(tokio::time::timeout(CLOSE_GRACE, serving).await),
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

/// Whether another primary may have served a home between the epoch for which a wire was `opened` and
/// the `served` one. The wire's frames would then arrive after newer ones that went to that primary.
fn is_outdated(opened: Option<u64>, served: u64) -> bool {
    #[cfg(feature = "mutants")]
    fail::fail_point!("mutant::outdated-wire-read", |_| false);
    opened.is_some_and(|opened| served.saturating_sub(opened) > 1)
}

fn location(registers: &Registers, id: NodeId) -> Location {
    match registers.get(&id) {
        // A home without a register gets the location that its first register will have, so that
        // creating the register closes no wires.
        None => Location { primary: id, epoch: 1, number: None },
        Some(home) => Location {
            primary: home.server,
            epoch: home.epoch,
            number: (home.server != id).then_some(home.number),
        },
    }
}

/// Accepts the client connections that another node relays to this one.
async fn accept_relayed(home: HomeHandle, via: Arc<str>, wire: WireInbound) {
    let opened = |handshake: Bytes, pipe| {
        home.accept_relayed(via.clone(), &handshake, Box::new(RelayedPipe(pipe)));
    };
    serve_pipes(wire, opened).await;
}

/// Adapts a pipe of the cluster port to the broker's `Pipe` trait.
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

    fn redirect(&self) {
        self.0.redirect();
    }

    fn is_redirected(&self) -> bool {
        self.0.is_redirected()
    }

    fn arrivals(&self) -> (u64, u64) {
        self.0.arrivals()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_outlasts_a_restart_of_its_primary_but_not_an_epoch_in_between() {
        assert_eq!(
            [3, 4, 5, 6].map(|served| is_outdated(Some(4), served)),
            [false, false, false, true]
        );
        assert!(!is_outdated(None, 6), "a wire within a node names no epoch");
    }
}
