//! The simulated clusters with their clients: advances their time, and tells whether they are healthy.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{anyhow, bail};
use spanmq::SimulatedNode;
use spanmq_api::{HomeState, HomesInfo};
use tokio::sync::oneshot::error::TryRecvError;
use turmoil::Sim;

use crate::clients::Clients;
use crate::emqx::Emqx;
use crate::machines;
use crate::node::Node;
use crate::plan::{Cluster, LinkKind, Machine, Plan};

/// The hosts run in turn, each for this long.
const TICK: Duration = Duration::from_millis(4);
/// How long the clusters may take to recover from their faults. A link needs up to two periods of its
/// keep-alive to give up a connection that has lost packets.
const RECOVERY_LIMIT: Duration = Duration::from_secs(150);
/// The process ends with SIGALRM if a simulated second takes this many real ones.
const REAL_SECONDS_MAX: u32 = 60;
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// The interval at which the history notes the nodes that lack their lease.
const LEASE_SAMPLE_MS: u32 = 100;

pub(crate) struct World {
    pub(crate) sim: Sim<'static>,
    /// By machine. EMQX has no entry; its machine is the last.
    pub(crate) nodes: Vec<Node>,
    pub(crate) emqx: Option<Rc<Emqx>>,
    pub(crate) clients: Rc<Clients>,
    pub(crate) plan: Rc<Plan>,
}

impl World {
    /// Starts the nodes, the links and the clients, and waits until the subscribers have their sessions.
    pub(crate) fn start(seed: u64, plan: Plan, folder: &Path) -> anyhow::Result<Self> {
        let mut sim = turmoil::Builder::new()
            .epoch(UNIX_EPOCH)
            .rng_seed(seed)
            .enable_random_order()
            .tick_duration(TICK)
            .min_message_latency(Duration::ZERO)
            .max_message_latency(plan.latency_max)
            .tcp_capacity(1_024)
            .build();
        crate::node::write_rules(folder)?;
        machines::set_read_errors(plan.has_read_errors);
        let all = Vec::from_iter(Cluster::ALL.into_iter().flat_map(|it| plan.nodes(it)));
        all.iter().for_each(|it| machines::set_clock(*it, plan.clock_errors_ms[*it]));
        let nodes = all.iter().map(|it| Node::add(&mut sim, *it, &plan, folder)).collect();
        let (plan, clients) = (Rc::new(plan), Rc::<Clients>::default());
        let emqx = plan.is(LinkKind::Emqx).then(|| Emqx::add(&mut sim, &plan, &clients));
        let mut world = Self { sim, nodes, emqx, clients, plan: plan.clone() };
        for rank in 0..plan.nodes(Cluster::A).len() {
            let next = Cluster::ALL.map(|it| plan.nodes(it).nth(rank)).into_iter().flatten();
            next.clone().for_each(|it| world.nodes[it].start(&mut world.sim, rank == 0));
            let are_ready =
                |world: &mut Self| Ok(next.clone().all(|it| world.nodes[it].is_ready()));
            world.run_until("a node does not join", are_ready)?;
        }
        world.create_links()?;
        let clients = world.clients.clone();
        world.sim.host("clients", move || clients.clone().run(plan.clone()));
        world.run_until("clients cannot subscribe", |it| Ok(it.clients.have_subscribed()))?;
        world.until_healthy()?;
        Ok(world)
    }

    fn step(&mut self) -> anyhow::Result<()> {
        if self.sim.elapsed().subsec_millis() == 0 {
            nix::unistd::alarm::set(REAL_SECONDS_MAX);
            crate::log::flush();
        }
        self.sim.step().map_err(|error| anyhow!("{error}"))?;
        for node in self.nodes.iter_mut().filter(|node| node.has_exited()) {
            node.kill(&mut self.sim)?;
        }
        if self.sim.elapsed().subsec_millis() == 0 {
            self.sample_links();
            self.change_a_login();
        }
        if self.sim.elapsed().subsec_millis().is_multiple_of(LEASE_SAMPLE_MS) {
            self.sample_leases();
        }
        Ok(())
    }

    fn sample_leases(&self) {
        for machine in self.plan.nodes(Cluster::A) {
            let clients = self.clients.clone();
            drop(self.nodes[machine].ask(async move |node| {
                if !node.raft.lease_held() {
                    clients.history.borrow_mut().lacks_lease(machine);
                }
            }));
        }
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

    /// Runs until `problem` finds none, and fails with the last one if that takes too long.
    pub(crate) fn run_until_none(
        &mut self,
        what: &str,
        mut problem: impl FnMut(&mut Self) -> anyhow::Result<Option<String>>,
    ) -> anyhow::Result<()> {
        let mut last = None;
        let waited = self.run_until(what, |world| {
            last = problem(world)?;
            Ok(last.is_none())
        });
        waited.map_err(|error| anyhow!("{error}: {}", last.unwrap_or_default()))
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
        self.run_until_none("a cluster does not recover", Self::illness)
    }

    fn illness(&mut self) -> anyhow::Result<Option<String>> {
        for machine in 0..self.nodes.len() {
            let Some(HomesInfo { homes, .. }) = self.ask(machine, async |it| it.homes().await)?
            else {
                return Ok(Some(format!("n{machine} is not ready")));
            };
            for home in homes {
                let in_sync = home.copies.iter().filter(|copy| copy.in_sync).count();
                if home.state != HomeState::Ok
                    || in_sync < self.plan.copies_in(self.plan.cluster_of(machine))
                {
                    return Ok(Some(format!("n{machine} reports {home:?}")));
                }
            }
        }
        Ok(None)
    }
}
