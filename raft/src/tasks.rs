//! The long-running tasks of a member. Their state is in [`Core`], so they can be restarted.

use std::sync::Arc;

use spanmq_supervisor::Supervisor;
use tokio::runtime::Handle;

use crate::core::Core;
use crate::{
    address, bootstrap, certificates, group_commit, lease_tasks, levels, members, reconfigure,
    route_gc,
};

/// Runs `task` under a supervisor, which restarts it after a panic, until it returns or the runtime
/// stops.
pub(crate) fn spawn<F>(
    runtime: &Handle,
    core: &Arc<Core>,
    name: &'static str,
    task: impl Fn(Arc<Core>) -> F + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let core = core.clone();
    Supervisor::new(runtime.clone()).spawn(format!("raft: {name}"), move || task(core.clone()));
}

/// Starts all background tasks that depend only on `core`.
pub(crate) fn spawn_all(runtime: &Handle, core: &Arc<Core>) {
    spawn(runtime, core, "entries", group_commit::write_entries);
    spawn(runtime, core, "members", members::follow_members);
    spawn(runtime, core, "voters", reconfigure::settle_voters);
    spawn(runtime, core, "removed members", reconfigure::forget_removed);
    spawn(runtime, core, "removal", members::notice_removal);
    spawn(runtime, core, "older cluster", bootstrap::detect_duplicate);
    spawn(runtime, core, "place", address::keep_registered);
    spawn(runtime, core, "levels", levels::follow);
    spawn(runtime, core, "certificates", certificates::maintain);
    spawn(runtime, core, "leadership", lease_tasks::follow_leadership);
    spawn(runtime, core, "confirmation", lease_tasks::confirm_leadership);
    spawn(runtime, core, "lease", lease_tasks::renew_lease);
    spawn(runtime, core, "collection", route_gc::collect_dead);
}
