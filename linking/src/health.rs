//! Checks once a second that connected links actually work, and records the findings in their
//! status. The rules are in `spanmq_link_protocol::health_check`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use actix::Addr;
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::health_check::{Fault, HealthSignals};
use spanmq_link_protocol::line::{BacklogFinding, BacklogSample, Sending};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::replication::Phase;

use crate::context::Common;
use crate::log_limit::LogLimit;
use crate::ports::Leader;
use crate::reconciler::{Doubted, Reconciler};
use crate::registry::{LinkEntry, LinkState};
use crate::remote_half::is_about_half;

const PERIOD: Duration = Duration::from_secs(1);
/// Maximum number of links that one round of health checks tells to repeat their handshake. The
/// others follow in later rounds.
const HANDSHAKES_MAX: usize = 20;

/// Periodically updates the warnings and runs the health check of every link, until the node stops.
pub(crate) async fn run(common: Common, reconciler: Addr<Reconciler>) {
    let (registry, leader) = (&common.registry, &*common.ports.leader);
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let log_limit = LogLimit::default();
    for round in 0..=usize::MAX {
        ticks.tick().await;
        let mut links = registry.all();
        // Start with other links each time, because a round ends after `HANDSHAKES_MAX` of them ask.
        let first = round.wrapping_mul(HANDSHAKES_MAX) % links.len().max(1);
        links.rotate_left(first);
        links.iter().for_each(|state| warn(&common, state, &log_limit));
        let asking = links.into_iter().filter_map(|state| check(&state, leader));
        asking.take(HANDSHAKES_MAX).for_each(|link| reconciler.do_send(Doubted(link)));
    }
}

/// Updates the link's warnings: a backlog, or only one address configured for a multi-node remote.
fn warn(common: &Common, state: &LinkState, log_limit: &LogLimit) {
    let leader = &common.ports.leader;
    let LinkEntry { config, paused, .. } = state.entry.read().clone();
    let blocked = state.blocked();
    let awaited = awaited_nodes(common, state, &config.name);
    let stuck = blocked.messages + state.status.unconfirmed_total();
    let mut backlog = backlog(state, &config, (paused, !awaited.is_empty()), stuck);
    if let Some(detail) = backlog.stalled.as_mut().and_then(|it| it.detail.as_mut())
        && !awaited.is_empty()
    {
        *detail += &format!(
            "; they wait for the earlier messages of {}, until those have not moved for \
             cluster.lost_after",
            awaited.join(" and ")
        );
    }
    let refusal = blocked.refusal.filter(|_| state.status.can_send());
    let half = refusal.as_ref().and_then(|refusal| {
        let replication = state.status.view().replication;
        missing_half(refusal, replication.values().filter_map(|(timed, _)| timed.reason.as_ref()))
    });
    backlog.stalled = half.as_ref().or(refusal.as_ref()).map(stalled).or(backlog.stalled);
    // The link's own reason names the half already.
    let refusal = refusal.filter(|_| half.is_none());
    backlog.stuck = blocked.warning.map(|stuck| with_held(common, &config.name, stuck));
    let nodes = *state.status.server().nodes.lock();
    let is_single =
        config.enable && config.server.addresses().len() == 1 && !nodes.has_alternatives;
    // If the remote did not report its node count, as EMQX does not, count its remote actors
    // instead: there is one per node.
    let count = || nodes.last.map_or_else(|| leader.remote_nodes(&config.name), |(_, count)| count);
    let single = is_single.then(count).filter(|count| *count > 1).map(|count| {
        Reason::of_this_node(ReasonWord::SingleAddress, &format!("the remote has {count} nodes"))
    });
    let found: Vec<_> = [&backlog.not_shrinking, &backlog.stuck, &refusal, &single]
        .into_iter()
        .flatten()
        .cloned()
        .collect();
    let known = std::mem::replace(&mut state.warnings.lock().of_checkup, found);
    let is_new = |reason: &&Reason| known.iter().all(|known| known.word != reason.word);
    backlog
        .not_shrinking
        .iter()
        .chain(&backlog.stuck)
        .filter(is_new)
        .for_each(|it| log_limit.warn(&config.name, it));
    // Report no backlog for a paused link, because it queues messages on purpose.
    state.status.backlog(if paused { BacklogFinding::default() } else { backlog });
}

/// Adds to the warning about stuck messages that all publishers wait for them, if this node has a mark.
fn with_held(common: &Common, link: &str, mut stuck: Reason) -> Reason {
    let is_marked = common.registry.marks.list(false).iter().any(|it| *it.link == *link);
    if let Some(detail) = stuck.detail.as_mut().filter(|_| is_marked) {
        *detail += "; but if they are from before this node's last move or a failover, the newer \
                    messages of all publishers wait for them, for up to cluster.lost_after";
    }
    stuck
}

/// The names of the nodes whose marked backlogs hold back all buffered messages of this node.
fn awaited_nodes(common: &Common, state: &LinkState, link: &str) -> Vec<String> {
    let buffer = state.buffer.read().clone();
    if !buffer.is_some_and(|it| it.try_lock().is_some_and(|it| it.is_held())) {
        return Vec::new();
    }
    let marks = common.registry.marks.list(true).into_iter().filter(|it| *it.link == *link);
    let nodes = BTreeSet::from_iter(marks.map(|it| it.node));
    common.ports.cluster.get(|state| {
        let name = |node| state.cluster().member(node).map(|it| it.name.to_string());
        nodes.iter().map(|it| name(*it).unwrap_or_else(|| "a removed node".to_owned())).collect()
    })
}

/// The cause of a "not authorized" `refusal`, if one of the `handshakes` has found the remote's half
/// missing or disabled. A remote without that half refuses messages with the same code as its access rules.
fn missing_half<'a>(
    refusal: &Reason,
    mut handshakes: impl Iterator<Item = &'a Reason>,
) -> Option<Reason> {
    handshakes.find(|it| refusal.word == ReasonWord::AclDenied && is_about_half(it)).cloned()
}

/// The status of a connected link whose remote has accepted nothing since `refusal`.
fn stalled(refusal: &Reason) -> Reason {
    let detail = format!("the link keeps them until the remote accepts one: {refusal}");
    Reason::of_this_node(ReasonWord::BacklogStalled, &detail)
}

fn backlog(
    state: &LinkState,
    config: &LinkConfig,
    (is_paused, is_held): (bool, bool),
    stuck: u64,
) -> BacklogFinding {
    let (stats, (is_up, done)) = (state.buffer_stats().unwrap_or_default(), state.status.sending());
    // Messages that are stuck, or wait for a check of the remote's half, say nothing about the line.
    let oldest_at_ms = stats.oldest_at_ms.filter(|_| !is_up || stats.messages > 2 * stuck);
    let age_ms = oldest_at_ms.map_or(0, |at| spanmq_clock::expiry_clock_ms().saturating_sub(at));
    let mut line = state.status.line(config.mqtt.is_some());
    // A sink's request times out by itself when its bytes stop moving.
    let is_sending =
        || state.status.view().connections.values().any(|(.., inflight)| *inflight > 0);
    line.is_moving |= config.sink.is_some() && is_sending();
    let buffer = state.buffer.read().clone();
    let sample = BacklogSample {
        sending: match (is_paused, is_up) {
            (true, _) => Sending::Paused,
            (false, true) if state.used_up_volume().is_some() => Sending::OutOfVolume,
            (false, true) => Sending::Up,
            (false, false) => Sending::Down,
        },
        is_held,
        is_unreadable: buffer.is_some_and(|it| it.try_lock().is_some_and(|it| it.is_unreadable())),
        messages: stats.messages,
        bytes: stats.bytes,
        oldest_age: Duration::from_millis(age_ms),
        done,
        dropped: stats.dropped_expired + stats.dropped_queue_full + stats.rejected,
        line,
    };
    state.backlog.lock().look(Instant::now(), sample)
}

/// Runs the health check of one link. Returns the link's name if it should repeat its handshake.
fn check(state: &LinkState, leader: &dyn Leader) -> Option<String> {
    let (enabled, name) = {
        let entry = state.entry.read();
        // The check applies only to links that use the link protocol.
        (entry.config.enable && entry.config.is_cluster_link(), entry.config.name.clone())
    };
    let online = enabled && state.status.is_online();
    let heard = online && leader.is_heard(&name);
    let refused = state.remote_half.has_refused_check();
    let skewed = state.status.server().clock_skew_ms().is_some();
    let signs = HealthSignals { online, heard, refused, skewed, answers: state.status.answers() };
    let found = state.checkup.lock().look(Instant::now(), signs);
    let fault = found.fault.map(|fault| match fault {
        // If this node recently refused the remote, report that as the cause of its silence.
        Fault::Silent => {
            let why = state.refused().unwrap_or_else(|| ReasonWord::RemoteSilent.into());
            (Phase::Disconnected, why)
        }
        Fault::Forbidden => {
            let detail = "the remote refuses the messages that this cluster forwards";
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_by_a_missing_half_is_not_blamed_on_access_rules() {
        use ReasonWord::{AclDenied, QuotaExceeded, ServerBusy, UnknownCluster};
        let cause = |refusal: ReasonWord, handshake: ReasonWord| {
            missing_half(&refusal.into(), [Reason::new(handshake)].iter()).map(|it| it.word)
        };
        assert_eq!(cause(AclDenied, UnknownCluster), Some(UnknownCluster));
        assert_eq!(cause(AclDenied, ServerBusy), None);
        assert_eq!(cause(QuotaExceeded, UnknownCluster), None);
    }
}
