//! The task that each node runs for each home. It serves the home when the home's register names
//! this node as primary, and otherwise watches for a failover.

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_replica::{CopyStatus, Position, fail_over, move_to};
use spanmq_state::command::{ClusterCommand, HOMES_LEVEL, RouteCommand};
use spanmq_state::{Command, Home, NodeId, Replica};
use spanmq_transport::Registers;
use tokio::sync::watch;

use super::copy::JournalCopy;
use super::launcher::Unregistered;
use super::report::{Report, Unanswered};
use super::{COPIES, Homes, TICK, blocking};

/// How long a mirror is without a primary before it asks the other copies whether they have lost it
/// too.
const SUSPECT_AFTER: Duration = Duration::from_millis(400);
/// Additional failover delay for each copy that comes earlier in the failover order, so that two
/// copies rarely try to take over at once.
const STAGGER: Duration = Duration::from_millis(200);
/// How long a node that has restarted delays a failover, to hear from nodes whose copy of the
/// journal may have more records. A node that is unfit to be primary also waits this much longer.
const DEFER_TIMEOUT: Duration = Duration::from_secs(3);
/// This node deletes its copy of another home's journal after this long without contact from the
/// primary, if the home has enough in-sync copies on other nodes.
const SPARE_AFTER: Duration = Duration::from_secs(60);

pub(super) struct HomeRole {
    pub(super) homes: Arc<Homes>,
    pub(super) id: NodeId,
    pub(super) copy: Arc<JournalCopy>,
    registers: watch::Receiver<Registers>,
    /// The last epoch in which this node became primary. No epoch is started twice.
    served: u64,
    /// The home's latest known epoch, and since when this node has not heard from its primary.
    quiet: (u64, Instant),
}

impl HomeRole {
    pub(super) fn new(homes: Arc<Homes>, id: NodeId, copy: Arc<JournalCopy>) -> Self {
        let registers = homes.router.watch_registers();
        Self { homes, id, copy, registers, served: 0, quiet: (0, Instant::now()) }
    }

    /// Serves the home or watches for its failover, for as long as the home exists.
    pub(super) async fn run(mut self, first: Option<Unregistered>) {
        if let Some(first) = first {
            let home = self.register().await;
            self.served = 1;
            self.serve_first(home, first).await;
        }
        let copy = self.copy.clone();
        if let Err(error) = blocking(move || copy.open()).await {
            tracing::error!(%error, home = self.id, "the copy of a session journal cannot be read");
        }
        self.homes.spawn(self.homes.clone().read_ahead(self.id, self.copy.clone()));
        while let Some(home) = self.homes.router.register(self.id) {
            if self.homes.is_stopping() {
                return;
            }
            if self.is_primary(&home) && home.epoch > self.served {
                self.served = home.epoch;
                self.serve(home).await;
                self.quiet.1 = Instant::now();
            } else {
                self.stand_by(home).await;
                self.pause(TICK).await;
            }
        }
        if self.id == self.homes.raft.id() {
            // This node was removed from the cluster. Keep its own journal on disk.
            return;
        }
        self.homes.copies.lock().remove(&self.id);
        while self.copy.status().active_in > 0 {
            tokio::time::sleep(TICK).await;
        }
        blocking(move || self.copy.delete()).await;
    }

    pub(super) fn is_primary(&self, home: &Home) -> bool {
        home.server == self.homes.raft.id() && home.in_sync.contains(&self.copy.status().copy)
    }

    /// Waits until any home's register changes, or until `time` has passed.
    pub(super) async fn pause(&mut self, time: Duration) {
        let _ = tokio::time::timeout(time, self.registers.changed()).await;
    }

    /// Creates the Raft register of this node's own home, once the cluster has enough members and
    /// all of them support replication.
    async fn register(&mut self) -> Home {
        loop {
            if let Some(home) = self.homes.router.register(self.id) {
                return home;
            }
            if let Some(home) = self.first_register() {
                self.homes.put(home).await;
            }
            self.pause(TICK * 2).await;
        }
    }

    fn first_register(&self) -> Option<Home> {
        let state = self.homes.raft.state();
        let cluster = state.cluster();
        let is_ready = cluster.features() >= HOMES_LEVEL && cluster.members().len() >= COPIES;
        // Also wait until the replicated state lists this node as a member, which happens shortly
        // after it has joined.
        if !is_ready || cluster.member(self.id).is_none() || self.homes.copies_asked() == 1 {
            return None;
        }
        Some(Home {
            id: self.id,
            name: self.homes.launcher.name.clone(),
            number: (0..u16::MAX).find(|free| cluster.homes().all(|home| home.number != *free))?,
            version: 1,
            epoch: 1,
            server: self.id,
            in_sync: vec![self.copy.status().copy],
        })
    }

    async fn stand_by(&mut self, home: Home) {
        let (homes, own) = (self.homes.clone(), self.copy.status());
        if own.active_in >= home.epoch || self.quiet.0 != home.epoch {
            self.quiet = (home.epoch, Instant::now());
            return;
        }
        let (members, quiet, me) = (homes.members(), self.quiet.1.elapsed(), own.copy.node);
        let mut holders: Vec<_> = home.in_sync.iter().map(|copy| copy.node).collect();
        holders.retain(|node| members.contains(node));
        if holders.is_empty() {
            return self.salvage(home, own).await;
        }
        // Failover order: the home's own node first, and the current primary last.
        holders
            .sort_by_key(|node| (*node != home.id || *node == home.server, *node == home.server));
        let Some(rank) = holders.iter().position(|node| *node == me) else {
            let healthy = holders.iter().filter(|node| homes.is_up(**node)).count();
            if quiet >= SPARE_AFTER && self.id != me && healthy >= homes.copies_asked() {
                self.quiet.1 = Instant::now();
                let copy = self.copy.clone();
                blocking(move || copy.delete()).await;
            }
            return;
        };
        let is_fit = homes.is_willing() && self.copy.is_fit();
        if quiet
            < SUSPECT_AFTER
                + STAGGER * rank as u32
                + if is_fit { Duration::ZERO } else { DEFER_TIMEOUT }
        {
            return;
        }
        if self.waits_for_its_node(&home) && !homes.is_up(home.id) {
            return;
        }
        if rank == 0 && is_fit && home.in_sync.contains(&own.copy) && !homes.is_up(home.server) {
            // Start a standby broker instance for the home before the failover. If the dead primary
            // was also the Raft leader, the sessions then load during the election.
            self.copy.preparation.want(home.epoch + 1);
        }
        holders.remove(rank);
        self.try_to_fail_over(&home, &holders).await;
    }

    /// Whether to skip failover and wait for the home's own node, because there are no persistent
    /// sessions or link messages to take over. If that node has only paused, its clients then keep
    /// their connections.
    fn waits_for_its_node(&self, home: &Home) -> bool {
        let homes = &self.homes;
        let may_owe_links =
            homes.has_links() && self.quiet.1.elapsed() >= homes.launcher.lost_after;
        home.server == home.id
            && homes.members().contains(&home.id)
            && !homes.has_sessions(home.id)
            && !may_owe_links
    }

    async fn try_to_fail_over(&self, home: &Home, others: &[NodeId]) {
        let mut answers = Vec::new();
        for node in others {
            match self.homes.ask(*node, self.id).await {
                // That node keeps declining to be primary. Alter its run ID so that it looks
                // restarted: it is then no candidate, but its journal position is still compared.
                Ok(Report { standing, is_willing: false, .. })
                    if self.quiet.1.elapsed() >= DEFER_TIMEOUT * 2 =>
                {
                    answers.push(CopyStatus {
                        copy: Replica { run: !standing.copy.run, ..standing.copy },
                        ..standing
                    })
                }
                Ok(report) => answers.push(report.standing),
                Err(Unanswered::Gone) if *node == home.id && self.waits_for_its_node(home) => {
                    return;
                }
                Err(Unanswered::Gone) => {}
                // Give up this attempt if a node with a copy of the journal is alive but slow.
                Err(Unanswered::Slow) => return,
            }
        }
        let own = self.copy.status();
        let waits = answers.len() < others.len()
            && (self.quiet.1.elapsed() < DEFER_TIMEOUT || self.copy.is_partial());
        if own.active_in < home.epoch
            && let Some(next) = fail_over(home, &own, &answers, waits)
            && self.homes.put(next).await
        {
            tracing::warn!(home = %home.name, from = home.server, "a home has lost its primary; this node takes over");
            self.homes.broker.metrics().home_takeovers.inc();
        }
    }

    /// Recovers a home after the operator has removed every node with an in-sync copy. Once all
    /// members have reported, the most advanced stale copy becomes primary. If no node has a copy,
    /// the home's sessions start empty.
    async fn salvage(&self, home: Home, own: CopyStatus) {
        if self.homes.copies_asked() == 1 && own.position != Position::default() {
            // Delete this node's copy of the journal. It dates from before `session.copies` was set
            // to 1, and would redeliver old messages.
            let copy = self.copy.clone();
            return blocking(move || copy.delete()).await;
        }
        for node in self.homes.members() {
            let report = self.homes.ask(node, self.id).await;
            if !report.is_ok_and(|it| it.standing.position <= own.position) {
                return;
            }
        }
        let next = Home { in_sync: vec![own.copy], ..move_to(&home, own.copy.node) };
        if self.homes.put(next).await {
            tracing::error!(home = %home.name, "all copies in sync were removed; the latest messages are lost");
        }
    }
}

impl Homes {
    /// Removes the home of a former member. Without a quorum this fails, and the caller retries.
    pub(super) async fn remove(&self, id: NodeId) {
        let routes = RouteCommand::NodeGone { node: id, incarnation: u64::MAX };
        let _ = self
            .raft
            .propose(vec![
                Command::Cluster(ClusterCommand::RemoveHome { id }),
                Command::Route(routes),
            ])
            .await;
    }
}
