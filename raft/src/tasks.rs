//! The long-running tasks of a member. They keep their state in [`Core`], so they can be restarted
//! after a panic.

use std::sync::Arc;

use spanmq_supervisor::Supervisor;
use tokio::runtime::Handle;

use crate::compaction::compact;
use crate::core::Core;
use crate::member::{
    catch_up, exchange_reports, follow_members, maintain_certificate, notice_removal,
    resume_elections,
};
use crate::proposals::{Pipeline, Proposer};

/// Starts all background tasks, and returns the handle that feeds the proposal task.
pub(crate) fn spawn_all(runtime: &Handle, core: &Arc<Core>) -> Proposer {
    let Core { options, identity, consensus, leadership, client, .. } = &**core;
    let (pipeline, proposer) = Pipeline::new(options, identity, consensus, leadership, client);
    let pipeline = Arc::new(pipeline);
    let tasks = Tasks { runtime, core };
    tasks.spawn("proposals", move |_| pipeline.clone().run());
    tasks.spawn("entries", async |core| core.leadership.write_entries().await);
    tasks.spawn("compaction", async |core| {
        compact(&core.options, &core.consensus, &core.snapshots).await;
    });
    tasks.spawn("members", async |core| {
        follow_members(&core.consensus, &core.port, &core.lifecycle).await;
    });
    tasks.spawn("voters", async |core| core.reconfigurer.settle_voters().await);
    tasks.spawn("removed members", async |core| core.reconfigurer.forget_removed().await);
    tasks.spawn("removal", async |core| {
        notice_removal(&core.consensus, &core.port, &core.lifecycle).await;
    });
    tasks.spawn("reports", async |core| {
        exchange_reports(&core.identity, &core.consensus, &core.port, &core.voting).await;
    });
    tasks.spawn("elections", async |core| resume_elections(&core.consensus, &core.voting).await);
    tasks.spawn("slow elections", async |core| core.elections.finish_slow_ones().await);
    tasks.spawn("slow writes", async |core| core.leadership.announce_slow_writes().await);
    tasks.spawn("slow leaders", async |core| {
        core.elections.wait_for_slow_leaders(&core.identity.dir().join("probe")).await;
    });
    tasks.spawn("catching up", async |core| {
        catch_up(&core.consensus, &core.announcer, &core.voting).await;
    });
    tasks.spawn("older cluster", async |core| core.joiner.detect_duplicate().await);
    tasks.spawn("place", async |core| core.announcer.keep_registered().await);
    tasks.spawn("levels", async |core| core.leadership.raise_level(&core.identity).await);
    tasks.spawn("certificates", async |core| {
        let Core { port, consensus, client, announcer, lifecycle, .. } = &*core;
        maintain_certificate(port, consensus, client, announcer, lifecycle).await;
    });
    tasks.spawn("leadership", async |core| core.leases.follow_leadership().await);
    tasks.spawn("confirmation", async |core| core.leases.confirm_leadership().await);
    tasks.spawn("lease", async |core| core.leases.renew_lease().await);
    tasks.spawn("collection", async |core| core.leases.collect_routes().await);
    proposer
}

struct Tasks<'a> {
    runtime: &'a Handle,
    core: &'a Arc<Core>,
}

impl Tasks<'_> {
    /// Runs `task` under a supervisor, which restarts it after a panic, until it returns or the
    /// runtime stops.
    fn spawn<F>(&self, name: &'static str, task: impl Fn(Arc<Core>) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let core = self.core.clone();
        Supervisor::new(self.runtime.clone())
            .spawn(format!("raft: {name}"), move || task(core.clone()));
    }
}
