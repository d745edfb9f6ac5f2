//! Turns a plan into the flags, configuration and environment of a node.

use std::path::Path;

use crate::chaos::clock;
use crate::chaos::plan::{Fault, Feature, Plan, Room, SMALL_MEMORY_BYTES, Workload};
use crate::harness::links::ACL;
use crate::harness::{NodeOptions, free_port};

/// Creates the folder `dir` of the node with index `me`, and returns the options that the plan
/// requires of every node. The caller adds the names, and how the node finds its cluster.
pub(in crate::chaos) fn node_options(
    plan: &Plan,
    dir: &Path,
    me: usize,
) -> anyhow::Result<NodeOptions> {
    std::fs::create_dir_all(dir)?;
    std::fs::write(dir.join("acl.conf"), ACL)?;
    let flags = match plan.has(Feature::Defaults) {
        true => "--dev",
        false => "--dev --snapshot-after 100 --link-actor-ttl-ms 6000 --gc-interval-ms 500",
    };
    Ok(NodeOptions {
        flags: flags.split(' ').map(str::to_owned).collect(),
        config: Some(config(plan, dir)?),
        env: environment(plan, dir, me)?,
        ..NodeOptions::default()
    })
}

fn config(plan: &Plan, dir: &Path) -> anyhow::Result<String> {
    let Plan { durability, queue, .. } = plan;
    let mut lines = vec![format!(
        "authorization {{ sources = [{{type = file, path = \"{}\"}}], no_match = deny }}",
        dir.join("acl.conf").display()
    )];
    if plan.workloads.contains(&Workload::Devices) {
        lines.push(format!("listeners.tcp.devices.bind = \"{}\"", free_port()?));
    }
    lines
        .extend(plan.strategy.iter().map(|it| format!("mqtt.shared_subscription_strategy = {it}")));
    let mut add = |is_on: bool, line: &str| lines.extend(is_on.then(|| line.to_owned()));
    let is_tuned = !plan.has(Feature::Defaults);
    add(is_tuned, &format!("durability = \"{durability}\""));
    add(
        is_tuned,
        &format!("mqtt.max_mqueue_len = {queue}\nlimits.session_stored_messages = {queue}"),
    );
    add(plan.small_homes, "session { home_size = 1, balance_delay = 1s }");
    add(plan.faults().any(|it| matches!(it, Fault::LostDisk { .. })), "cluster.lost_after = 6s");
    add(plan.has(Feature::SmallMemory), &format!("limits.memory_bytes = {SMALL_MEMORY_BYTES}"));
    add(plan.room.is_some(), &format!("limits.memory_bytes = {}", Room::MEMORY_BYTES));
    add(plan.room.is_some(), &format!("limits.backlog_disk_percent = {}", Room::DISK_PERCENT));
    add(
        plan.has(Feature::SmallQueues),
        "limits { session_memory_bytes = 512KB, session_stored_bytes = 512KB }",
    );
    add(
        plan.has(Feature::RateLimits),
        r#"listeners.tcp.devices { messages_rate = "2/s", max_conn_rate = "5/s" }"#,
    );
    add(plan.has(Feature::Mountpoint), r#"listeners.tcp.devices.mountpoint = "y/""#);
    Ok(lines.join("\n") + "\n")
}

/// The environment variables that a node needs at startup for the plan's faults and planted bug.
fn environment(plan: &Plan, dir: &Path, me: usize) -> anyhow::Result<Vec<(String, String)>> {
    let (mut env, mut points) = (Vec::new(), Vec::new());
    if let Some(planted) = &plan.planted
        && planted.on.is_none_or(|on| on == me)
    {
        points.push(format!("{}={}", planted.point, planted.actions));
    }
    if plan.injects(&Fault::PowerLoss) {
        points.push("disk::synced=return".to_owned());
    }
    if !points.is_empty() {
        env.push(("FAILPOINTS".to_owned(), points.join(";")));
    }
    if plan.without_copies {
        env.extend(NodeOptions::without_copies().env);
    }
    if plan.sets_clocks() {
        env.extend(clock::environment(dir)?);
    }
    Ok(env)
}
