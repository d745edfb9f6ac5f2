//! The task that each node runs for each home. It serves the home when the home's register names
//! this node as primary, and otherwise carries out the steps of a [`Watcher`].

use std::sync::Arc;
use std::time::Instant;

use spanmq_host::blocking;
use spanmq_queue::HolderKind;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_replica::{OwnCopy, Step, Takeover, Watcher};
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Home, Incarnation, NodeId};
use spanmq_supervisor::ticker;
use spanmq_transport::Registers;
use tokio::sync::watch;
use tokio::time::Interval;

use super::copy::JournalCopy;
use super::{Homes, SLOW_TICK, TICK};

/// A takeover that this node has proposed.
struct Proposed {
    takeover: Takeover,
    /// The home's register before the takeover.
    former: Home,
    /// The registers of all homes before the takeover.
    registers: Vec<Home>,
}

pub(super) struct HomeRole {
    pub(super) homes: Arc<Homes>,
    pub(super) id: NodeId,
    pub(super) copy: Arc<JournalCopy>,
    /// The last primary that this task has seen, with its epoch and incarnation, unless it is this
    /// node.
    pub(super) former: Option<(u64, (NodeId, Incarnation))>,
    proposed: Option<Proposed>,
    registers: watch::Receiver<Registers>,
    ticks: [Interval; 2],
}

impl HomeRole {
    pub(super) fn new(homes: Arc<Homes>, id: NodeId, copy: Arc<JournalCopy>) -> Self {
        let registers = homes.router.watch_registers();
        Self {
            homes,
            id,
            copy,
            former: None,
            proposed: None,
            registers,
            ticks: [TICK, SLOW_TICK].map(ticker),
        }
    }

    /// Serves the home or watches for its failover, for as long as the home exists.
    pub(super) async fn run(mut self) {
        let copy = self.copy.clone();
        if let Err(error) = blocking(move || copy.open()).await {
            tracing::error!(%error, home = self.id, "the copy of a session journal cannot be read");
        }
        self.homes.spawn(self.homes.clone().read_ahead(self.id, self.copy.clone()));
        // The last epoch in which this node became primary. No epoch is started twice.
        let (mut served, mut watcher) = (0, Watcher::default());
        while let Some(home) = self.register().await {
            if self.homes.is_stopping() {
                return;
            }
            self.complete_takeover(&home).await;
            if home.server == self.homes.raft.id()
                && home.in_sync.contains(&self.copy.status().copy)
                && home.epoch > served
            {
                served = home.epoch;
                self.serve(home).await;
                watcher = Watcher::default();
            } else {
                let is_alert = self.watch(&mut watcher, &home).await;
                self.pause(is_alert).await;
            }
        }
        self.homes.copies.lock().remove(&self.id);
        self.copy.preparation.asked.notify_one();
        while self.copy.status().active_in > 0 {
            tokio::time::sleep(TICK).await;
        }
        blocking(move || self.copy.delete()).await;
    }

    /// Waits for the next tick, or until a register or this node's copy changes.
    pub(super) async fn pause(&mut self, is_alert: bool) {
        tokio::select! {
            _ = self.ticks[usize::from(!is_alert)].tick() => {}
            _ = self.registers.changed() => {}
            () = self.copy.changed.notified() => {}
        }
    }

    /// Returns the home's register, or `None` if the home has ended. Registers this node's first home
    /// if need be.
    async fn register(&mut self) -> Option<Home> {
        loop {
            let homes = self.homes.clone();
            if let Some(home) = homes.router.register(self.id) {
                return Some(home);
            }
            if self.id == homes.raft.id() {
                homes.register_first(&self.copy).await;
            } else if !self.copy.wishes.lock().is_opening
                // Only an up-to-date state can tell that the home has ended.
                && homes.raft.read_barrier().await.is_ok()
                && homes.raft.state().cluster().home(self.id).is_none()
            {
                return None;
            }
            if homes.router.register(self.id).is_none() {
                self.pause(true).await;
            }
        }
    }

    /// Carries out one step of the watcher. Returns whether the next one is due soon.
    async fn watch(&mut self, watcher: &mut Watcher, home: &Home) -> bool {
        let (homes, copy) = (self.homes.clone(), self.copy.clone());
        if home.server != homes.raft.id()
            && self.former.is_none_or(|(epoch, _)| epoch != home.epoch)
        {
            let member = homes.raft.state().cluster().member(home.server).cloned();
            self.former = member.map(|it| (home.epoch, (it.id, it.incarnation)));
        }
        if std::mem::take(&mut copy.wishes.lock().is_demanded) {
            watcher.demand(Instant::now());
        }
        watcher.links_wait = homes.links_wait(home);
        match watcher.tick(Instant::now(), home, &self.own(false), &homes.view(self.id).facts()) {
            Step::Rest => return false,
            Step::Watch => {}
            Step::SetAside => homes.set_aside(self.id, copy).await,
            Step::Delete => blocking(move || copy.delete()).await,
            Step::Ask { nodes, prepare } => {
                if prepare {
                    copy.preparation.want(home.epoch + 1);
                }
                let mut answers = Vec::new();
                for node in nodes {
                    answers.push((
                        node,
                        homes.ask(node, self.id).await.map_or_else(|why| why, Into::into),
                    ));
                }
                let (own, view) = (self.own(true), homes.view(self.id));
                if let Some(takeover) =
                    watcher.answered(Instant::now(), home, &own, &answers, &view.facts())
                {
                    self.take_over(home, takeover).await;
                }
            }
        }
        true
    }

    /// Describes this node's copy. Whether it is partial is read `from_disk`, and otherwise left out.
    fn own(&self, from_disk: bool) -> OwnCopy {
        let (homes, copy) = (&self.homes, &self.copy);
        let is_left_behind =
            !homes.raft.state().cluster().left_behind(self.id, homes.raft.id()).is_empty();
        // A home without mirrors has no other candidate, so its clients need even a low disk.
        let defers =
            homes.is_low() && homes.router.register(self.id).is_some_and(|it| it.has_mirrors());
        OwnCopy {
            status: copy.status(),
            is_willing: homes.is_willing() && copy.is_fit() && !defers,
            is_partial: from_disk && copy.is_partial(),
            is_left_behind,
        }
    }

    async fn take_over(&mut self, home: &Home, takeover: Takeover) {
        #[cfg(feature = "testing")]
        if fail::eval("homes::take_over", |_| ()).is_some() {
            return;
        }
        let command = match takeover.clone() {
            Takeover::FailOver(next) | Takeover::Salvage(next) => ClusterCommand::PutHome(next),
            Takeover::Adopt(next) => ClusterCommand::AdoptHome(next),
        };
        let registers = self.homes.registers();
        self.proposed = Some(Proposed { takeover, former: home.clone(), registers });
        self.homes.propose_after(self.homes.failover_marks(home), command).await;
    }

    /// Reports the proposed takeover once the register shows it, and deletes a copy that an adoption
    /// has made obsolete. The answer to the proposal does not count, because it can time out.
    async fn complete_takeover(&mut self, register: &Home) {
        let outcome = self.proposed.as_ref().and_then(|it| it.takeover.has_happened(register));
        let proposed = self.proposed.take_if(|_| outcome.is_some());
        let Some(Proposed { takeover, former: home, registers: before }) = proposed else { return };
        let (homes, name, from) = (&self.homes, &home.name, home.server);
        if outcome == Some(false) || from == homes.raft.id() && !home.has_mirrors() {
            return;
        }
        homes.broker.metrics().home_takeovers.inc();
        // Leave out planned restarts: that of the whole cluster, which has reopened this copy too, and
        // that of a node whose empty first home had no reason to move.
        let has_restarted = home.has_mirrors() && !home.in_sync.contains(&self.copy.status().copy);
        if from != homes.raft.id() && !has_restarted && homes.sessions_in(home.id) > 0 {
            homes.spawn(homes.clone().count_failure(home.clone(), before));
        }
        match takeover {
            Takeover::FailOver(_) => {
                tracing::warn!(home = %name, from, "a home has lost its primary; this node takes over");
            }
            Takeover::Adopt(_) => {
                tracing::warn!(
                    home = %name, from,
                    "the only copy of a home is unreachable; its sessions resume here, and their queues follow when that node returns"
                );
                let copy = self.copy.clone();
                if copy.status().position.next > 0 {
                    blocking(move || copy.delete()).await;
                }
            }
            Takeover::Salvage(_) if homes.sessions_in(self.id) == 0 => {}
            Takeover::Salvage(_) => {
                tracing::error!(home = %name, "all copies in sync were removed; the latest messages are lost");
                // Their number is unknown.
                let lost = LossCounts::of(LossReason::NodeRemoved, 1);
                homes.broker.report_loss(HolderKind::Home.named(name.clone()), &lost);
            }
        }
    }
}
