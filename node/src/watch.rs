//! What a running node watches beside its work: the access rules of its cluster (A7), its
//! own memory (L10), and the clock by which sessions end.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use spanmq_config::Config;
use spanmq_mqtt::config::MemoryGauge;
use spanmq_mqtt::{BrokerHandle, KeptClock};
use spanmq_raft::RaftNode;
use spanmq_supervisor::{Supervisor, restarting};

use crate::process::{machine_memory, resident_memory};
use crate::wiring::access::Access;

/// Between two looks at a state that changes all the time.
pub(crate) const DEBOUNCE: Duration = Duration::from_millis(10);
/// How often it is seen whether a restart would find the clock where it is.
const CLOCK_PERIOD: Duration = Duration::from_secs(10);
/// How often memory is looked at.
const MEMORY_PERIOD: Duration = Duration::from_secs(1);
/// Below so many percent of the mark, memory counts as low again.
const LOW_PERCENT: u64 = 90;

/// Takes over the rules and bans of the cluster whenever they change; what they forbid ends. Also keeps the
/// keys of JWKS endpoints fresh.
pub(crate) fn follow_rules(
    raft: &RaftNode,
    access: &Arc<Access>,
    broker: &BrokerHandle,
    supervisor: &Supervisor,
) {
    let keys = access.clone();
    supervisor.spawn("JWKS", move || keys.clone().refresh_keys());
    let (bans, node) = (access.bans.clone(), raft.clone());
    supervisor.spawn("bans", move || bans.clone().follow(node.clone()));
    let (bans, node) = (access.bans.clone(), raft.clone());
    supervisor.spawn("expiry of bans", move || bans.clone().expire(node.clone()));
    let (bans, clients) = (access.bans.clone(), broker.clone());
    supervisor.spawn("banned connections", move || bans.clone().sweep(clients.clone()));
    let (hub, sessions) = (raft.clone(), broker.clone());
    supervisor
        .spawn("sites", move || crate::wiring::access::sites::sweep(hub.clone(), sessions.clone()));
    let (raft, access, broker) = (raft.clone(), access.clone(), broker.clone());
    supervisor.spawn("access rules", move || rules(raft.clone(), access.clone(), broker.clone()));
}

async fn rules(raft: RaftNode, access: Arc<Access>, broker: BrokerHandle) {
    let mut applied = raft.applied();
    loop {
        let rules = spanmq_api::ClusterRules::find(&raft.state());
        if access.rules.follow(rules) {
            tracing::info!("the cluster's rules have changed; subscriptions they forbid now end");
            broker.rights_changed();
        }
        // One change is seen at once; of many in a row, one look sees them all.
        tokio::time::sleep(DEBOUNCE).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// The time by which sessions end goes on from the run before.
pub(crate) fn persist_clock(config: &Config, supervisor: &Supervisor) {
    let clock = Arc::new(Mutex::new(KeptClock::resume(config.node.data_dir.join("clock"))));
    supervisor.spawn("clock", move || {
        let clock = clock.clone();
        async move {
            loop {
                let clock = clock.clone();
                // A panic would be told by the clock itself; the next look tries again.
                let _ = tokio::task::spawn_blocking(move || clock.lock().note()).await;
                tokio::time::sleep(CLOCK_PERIOD).await;
            }
        }
    });
}

/// Above the mark, new connections and publishes over quota are refused until memory is low again.
pub(crate) fn watch_memory(config: &Config, gauge: MemoryGauge) {
    let limits = &config.limits;
    let total = limits.memory.finite().map(|size| size.0).or_else(machine_memory);
    let mark = total.unwrap_or(u64::MAX) / 100 * u64::from(limits.memory_high_percent);
    actix_rt::spawn(restarting("memory", move || {
        let gauge = gauge.clone();
        async move {
            loop {
                actix_rt::time::sleep(MEMORY_PERIOD).await;
                let was_high = gauge.is_high();
                // The allocator returns freed memory to the system only while it is being used.
                mimalloc::collect(was_high);
                let Some(used) = resident_memory() else { continue };
                let high = if was_high { used > mark / 100 * LOW_PERCENT } else { used > mark };
                if high != was_high {
                    tracing::warn!(used, mark, high, "memory crossed its mark");
                }
                gauge.set(high);
            }
        }
    }));
}
