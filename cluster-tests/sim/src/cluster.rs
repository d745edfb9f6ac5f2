//! The simulated cluster with its clients: advances its time, and tells whether it is healthy.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{anyhow, bail};
use spanmq::SimulatedNode;
use spanmq_api::{HomeState, HomesInfo};
use tokio::sync::oneshot::error::TryRecvError;
use turmoil::Sim;

use crate::clients::Clients;
use crate::node::Node;
use crate::plan::{Machine, Plan};

/// The hosts run in turn, each for this long.
const TICK: Duration = Duration::from_millis(4);
/// How long a cluster without faults may take to recover.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// The process ends with SIGALRM if one step takes this many real seconds.
const STEP_SECONDS_MAX: u32 = 60;
const CHECK_EVERY: Duration = Duration::from_millis(200);

pub(crate) struct Cluster {
    pub(crate) sim: Sim<'static>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: Rc<Clients>,
    copies: usize,
}

impl Cluster {
    /// Starts the nodes and the clients, and waits until the subscribers have their sessions.
    pub(crate) fn start(seed: u64, plan: &Plan, folder: &Path) -> anyhow::Result<Self> {
        let mut sim = turmoil::Builder::new()
            .epoch(UNIX_EPOCH)
            .rng_seed(seed)
            .enable_random_order()
            .tick_duration(TICK)
            .min_message_latency(Duration::ZERO)
            .max_message_latency(plan.latency_max)
            .tcp_capacity(1_024)
            .build();
        let nodes = (0..plan.nodes).map(|it| Node::add(&mut sim, it, plan, folder)).collect();
        let mut cluster = Self { sim, nodes, clients: Rc::default(), copies: plan.copies };
        for machine in 0..plan.nodes {
            cluster.nodes[machine].start(&mut cluster.sim, machine == 0);
            let is_ready = |it: &mut Self| Ok(it.nodes[machine].is_ready());
            cluster.run_until("a node does not join", is_ready)?;
        }
        let (clients, plan) = (cluster.clients.clone(), plan.clone());
        cluster.sim.host("clients", move || clients.clone().run(plan.clone()));
        cluster.run_until("clients cannot subscribe", |it| Ok(it.clients.have_subscribed()))?;
        cluster.until_healthy()?;
        Ok(cluster)
    }

    fn step(&mut self) -> anyhow::Result<()> {
        nix::unistd::alarm::set(STEP_SECONDS_MAX);
        self.sim.step().map_err(|error| anyhow!("{error}"))?;
        for node in self.nodes.iter_mut().filter(|node| node.has_exited()) {
            node.kill(&mut self.sim)?;
        }
        Ok(())
    }

    pub(crate) fn run_to(&mut self, time: Duration) -> anyhow::Result<()> {
        while self.sim.elapsed() < time {
            self.step()?;
        }
        Ok(())
    }

    pub(crate) fn run_for(&mut self, time: Duration) -> anyhow::Result<()> {
        self.run_to(self.sim.elapsed() + time)
    }

    /// Runs until `is_done`, and fails with `problem` if that takes too long.
    pub(crate) fn run_until(
        &mut self,
        problem: &str,
        mut is_done: impl FnMut(&mut Self) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let limit = self.sim.elapsed() + RECOVERY_LIMIT;
        while !is_done(self)? {
            if self.sim.elapsed() > limit {
                bail!("{problem} within {RECOVERY_LIMIT:?}");
            }
            self.run_for(CHECK_EVERY)?;
        }
        Ok(())
    }

    /// Runs until `work` has ended on a node. `None` if the node is not ready.
    pub(crate) fn ask<T: 'static>(
        &mut self,
        machine: Machine,
        work: impl AsyncFnOnce(SimulatedNode) -> T + 'static,
    ) -> anyhow::Result<Option<T>> {
        let mut answer = self.nodes[machine]
            .ask(async |node| tokio::time::timeout(RECOVERY_LIMIT, work(node)).await);
        loop {
            match answer.try_recv() {
                Err(TryRecvError::Empty) => self.step()?,
                Err(TryRecvError::Closed) => return Ok(None),
                Ok(answer) => return Ok(Some(answer?)),
            }
        }
    }

    /// Runs until all nodes are ready, and each of them sees all homes served with all their copies.
    pub(crate) fn until_healthy(&mut self) -> anyhow::Result<()> {
        let mut last = None;
        let waited = self.run_until("the cluster does not recover", |cluster| {
            last = cluster.illness()?;
            Ok(last.is_none())
        });
        waited.map_err(|error| anyhow!("{error}: {}", last.unwrap_or_default()))
    }

    fn illness(&mut self) -> anyhow::Result<Option<String>> {
        for machine in 0..self.nodes.len() {
            let Some(HomesInfo { homes, .. }) = self.ask(machine, async |it| it.homes().await)?
            else {
                return Ok(Some(format!("n{machine} is not ready")));
            };
            for home in homes {
                let in_sync = home.copies.iter().filter(|copy| copy.in_sync).count();
                if home.state != HomeState::Ok || in_sync < self.copies {
                    return Ok(Some(format!("n{machine} reports {home:?}")));
                }
            }
        }
        Ok(None)
    }
}
