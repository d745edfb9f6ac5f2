//! Plays a fault that healthy clusters meet alone, and checks what must go on working while it lasts.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use spanmq_state::Command;
use spanmq_state::command::ClusterCommand;

use crate::plan::{Cluster, Fault, LoneFault, Machine, Outage};
use crate::world::World;

const SLOW_TIME: Duration = Duration::from_secs(12);
/// Within this time, a node must notice that the remote is silent, and another one must stand in.
const STAND_IN_LIMIT: Duration = Duration::from_secs(90);
/// The number and size of the changes in a burst, and how long a follower with a slow disk may need for them.
const BURST: (usize, usize) = (200, 40 << 10);
const CATCH_UP_LIMIT: Duration = Duration::from_secs(40);
/// Within this time, a distant node must step aside, and its homes must fail over.
const FAILOVER_LIMIT: Duration = Duration::from_secs(25);
/// How long a flapping line is down, and then up. Both exceed the election timeout.
const FLAP_TIME: Duration = Duration::from_secs(2);
/// How long the line finally stays down if `cluster.lost_after` is short: until the clients must be gone.
const LOST_TIME: Duration = Duration::from_secs(12);

impl World {
    pub(crate) fn play_alone(&mut self, lone: LoneFault) -> anyhow::Result<()> {
        let before = self.leader().context("the healthy cluster has no leader")?;
        let follower = (before.0 + 1) % self.plan.nodes(Cluster::A).len();
        let fault = match lone {
            LoneFault::SlowFollower => Fault::SlowDisk(follower),
            LoneFault::DistantFollower => Fault::Distant(follower),
            LoneFault::FlappingFollower => Fault::Isolate(follower, Outage::Delayed),
            LoneFault::SlowStorage => Fault::SlowStorage,
            LoneFault::LeaderCutFromRemote => Fault::CutFromRemote(before.0, Outage::Delayed),
            LoneFault::OwnerCutFromRemote => {
                let owner = self.link_holders().next().context("no node holds the link")?;
                Fault::CutFromRemote(owner, Outage::Delayed)
            }
        };
        self.switch(fault, true)?;
        match lone {
            LoneFault::SlowStorage => {
                self.run_for(SLOW_TIME)?;
                ensure!(self.leader() == Some(before), "slow storage has deposed the leader");
            }
            LoneFault::FlappingFollower => {
                for is_down in [false, true, false, true] {
                    self.run_for(FLAP_TIME)?;
                    ensure!(self.leader() == Some(before), "a follower has deposed the leader");
                    self.switch(fault, is_down)?;
                }
                self.run_for(if self.plan.is_impatient { LOST_TIME } else { FLAP_TIME })?;
            }
            LoneFault::SlowFollower => self.replicate_burst(before.0, follower)?,
            LoneFault::DistantFollower => self.until_failed_over(before.0, follower)?,
            LoneFault::LeaderCutFromRemote => self.copy_logins_within(STAND_IN_LIMIT)?,
            LoneFault::OwnerCutFromRemote => self.until_link_moved()?,
        }
        self.switch(fault, false)?;
        self.until_healthy()
    }

    fn replicate_burst(&mut self, leader: Machine, follower: Machine) -> anyhow::Result<()> {
        let written = self.ask(leader, async |node| {
            let values = (0..BURST.0).map(|_| Some("x".repeat(BURST.1).into())).chain([None]);
            for value in values {
                let put = ClusterCommand::PutSetting { key: "cluster.description".into(), value };
                node.raft.propose(vec![Command::Cluster(put)]).await.ok()?;
            }
            Some(node.raft.last_applied_index())
        });
        let index = written?.flatten().context("a slow follower has made a change fail")?;
        let until = self.sim.elapsed() + CATCH_UP_LIMIT;
        self.run_until("a slow follower does not catch up", |it| {
            ensure!(it.sim.elapsed() < until, "a slow follower is behind after {CATCH_UP_LIMIT:?}");
            Ok(it.nodes[follower].peek(|node| node.raft.last_applied_index()) >= Some(index))
        })
    }

    /// Runs until `follower` is the primary of no persistent session, as `leader` sees it.
    fn until_failed_over(&mut self, leader: Machine, follower: Machine) -> anyhow::Result<()> {
        let id = self.nodes[follower].peek(|node| node.raft.id()).context("a follower is down")?;
        let until = self.sim.elapsed() + FAILOVER_LIMIT;
        self.run_until("a distant follower keeps its homes", |it| {
            ensure!(it.sim.elapsed() < until, "a distant node has homes after {FAILOVER_LIMIT:?}");
            let has_sessions = it.nodes[leader].peek(|node| {
                let state = node.raft.state().clone();
                let sessions = state.sessions().persistent_by_home();
                let mut homes = state.cluster().homes();
                homes.any(|home| home.server == id && sessions.get(&home.id) > Some(&0))
            });
            Ok(has_sessions == Some(false))
        })
    }

    /// Runs until another node than the present one holds the link's connection.
    fn until_link_moved(&mut self) -> anyhow::Result<()> {
        let owner = self.link_holders().next();
        self.run_until("a link does not leave an owner that is cut from the remote", |it| {
            ensure!(it.link_holders().count() <= 1, "two nodes hold the link");
            Ok(it.link_holders().any(|node| Some(node) != owner))
        })
    }

    /// The nodes of `a` that are connected to `b` by an MQTT link.
    fn link_holders(&self) -> impl Iterator<Item = Machine> {
        let holds = |node: &spanmq::SimulatedNode| node.holds_link(Cluster::B.name());
        self.plan.nodes(Cluster::A).filter(move |it| self.nodes[*it].peek(holds) == Some(true))
    }

    /// The leader of `a`, and its term.
    fn leader(&self) -> Option<(Machine, u64)> {
        let term = |machine: Machine| self.nodes[machine].peek(|node| node.raft.leads_in())?;
        self.plan.nodes(Cluster::A).filter_map(|it| Some((it, term(it)?))).max_by_key(|it| it.1)
    }
}
