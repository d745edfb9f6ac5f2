//! Registers homes: this node's first one, further ones for new sessions, and those of members that
//! 0.1.0 or 0.2.0 removed without ever registering their home.

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_replica::SPARE;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Home, NodeId};
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;

use super::copy::JournalCopy;
use super::{Homes, TICK};

/// The IDs of later homes: above all node IDs, and exact as numbers in JSON.
const LATER_IDS: std::ops::Range<NodeId> = 1 << 32..1 << 53;
/// The numbers of homes. Each stands for four channels of the cluster port, which has 65,536.
const NUMBERS: std::ops::Range<u16> = 0..16_000;
/// How long a new home may take to get a mirror, before another is opened instead.
const READY_LIMIT: Duration = Duration::from_secs(3);

impl Homes {
    /// Registers this node's first home, once it is a member.
    pub(super) async fn register_first(&self, copy: &JournalCopy) {
        let me = self.raft.id();
        // The replicated state lists this node as a member shortly after it has joined.
        if self.members().contains(&me) {
            if copy.status().position.next > 0
                && let Err(error) = self.launcher.upgrading.set()
            {
                return tracing::error!("cannot take over the session journal: {error:#}");
            }
            self.register(me, self.launcher.name.clone(), copy).await;
        }
    }

    /// Proposes the first register of a home. Returns false if that fails, for example because
    /// another has taken its number.
    async fn register(&self, id: NodeId, name: Arc<str>, copy: &JournalCopy) -> bool {
        // A random number, so that a wire to a home that has ended does not lead to a new one.
        let (number, own) = (rand::random_range(NUMBERS), copy.status());
        let (epoch, server) = (own.position.epoch + 1, self.raft.id());
        let home = Home { id, name, number, version: 1, epoch, server, in_sync: vec![own.copy] };
        self.propose(ClusterCommand::PutHome(home)).await
    }

    async fn open(self: Arc<Self>, id: NodeId, name: Arc<str>) -> bool {
        self.raft.await_routes().await;
        let copy = self.watch(id, true);
        let is_registered = self.register(id, name, &copy).await;
        copy.wishes.lock().is_opening = false;
        is_registered
    }

    /// Opens homes whenever new sessions wait for one. In a connection storm, the number of this
    /// node's homes doubles at each step.
    pub(super) async fn open_homes(self: Arc<Self>) {
        let (placer, mut opened_at) = (&self.launcher.placer, None::<Instant>);
        let count = || placer.with_intake(|intake| intake.homes());
        loop {
            placer.wants_home.notified().await;
            let (before, began) = (count(), Instant::now());
            let is_storm = opened_at.is_some_and(|at| began - at < TICK * 5);
            let names = self.names_to_open(if is_storm { before.max(1) } else { 1 });
            let opening = names
                .into_iter()
                .map(|name| self.clone().open(rand::random_range(LATER_IDS), name));
            let results = opening.collect::<JoinSet<_>>().join_all().await;
            let opened = results.iter().filter(|is_registered| **is_registered).count();
            if opened < results.len() {
                // Pause before the next attempt, so that waiting sessions do not flood Raft.
                tokio::time::sleep(TICK).await;
            }
            while count() < before + opened && began.elapsed() < READY_LIMIT {
                tokio::time::sleep(TICK / 20).await;
            }
            opened_at = Some(Instant::now());
        }
    }

    /// The names of up to `wanted` homes that this node may open now.
    fn names_to_open(&self, wanted: usize) -> Vec<Arc<str>> {
        let (placer, node) = (&self.launcher.placer, &self.launcher.name);
        let is_free =
            |name: &Arc<str>| self.raft.state().cluster().homes().all(|it| it.name != *name);
        if placer.anchor().is_none() {
            return Vec::from_iter(Some(format!("{node}{SPARE}").into()).filter(is_free));
        }
        let room = placer.limits().map_or(0, |limits| limits.quota.room);
        let names = (2..).map(|number| format!("{node}/{number}").into());
        names.filter(is_free).take(wanted.min(room)).collect()
    }

    /// Tells the tasks of homes that clients wait for them.
    pub(super) async fn pass_on_demands(self: Arc<Self>) {
        let mut demands = self.launcher.placer.demands.subscribe();
        loop {
            let id = match demands.recv().await {
                Ok(id) => id,
                Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return,
            };
            if let Some(copy) = self.copy(id) {
                copy.wishes.lock().is_demanded = true;
                copy.changed.notify_one();
            } else if self.router.register(id).is_none()
                && !self.members().contains(&id)
                && self.sessions_in(id) > 0
            {
                self.clone().open(id, id.to_string().into()).await;
            }
        }
    }
}
