//! Looks once a second whether the links that are up also work, and tells the status what it finds.
//! The signs and what follows from them: `spanmq_link_protocol::checkup`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::Addr;
use spanmq_link_protocol::checkup::{Fault, Signs};
use spanmq_link_protocol::line::{BacklogFinding, BacklogSample, Sending};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;

use crate::log_limit::LogLimit;
use crate::ports::Leader;
use crate::reconciler::{Doubted, Reconciler};
use crate::registry::{LinkEntry, LinkState, Registry};

const PERIOD: Duration = Duration::from_secs(1);
/// Links that introduce themselves anew in one period; the others have their turn in the next ones.
const ASKED_MAX: usize = 20;

/// Runs until the node stops.
pub(crate) async fn run(
    registry: Arc<Registry>,
    leader: Arc<dyn Leader>,
    reconciler: Addr<Reconciler>,
) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let log_limit = LogLimit::default();
    loop {
        ticks.tick().await;
        let links = registry.all();
        links.iter().for_each(|state| warn(state, &*leader, &log_limit));
        let asking = links.into_iter().filter_map(|state| look(&state, &*leader));
        asking.take(ASKED_MAX).for_each(|link| reconciler.do_send(Doubted(link)));
    }
}

/// Renews the warnings that follow from the backlog and from the remote's nodes.
fn warn(state: &LinkState, leader: &dyn Leader, log_limit: &LogLimit) {
    let LinkEntry { config, paused, .. } = state.entry.read().clone();
    let backlog = backlog(state, paused, config.mqtt.is_some());
    let nodes = *state.status.server().nodes.lock();
    let is_single =
        config.enable && config.server.addresses().len() == 1 && !nodes.has_alternatives;
    // EMQX does not say how many nodes it has, but each of them has an actor here.
    let count = || nodes.last.map_or_else(|| leader.remote_nodes(&config.name), |(_, count)| count);
    let single = is_single.then(count).filter(|count| *count > 1).map(|count| {
        Reason::of_this_node(ReasonWord::SingleAddress, &format!("it has {count} nodes"))
    });
    let found: Vec<_> = backlog.not_shrinking.iter().chain(&single).cloned().collect();
    let known = std::mem::replace(&mut state.warnings.lock().of_checkup, found);
    let is_new = |reason: &&Reason| known.iter().all(|known| known.word != reason.word);
    backlog.not_shrinking.iter().filter(is_new).for_each(|it| log_limit.warn(&config.name, it));
    // A pause is deliberate, and no cause for an alarm.
    state.status.backlog(if paused { BacklogFinding::default() } else { backlog });
}

fn backlog(state: &LinkState, is_paused: bool, is_relayed: bool) -> BacklogFinding {
    let (stats, (is_up, done)) = (state.buffer_stats().unwrap_or_default(), state.status.sending());
    let age_ms = stats.oldest_at_ms.map_or(0, |at| spanmq_clock::wall_ms().saturating_sub(at));
    let sample = BacklogSample {
        sending: match (is_paused, is_up) {
            (true, _) => Sending::Paused,
            (false, true) if state.used_up_volume().is_some() => Sending::OutOfVolume,
            (false, true) => Sending::Up,
            (false, false) => Sending::Down,
        },
        messages: stats.messages,
        bytes: stats.bytes,
        oldest_age: Duration::from_millis(age_ms),
        done,
        dropped: stats.dropped_expired + stats.dropped_queue_full + stats.rejected,
        line: state.status.line(is_relayed),
    };
    state.backlog.lock().look(Instant::now(), sample)
}

/// The link's name, if its remote is to be asked.
fn look(state: &LinkState, leader: &dyn Leader) -> Option<String> {
    let (enabled, name) = {
        let entry = state.entry.read();
        // The signs are those of the link protocol.
        (entry.config.enable && entry.config.is_cluster_link(), entry.config.name.clone())
    };
    let online = enabled && state.status.is_online();
    let heard = online && leader.is_heard(&name);
    let signs = Signs { online, heard, answers: state.status.answers() };
    let found = state.checkup.lock().look(Instant::now(), signs);
    let fault = found.fault.map(|fault| match fault {
        // If the remote was turned away here, that is why.
        Fault::Silent => {
            let why = state.refused().unwrap_or_else(|| ReasonWord::RemoteSilent.into());
            (Phase::Disconnected, why)
        }
        Fault::Forbidden => {
            let detail = "it refuses what this cluster forwards";
            (Phase::Rejected, Reason::with_detail(ReasonWord::AclDenied, detail))
        }
    });
    let why = fault.as_ref().map(|(_, reason)| reason.to_string());
    if state.status.fault(&name, fault) {
        match why {
            Some(reason) => tracing::warn!(link = name, reason, "cluster_link_does_not_work"),
            None => tracing::info!(link = name, "cluster_link_works_again"),
        }
    }
    found.ask.then_some(name)
}
