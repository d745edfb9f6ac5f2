//! Plays a fault that healthy clusters meet alone, and checks what must go on working while it lasts.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::plan::{Cluster, Fault, LoneFault, Machine, Outage};
use crate::world::World;

const SLOW_TIME: Duration = Duration::from_secs(12);
/// Within this time, a node must notice that the remote is silent, and another one must stand in.
const STAND_IN_LIMIT: Duration = Duration::from_secs(90);

impl World {
    pub(crate) fn play_alone(&mut self, lone: LoneFault) -> anyhow::Result<()> {
        let before = self.leader().context("the healthy cluster has no leader")?;
        let fault = match lone {
            LoneFault::SlowStorage => Fault::SlowStorage,
            LoneFault::LeaderCutFromRemote => Fault::CutFromRemote(before.0, Outage::Delayed),
        };
        self.switch(fault, true)?;
        match lone {
            LoneFault::SlowStorage => {
                self.run_for(SLOW_TIME)?;
                ensure!(self.leader() == Some(before), "slow storage has deposed the leader");
            }
            LoneFault::LeaderCutFromRemote => self.copy_logins_within(STAND_IN_LIMIT)?,
        }
        self.switch(fault, false)?;
        self.until_healthy()
    }

    /// The leader of `a`, and its term.
    fn leader(&self) -> Option<(Machine, u64)> {
        let term = |machine: Machine| self.nodes[machine].peek(|node| node.raft.leads_in())?;
        self.plan.nodes(Cluster::A).filter_map(|it| Some((it, term(it)?))).max_by_key(|it| it.1)
    }
}
