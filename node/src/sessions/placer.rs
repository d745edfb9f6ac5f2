//! Tells each connecting client its home. [`Intake`] chooses the home of a new session.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use spanmq_config::{Config, OrphanMode};
use spanmq_mqtt::ports::Placement;
use spanmq_raft::RaftNode;
use spanmq_replica::{Choice, Intake, IntakeLimits, Quota};
use spanmq_segment::{DiskSpace, Room};
use spanmq_state::{Home, NodeId};
use spanmq_transport::HomeRouter;
use tokio::sync::{Notify, broadcast};

use crate::home_records::failures;

/// How many requests for unserved homes may wait. Older ones are dropped; clients repeat them.
const DEMANDS_MAX: usize = 64;

pub(crate) struct Placer {
    raft: RaftNode,
    router: Arc<HomeRouter>,
    space: DiskSpace,
    name: Arc<str>,
    home_size: u64,
    homes_per_node: usize,
    orphans: OrphanMode,
    intake: Mutex<Intake>,
    /// Notified while new sessions wait for another home.
    pub(crate) wants_home: Notify,
    /// The homes that clients wait for, and whose only copy is unreachable.
    pub(crate) demands: broadcast::Sender<NodeId>,
}

impl Placer {
    pub(crate) fn new(
        raft: RaftNode,
        router: Arc<HomeRouter>,
        space: DiskSpace,
        config: &Config,
    ) -> Self {
        let session = &config.session;
        Self {
            intake: Mutex::new(Intake::new(raft.id())),
            raft,
            router,
            space,
            name: config.node.name.as_str().into(),
            home_size: session.home_size.into(),
            homes_per_node: session.homes_per_node as usize,
            orphans: session.orphan,
            wants_home: Notify::new(),
            demands: broadcast::Sender::new(DEMANDS_MAX),
        }
    }

    pub(crate) fn place(&self, client_id: &str, resumes: bool, is_persistent: bool) -> Placement {
        let resumed = || {
            Some(self.raft.state().sessions().get(client_id).filter(|it| it.persistent)?.owner.node)
        };
        if let Some(home) = resumes.then(resumed).flatten() {
            return self.locate(home);
        }
        match self.choose(client_id, is_persistent) {
            Choice::Home(home) => self.locate(home),
            Choice::Relay => self.locate(self.raft.id()),
            Choice::Wait => Placement::Wait(None),
            Choice::Open => {
                self.wants_home.notify_waiters();
                Placement::Wait(None)
            }
        }
    }

    fn choose(&self, client_id: &str, is_persistent: bool) -> Choice {
        // A single node leaves clean sessions out of the directory, so only their own home can check
        // who takes over their client ID.
        let has_session =
            |home| self.router.served().get(&home).is_some_and(|it| it.home.has_session(client_id));
        match self.anchor() {
            Some(anchor) if !is_persistent || has_session(anchor) => Choice::Home(anchor),
            _ => {
                let limits = self.limits();
                self.with_intake(|intake| intake.choose(Instant::now(), is_persistent, limits))
            }
        }
    }

    /// The limits for opening homes, or `None` if this node cannot open any.
    pub(crate) fn limits(&self) -> Option<IntakeLimits> {
        let state = self.raft.state();
        let (me, cluster) = ((self.raft.id(), &*self.name), state.cluster());
        let mut quota =
            Quota::of(me, self.homes_per_node, cluster.members().len(), cluster.homes());
        if quota.room > 0 && failures(cluster, self.raft.id()).is_on_probation {
            quota.room = 0;
        }
        let can_open = !self.raft.is_disk_full() && self.space.room() < Room::Low;
        can_open.then_some(IntakeLimits { home_size: self.home_size, quota })
    }

    fn locate(&self, id: NodeId) -> Placement {
        if self.router.served().contains_key(&id) {
            return Placement::Local(id);
        }
        let home = self.router.register(id);
        let primary = home.as_ref().map_or(id, |home| home.server);
        if primary == self.raft.id() {
            return Placement::Wait(Some(id));
        }
        let has_mirrors = home.as_ref().is_some_and(Home::has_mirrors);
        if has_mirrors || self.raft.peers().state(primary).is_some_and(|it| it.borrow().is_up()) {
            return Placement::Remote(id);
        }
        if self.orphans == OrphanMode::Refuse
            && self.raft.state().cluster().member(primary).is_some()
        {
            return Placement::Refuse;
        }
        // Ignore a send error: nobody listens while the node starts or stops.
        let _ = self.demands.send(id);
        Placement::Wait(Some(id))
    }

    /// The home that takes this node's clean sessions.
    pub(crate) fn anchor(&self) -> Option<NodeId> {
        self.intake.lock().anchor()
    }

    pub(crate) fn with_intake<T>(&self, change: impl FnOnce(&mut Intake) -> T) -> T {
        change(&mut self.intake.lock())
    }
}
