//! Begins and ends the faults of a plan.

use std::fs;
use std::time::Duration;

use anyhow::Context as _;
use spanmq::SimulatedNode;

use crate::machines::{self, Disk, name};
use crate::plan::{Cluster, Damage, Fault, Machine, Outage, Round, Timed};
use crate::world::World;
use crate::{files, line};

const DRAINED_PER_SECOND: u32 = 100;
const MINUTE_MS: i64 = 60_000;
const BOOTS_BEHIND_MS: i64 = 180 * MINUTE_MS;
const SLOW_LINE_LATENCY: Duration = Duration::from_millis(300);
const DISTANT_LATENCY: Duration = Duration::from_millis(600);
const OVERLOAD_LATENCY: Duration = Duration::from_millis(600);

impl World {
    pub(crate) fn play(&mut self, round: &Round) -> anyhow::Result<()> {
        let loses_data = round.faults.iter().any(|it| it.fault.loses_data());
        if loses_data {
            self.until_healthy()?;
        } else {
            self.back_up()?;
        }
        let events =
            |&Timed { fault, after, lasts }| [(after, true, fault), (after + lasts, false, fault)];
        let mut events = Vec::from_iter(round.faults.iter().flat_map(events));
        events.sort_by_key(|(at, ..)| *at);
        let start = self.sim.elapsed();
        for (at, begins, fault) in events {
            self.run_to(start + at)?;
            self.switch(fault, begins)?;
        }
        if loses_data { self.until_healthy() } else { self.run_for(round.pause) }
    }

    /// Begins or ends a fault, and records that.
    pub(crate) fn switch(&mut self, fault: Fault, begins: bool) -> anyhow::Result<()> {
        let verb = if begins { "begins" } else { "ends" };
        tracing::info!("==== {:.3} s: {fault:?} {verb}", self.sim.elapsed().as_secs_f64());
        if let (Fault::Stop(node), false) = (fault, begins) {
            self.run_until("a node does not stop", |it| Ok(!it.nodes[node].is_stopping()))?;
        }
        self.clients.history.borrow_mut().fault(fault, begins, self.sim.elapsed());
        if begins { self.begin(fault) } else { self.end(fault) }
    }

    fn back_up(&self) -> anyhow::Result<()> {
        Ok(self
            .nodes
            .iter()
            .try_for_each(|it| files::restore_journals(&it.backup(), &it.data()))?)
    }

    fn begin(&mut self, fault: Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(node) => self.kill(node)?,
            Fault::KillAll(cluster) => {
                self.plan.nodes(cluster).try_for_each(|node| self.kill(node))?;
                self.set_emqx_down(cluster, true);
            }
            Fault::PowerOff(node) => self.power_off(node)?,
            Fault::Stop(node) => self.nodes[node].stop(),
            Fault::Isolate(node, outage) => {
                self.others(node).for_each(|it| self.cut(node, it, outage))
            }
            Fault::Cut(node, other, outage) => self.cut(node, other, outage),
            Fault::Distant(node) => self.set_latency(node, DISTANT_LATENCY, DISTANT_LATENCY),
            Fault::LowDisk(node) => machines::set_disk(node, Disk::Low),
            Fault::FullDisk(node) => machines::set_disk(node, Disk::Full),
            Fault::SlowDisk(node) => machines::set_disk(node, Disk::Slow),
            Fault::SlowStorage => self.set_disks(Disk::SteadilySlow),
            Fault::Drain(node) => drop(self.nodes[node].ask(async |it| {
                it.broker.drain(None, DRAINED_PER_SECOND, Duration::ZERO).await;
            })),
            Fault::Move(from, to) => self.request_moves(from, to),
            Fault::Damage(node, damage) => self.damage(node, damage)?,
            Fault::Replace(node) => self.power_off(node)?,
            Fault::ClockStep(node, minutes) => machines::set_clock(node, minutes * MINUTE_MS),
            Fault::BootBehind(node) => {
                self.kill(node)?;
                files::reboot(&self.nodes[node].data())?;
                machines::set_clock(node, -BOOTS_BEHIND_MS);
                self.restart(node);
            }
            Fault::CutLine(outage, true) => self.lines().for_each(|(a, b)| self.cut(a, b, outage)),
            Fault::CutLine(outage, false) => self.lines().for_each(|(a, b)| self.cut(b, a, outage)),
            Fault::CutFromRemote(node, outage) => {
                self.plan.machines(Cluster::B).for_each(|it| self.cut(node, it, outage))
            }
            Fault::Overload => self.overload(true),
            Fault::SlowLine => self.slow_lines(true),
            Fault::DisableHalf => self.enable_remote_half(false)?,
            Fault::Busy => self.emqx.iter().for_each(|it| it.set_busy(true)),
        }
        Ok(())
    }

    fn end(&mut self, fault: Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(node) | Fault::Stop(node) | Fault::Damage(node, _) => self.restart(node),
            Fault::KillAll(cluster) => {
                self.plan.nodes(cluster).for_each(|node| self.restart(node));
                self.set_emqx_down(cluster, false);
            }
            Fault::PowerOff(node) => self.power_on(node),
            Fault::Isolate(node, _) => self.others(node).for_each(|it| self.repair(node, it)),
            Fault::Cut(node, other, _) => self.repair(node, other),
            Fault::Distant(node) => self.set_latency(node, Duration::ZERO, self.plan.latency_max),
            Fault::LowDisk(node) | Fault::FullDisk(node) | Fault::SlowDisk(node) => {
                machines::set_disk(node, Disk::Healthy);
            }
            Fault::Drain(node) => drop(self.nodes[node].ask(async |it| it.broker.end_drain())),
            Fault::Move(..) | Fault::ClockStep(..) => {}
            Fault::Replace(node) => self.replace(node)?,
            Fault::BootBehind(node) => machines::set_clock(node, BOOTS_BEHIND_MS),
            Fault::CutLine(..) => self.lines().for_each(|(a, b)| self.repair(a, b)),
            Fault::CutFromRemote(node, _) => {
                self.plan.machines(Cluster::B).for_each(|it| self.repair(node, it))
            }
            Fault::SlowStorage => self.set_disks(Disk::Healthy),
            Fault::Overload => self.overload(false),
            Fault::SlowLine => self.slow_lines(false),
            Fault::DisableHalf => self.enable_remote_half(true)?,
            Fault::Busy => self.emqx.iter().for_each(|it| it.set_busy(false)),
        }
        Ok(())
    }

    fn others(&self, node: Machine) -> impl Iterator<Item = Machine> + use<> {
        self.plan.nodes(self.plan.cluster_of(node)).filter(move |other| *other != node)
    }

    /// Each machine of `a` with each of `b`.
    fn lines(&self) -> impl Iterator<Item = (Machine, Machine)> + use<> {
        let remote = self.plan.machines(Cluster::B);
        self.plan.machines(Cluster::A).flat_map(move |a| remote.clone().map(move |b| (a, b)))
    }

    fn set_disks(&self, disk: Disk) {
        self.plan.nodes(Cluster::A).for_each(|node| machines::set_disk(node, disk));
    }

    fn slow_lines(&self, is_slow: bool) {
        line::set_slow(is_slow);
        let latency = if is_slow { SLOW_LINE_LATENCY } else { self.plan.latency_max };
        self.lines().for_each(|(a, b)| self.sim.set_link_latency(name(a), name(b), latency));
    }

    /// Sets the range of the latency between `node` and the other members.
    fn set_latency(&self, node: Machine, min: Duration, max: Duration) {
        for other in self.others(node) {
            self.sim.set_link_latency(name(node), name(other), min);
            self.sim.set_link_max_message_latency(name(node), name(other), max);
        }
    }

    fn overload(&self, is_starved: bool) {
        let latency = if is_starved { OVERLOAD_LATENCY } else { self.plan.latency_max };
        for node in self.plan.nodes(Cluster::A) {
            machines::set_starved(node, is_starved);
            let set =
                |other| self.sim.set_link_max_message_latency(name(node), name(other), latency);
            self.others(node).for_each(set);
        }
    }

    fn set_emqx_down(&mut self, cluster: Cluster, is_down: bool) {
        if let Some(emqx) = self.emqx.as_ref().filter(|_| cluster == Cluster::B) {
            emqx.set_down(&mut self.sim, is_down);
        }
    }

    fn kill(&mut self, node: Machine) -> anyhow::Result<()> {
        Ok(self.nodes[node].kill(&mut self.sim)?)
    }

    /// Starts a node, unless its whole cluster must stay down: the checks rely on that.
    fn restart(&mut self, node: Machine) {
        let is_remote = self.plan.cluster_of(node) == Cluster::B;
        if !(is_remote && self.clients.history.borrow().is_remote_down()) {
            self.nodes[node].start(&mut self.sim, false);
        }
    }

    fn power_off(&mut self, node: Machine) -> anyhow::Result<()> {
        self.others(node).for_each(|other| self.cut(node, other, Outage::Dropped));
        self.kill(node)
    }

    fn power_on(&mut self, node: Machine) {
        self.others(node).for_each(|other| self.repair(node, other));
        self.restart(node);
    }

    fn cut(&self, from: Machine, to: Machine, outage: Outage) {
        // turmoil cannot change one kind of outage into another.
        self.repair(from, to);
        match outage {
            Outage::Dropped => self.sim.partition(name(from), name(to)),
            Outage::Delayed => self.sim.hold(name(from), name(to)),
            Outage::DroppedOneWay => self.sim.partition_oneway(name(from), name(to)),
        }
    }

    fn repair(&self, from: Machine, to: Machine) {
        self.sim.release(name(from), name(to));
        self.sim.repair(name(from), name(to));
    }

    fn request_moves(&self, from: Machine, to: Machine) {
        drop(self.nodes[from].ask(async move |node| {
            let Some(to) = id_of(&node, to) else { return };
            let state = node.raft.state().clone();
            for home in state.cluster().homes().filter(|home| home.server == node.raft.id()) {
                node.request_move(home.id, to);
            }
        }));
    }

    fn damage(&mut self, machine: Machine, damage: Damage) -> anyhow::Result<()> {
        self.kill(machine)?;
        let node = &self.nodes[machine];
        Ok(match damage {
            Damage::LostTail => files::cut_logs(&node.data(), &node.synced),
            Damage::OldBackup => files::restore_journals(&node.data(), &node.backup()),
            Damage::Emptied => files::restore_journals(&node.data(), &node.data().join("nothing"))
                .and_then(|()| files::remove_link_buffers(&node.data())),
        }?)
    }

    /// Does what an operator does about a lost machine.
    fn replace(&mut self, lost: Machine) -> anyhow::Result<()> {
        let helper = self.others(lost).next().context("a cluster has several nodes")?;
        self.run_until("a lost node cannot be removed", |cluster| {
            let is_removed = cluster.ask(helper, async move |node| match id_of(&node, lost) {
                Some(id) => node.raft.remove(id).await.is_ok(),
                None => true,
            });
            Ok(is_removed? == Some(true))
        })?;
        let node = &self.nodes[lost];
        [node.data(), node.backup()]
            .iter()
            .filter(|it| it.exists())
            .try_for_each(fs::remove_dir_all)?;
        self.power_on(lost);
        Ok(())
    }
}

/// The ID of the member on `machine`, as `node` knows it.
fn id_of(node: &SimulatedNode, machine: Machine) -> Option<u64> {
    let (state, name) = (node.raft.state(), name(machine));
    state.cluster().members().find(|it| it.name.starts_with(&name)).map(|it| it.id)
}
