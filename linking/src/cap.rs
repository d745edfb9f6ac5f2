//! Enforces a link's cap (its rate and volume limits) on this node. The allowances are computed in
//! [`spanmq_link_protocol::cap`]; the connections read them from the link's meter.

mod inbound;

pub use inbound::InboundMeter;

use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_clock::wall_ms;
use spanmq_link_protocol::cap::{RateDemand, Volume, VolumeRecord, rate_share};
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_state::State;
use tokio::task::JoinHandle;

use crate::context::Common;
use crate::nodes::{self, Kind};
use crate::registry::LinkState;

/// Key prefix of the replicated settings that store volume usage; `LINK/NODE_ID` follows it.
const COUNTS: &str = "links.volume/";
const VOLUME_PERIOD: Duration = Duration::from_millis(250);
/// Interval for storing a link's volume usage in the replicated state while traffic is light.
const STORE_PERIOD: Duration = Duration::from_secs(60);
/// Age (two months) at which usage records are deleted, such as those of deleted links and nodes.
const COUNT_AGE_MAX_S: u64 = 62 * 86_400;
const RATE_PERIOD: Duration = Duration::from_millis(500);

/// The background tasks that enforce one link's cap. Dropping this aborts them.
pub(crate) struct CapKeeper(Vec<JoinHandle<()>>);

impl CapKeeper {
    /// Starts the tasks. The link's current cap is already in force when this returns.
    pub(crate) fn start(common: &Common, state: &Arc<LinkState>) -> Self {
        let (link, mut tasks) = (state.entry.read().config.clone(), Vec::new());
        let rate = link.cap.rate.as_ref().map(|rate| rate.as_bytes());
        let senders = senders(common, &link);
        let share = rate.map(|rate| rate / senders);
        state.status.server().meter.throttle.lock().set(share);
        *state.rate_demand.lock() = RateDemand { share: share.unwrap_or(0), ..Default::default() };
        if let Some(rate) = rate.filter(|_| link.mqtt.is_none()) {
            tasks.push(actix::spawn(share_rate(common.clone(), state.clone(), rate)));
        }
        if refresh_volume(common, state).is_some() {
            tasks.push(actix::spawn(count_volume(common.clone(), state.clone())));
        }
        Self(tasks)
    }

    pub(crate) fn has_died(&self) -> bool {
        self.0.iter().any(JoinHandle::is_finished)
    }
}

impl Drop for CapKeeper {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

/// The number of nodes that send on the link at the same time and therefore share its cap.
fn senders(common: &Common, link: &LinkConfig) -> u64 {
    if link.mqtt.is_some() || !link.cap.is_set() {
        1
    } else {
        nodes::others(common).len() as u64 + 1
    }
}

async fn share_rate(common: Common, state: Arc<LinkState>, rate: u64) {
    let (name, meter) =
        (state.entry.read().config.name.clone(), state.status.server().meter.clone());
    let mut last = (Instant::now(), meter.written());
    loop {
        tokio::time::sleep(RATE_PERIOD).await;
        let others = nodes::ask_others(&common, Kind::RateDemand, &name, RATE_PERIOD).await;
        let now = Instant::now();
        let (then, before) = std::mem::replace(&mut last, (now, meter.written()));
        let used = ((last.1 - before) as f64 / (now - then).as_secs_f64()) as u64;
        let is_limited = meter.throttle.lock().is_limiting(now);
        let waiting = is_limited.then(|| state.highest_waiting_priority()).flatten();
        let own = RateDemand { waiting, used, share: 0 };
        let share = rate_share(rate, own, &others);
        meter.throttle.lock().set(Some(share));
        *state.rate_demand.lock() = RateDemand { share, ..own };
    }
}

async fn count_volume(common: Common, state: Arc<LinkState>) {
    let mut stored_at = Instant::now();
    forget_old_counts(&common).await;
    loop {
        tokio::time::sleep(VOLUME_PERIOD).await;
        let is_urgent = refresh_volume(&common, &state).is_some_and(|volume| volume.is_urgent);
        if is_urgent || stored_at.elapsed() >= STORE_PERIOD {
            store_count(&common, &state).await;
            stored_at = Instant::now();
        }
    }
}

/// Stores this node's volume usage in the replicated state. Without a quorum, the node keeps
/// counting locally and stays within its allowance.
pub(crate) async fn store_count(common: &Common, state: &LinkState) {
    let Some(record) = refresh_volume(common, state).and_then(|volume| volume.unstored) else {
        return;
    };
    let key = format!("{COUNTS}{}/{}", state.entry.read().config.name, common.node_id);
    common.put_setting(&key, serde_json::to_string(&record).ok().as_deref()).await;
    refresh_volume(common, state);
}

async fn forget_old_counts(common: &Common) {
    let is_old = |record: &VolumeRecord| record.since_s + COUNT_AGE_MAX_S < wall_ms() / 1_000;
    let all = common.ports.cluster.get(|state| counts(state, COUNTS));
    for (key, _) in all.into_iter().filter(|(_, record)| is_old(record)) {
        common.put_setting(&key, None).await;
    }
}

fn counts(state: &State, prefix: &str) -> Vec<(Arc<str>, VolumeRecord)> {
    let settings = state.cluster().settings_below(prefix);
    settings
        .filter_map(|(key, it)| Some((key.clone(), serde_json::from_str(&it.value).ok()?)))
        .collect()
}

/// Recomputes this node's volume allowance and applies it to the link's meter. Returns `None` if
/// the link has no volume cap.
fn refresh_volume(common: &Common, state: &LinkState) -> Option<Volume> {
    let (link, meter) = (state.entry.read().config.clone(), state.status.server().meter.clone());
    let seen = link.cap.volume.as_ref().map(|(limit, period)| {
        let prefix = format!("{COUNTS}{}/", link.name);
        let (own_key, mut own, mut others) = (format!("{prefix}{}", common.node_id), None, vec![]);
        for (key, record) in common.ports.cluster.get(|state| counts(state, &prefix)) {
            if *key == own_key { own = Some(record) } else { others.push(record) }
        }
        let (counter, now_s, senders) =
            (meter.counter(), wall_ms() / 1_000, senders(common, &link));
        let volume =
            Volume::of((limit.as_bytes(), *period), now_s, counter, (own, &others), senders);
        (volume, counter.bytes + volume.allowance)
    });
    let (volume, until) = seen.unzip();
    meter.allow_until(until);
    let before = std::mem::replace(&mut *state.volume.lock(), volume);
    match [before, volume].map(|it| it.filter(Volume::is_used_up)) {
        [None, Some(volume)] => common.log_limit.warn(&link.name, &used_up(&volume)),
        [Some(_), None] => state.buffer.read().iter().for_each(|buffer| buffer.lock().resumed()),
        _ => {}
    }
    // Wake the link's connections, which may have stopped sending when the allowance ran out.
    if before.is_some() && state.buffer_stats().is_some_and(|stats| stats.messages > 0) {
        state.wake();
    }
    volume
}

/// The reason shown in the warning and the alarm when the volume cap is reached.
pub(crate) fn used_up(volume: &Volume) -> Reason {
    let resets_at = std::time::UNIX_EPOCH + Duration::from_secs(volume.resets_at_s);
    let detail =
        format!("the next period begins at {}", humantime::format_rfc3339_seconds(resets_at));
    Reason::of_this_node(ReasonWord::VolumeUsedUp, &detail)
}
