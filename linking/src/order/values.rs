//! Makes sure that the last retained message that a link sends on a topic is the newest.
//!
//! If the remote may have received an older message last, the newest value is sent again. This needs
//! nothing from the remote, so it works with any broker.

use std::collections::hash_map::{Entry, HashMap};
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use spanmq_link_protocol::config::DEFAULT_CLASS;
use spanmq_state::{Millis, NodeId, Stamp, portions};

use super::moves::can_send;
use super::{ASK_LIMIT, Front, PERIOD};
use crate::buffer::Landed;
use crate::context::{Common, LinkContext};
use crate::nodes::{self, Kind};
use crate::registry::LinkState;

/// Number of topics that are checked before other tasks get a turn.
const PORTION: usize = 1_024;
/// How long a node that is stopping waits for its checks and repeats, and how often it looks at them.
const STOP_LIMIT: Duration = Duration::from_secs(1);
const STOP_PERIOD: Duration = Duration::from_millis(20);
/// How long it then tries to pass the remaining checks on. That allows for two nodes that do not answer.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(3);

/// Checks the values that links have sent against the store, until the node stops.
pub(crate) async fn correct(common: Common) {
    loop {
        spanmq_supervisor::next_tick(PERIOD).await;
        for state in enabled_links(&common) {
            correct_link(&common, &state).await;
        }
    }
}

/// A disabled link takes no repeats, so its checks wait until it is enabled.
fn enabled_links(common: &Common) -> impl Iterator<Item = Arc<LinkState>> {
    common.registry.all().into_iter().filter(|state| state.entry.read().running())
}

/// Waits briefly until [`correct`] has checked the last messages, and its repeats are sent. Call it before
/// the links stop.
pub(crate) async fn finish(common: &Common) {
    let until = Instant::now() + STOP_LIMIT;
    let awaits_check = |state: &Arc<LinkState>| {
        let buffer = state.buffer.read().clone();
        buffer.is_some_and(|it| it.lock().sent_values.awaits_check())
    };
    let is_sending = |state: &Arc<LinkState>| {
        let link = state.entry.read().config.name.clone();
        let buffer = state.buffer.read().clone();
        can_send(common, &link) && buffer.is_some_and(|it| it.lock().stats().messages > 0)
    };
    let links = Vec::from_iter(enabled_links(common).filter(awaits_check));
    while links.iter().any(|it| awaits_check(it) || is_sending(it)) && Instant::now() < until {
        tokio::time::sleep(STOP_PERIOD).await;
    }
}

/// Has another node make the checks that are left, because a restart forgets them. Call it once the links
/// have stopped: until the end, a message or a repeat can follow a newer value to the remote.
pub(crate) async fn hand_over(common: &Common) {
    if nodes::others(common).is_empty() {
        // The buffers keep the outdated values that still await a repeat.
        return;
    }
    join_all(common.registry.all().iter().map(|state| hand_over_link(common, state))).await;
}

async fn hand_over_link(common: &Common, state: &LinkState) {
    let Some(buffer) = state.buffer.read().clone() else { return };
    let (link, until) = (state.entry.read().config.clone(), Instant::now() + HAND_OVER_LIMIT);
    let taken_ms = common.ports.cluster.date_ms();
    let mut unchecked = buffer.lock().sent_values.hand_over(Instant::now());
    // A value that still waits here crosses after the restart, and a repeat would precede it.
    let mut fronts = HashMap::new();
    unchecked.retain(|it| {
        let stored = common.ports.cluster.get(|state| state.retained().stamp(&it.topic));
        let Some(own) = stored.filter(|it| it.writer.node == common.node_id as u32) else {
            return true;
        };
        let class = link.class_of(&it.topic).map_or(DEFAULT_CLASS, |class| &class.name);
        let front = fronts.entry(class).or_insert_with(|| Front::here(common, state, class));
        front.is_none_or(|it| it.has_passed(spanmq_clock::corrected_ms(own.at_ms)))
    });
    let (mut successors, mut topics) = (VecDeque::from(nodes::others(common)), 0);
    for portion in portions(unchecked) {
        let body = nodes::json(&(taken_ms, &portion));
        let request = nodes::request(Kind::Unchecked, &link.name, [body.as_slice()]);
        successors.retain(|_| Instant::now() < until);
        while let Some(&node) = successors.front() {
            let answer = common.ports.cluster.ask(node, request.clone(), ASK_LIMIT).await;
            if answer.and_then(|it| nodes::parse(&it)) == Some(true) {
                break;
            }
            successors.pop_front();
            successors.retain(|_| Instant::now() < until);
        }
        if successors.is_empty() {
            topics += portion.iter().filter(|it| !it.has_passed_a_check()).count();
        }
    }
    if topics > 0 {
        let link = &link.name;
        tracing::warn!(
            link,
            topics,
            "no node checks whether the remote has the newest retained values"
        );
    }
}

/// Continues the checks of a node that is stopping. Returns false if this node's link has stopped too.
pub(crate) fn take_over(common: &Common, state: &LinkState, body: &[u8]) -> Option<bool> {
    let (buffer, (taken_ms, unchecked)) = (state.buffer.read().clone()?, nodes::parse(body)?);
    let delay = Duration::from_millis(common.ports.cluster.date_ms().saturating_sub(taken_ms));
    let taken_at = Instant::now().checked_sub(delay.min(HAND_OVER_LIMIT))?;
    let values = &mut buffer.lock().sent_values;
    Some(values.take_over(taken_at, unchecked))
}

async fn correct_link(common: &Common, state: &Arc<LinkState>) {
    let Some(buffer) = state.buffer.read().clone() else { return };
    // Do not wait for a busy buffer, whose lock may be held during a disk write.
    let due = || buffer.try_lock().map(|mut it| it.due_values(Instant::now()));
    let is_current = || common.ports.cluster.is_current();
    let Some(due) = due().filter(|it| !it.is_empty() && is_current()) else { return };
    let context = LinkContext::new(common, &state.entry.read().config, state);
    let (link, mut fronts) = (&context.link, HashMap::new());
    for portion in due.chunks(PORTION) {
        let (mut checked, mut outdated) = (Vec::new(), Vec::new());
        for (topic, landed) in portion {
            let Some(newer) = overtaken_by(common, topic, landed) else {
                checked.push((topic, landed));
                continue;
            };
            let class = link.class_of(topic).map_or(DEFAULT_CLASS, |class| &class.name);
            if let Entry::Vacant(unknown) = fronts.entry(class) {
                unknown.insert(all_fronts(common, &link.name, class).await);
            }
            if is_sent(&newer, common.node_id, &fronts[class]) {
                outdated.push((topic, landed, newer));
            }
        }
        // Wait before the topics are forgotten, because this node may send newer values meanwhile.
        if !outdated.is_empty() && !catch_up(common).await {
            outdated.clear();
        }
        // A value that has just arrived in the store may still wait in a buffer, so it needs its own check.
        let is_stored = |topic: &str, value: &Stamp| {
            common.ports.cluster.get(|state| state.retained().stamp(topic)) == Some(*value)
        };
        let outdated = outdated.into_iter().filter(|(topic, _, value)| is_stored(topic, value));
        let mut outdated = Vec::from_iter(outdated.map(|(topic, landed, _)| (topic, landed)));
        {
            let sent = &mut buffer.lock().sent_values;
            checked.into_iter().for_each(|(topic, landed)| sent.checked(topic, landed));
            // Asking the other nodes may have taken a second.
            outdated.retain(|_| is_current());
            let busy = if outdated.is_empty() { HashSet::new() } else { sent.unsettled() };
            outdated.retain(|(topic, landed)| !busy.contains(*topic) && sent.forget(topic, landed));
            sent.is_repeating = !outdated.is_empty();
        }
        let topics = outdated.iter().map(|(topic, _)| Arc::clone(topic)).collect();
        let refused = crate::retained::send_again(&context, topics).await;
        let is_repeating = !outdated.is_empty();
        for (topic, landed) in outdated.into_iter().filter(|(topic, _)| refused.contains(*topic)) {
            buffer.lock().sent_values.refused(Instant::now(), topic.clone(), *landed);
        }
        if is_repeating {
            buffer.lock().sent_values.is_repeating = false;
        }
        tokio::task::yield_now().await;
    }
}

/// Waits until this node's store has the writes of the other nodes. Returns false if it may lack some:
/// a node that is cut off keeps its lease for seconds, while others store and send newer values.
async fn catch_up(common: &Common) -> bool {
    common.ports.cluster.flush_retained().await;
    common.ports.cluster.read_barrier().await
}

/// How far each node that answers has sent a class.
pub(crate) async fn all_fronts(common: &Common, link: &str, class: &str) -> Vec<(NodeId, Front)> {
    let nodes = nodes::others(common).into_iter().chain([common.node_id]);
    let ask = |node| async move { Some((node, Front::of(common, node, link, class).await?)) };
    join_all(nodes.map(ask)).await.into_iter().flatten().collect()
}

/// Whether the original of `value`, and what its publisher sent before, have left the buffers. A
/// correction must not overtake them. They wait at the node that received them or, if that node's
/// buffer was lost, at the one that has recovered it.
pub(crate) fn is_sent(value: &Stamp, me: NodeId, fronts: &[(NodeId, Front)]) -> bool {
    let writer = if value.writer.node == 0 { me as u32 } else { value.writer.node };
    fronts.iter().all(|(node, front)| {
        let may_have_it = *node as u32 == writer || value.at_ms <= front.recovered_ms;
        // The date of a front is corrected for the steps of the clock.
        !may_have_it || front.has_passed(spanmq_clock::corrected_ms(value.at_ms))
    })
}

/// The stored value of `topic`, if the remote may have got it before the older message `landed`.
fn overtaken_by(common: &Common, topic: &str, landed: &Landed) -> Option<Stamp> {
    let stored = common.ports.cluster.get(|state| state.retained().stamp(topic))?;
    let landed_ms = || common.ports.cluster.date_ms() - landed.at.elapsed().as_millis() as Millis;
    landed.is_overtaken_by(&stored, landed_ms).then_some(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether node 1 may repeat a value that node 2 received at time 100. Each node is given as the
    /// date of its oldest waiting message, and the time of its last recovery.
    fn may_repeat(nodes: [(Option<Millis>, Millis); 3]) -> bool {
        let mut value = Stamp::new(100, None, "c", &[]);
        value.writer.node = 2;
        let front = |(oldest_ms, recovered_ms)| Front { oldest_ms, progress: 0, recovered_ms };
        is_sent(&value, 1, &Vec::from_iter((1..).zip(nodes.map(front))))
    }

    #[test]
    fn correction_waits_for_the_backlog_of_the_node_that_received_the_value() {
        assert!(!may_repeat([(None, 0), (Some(100), 0), (None, 0)]));
        assert!(may_repeat([(Some(50), 0), (Some(101), 0), (Some(50), 0)]));
    }

    #[test]
    fn correction_waits_for_any_node_that_may_have_recovered_the_value() {
        assert!(!may_repeat([(Some(50), 200), (None, 300), (None, 0)]));
        assert!(!may_repeat([(None, 0), (None, 300), (Some(50), 200)]));
        assert!(may_repeat([(Some(150), 200), (None, 300), (None, 200)]));
    }
}
