//! Messages that a spool held for members of shared groups who have gone meanwhile.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_forward::Item;
use spanmq_mqtt::BrokerHandle;
use spanmq_mqtt::ports::{Done, Forward, Outcome, Outcomes, UNREACHABLE};
use spanmq_session::codec::decode_message;
use spanmq_state::NodeId;
use tokio::sync::{mpsc, oneshot};

use super::Slot;

/// Pause before members are looked for again.
const PAUSE: Duration = Duration::from_secs(1);
/// How often nobody may be found in the whole cluster; a session may be on its way.
const NOBODY_MAX: u32 = 10;

/// Finds other members for them and tells `chosen` what has one. Bounded by what the queue holds:
/// the items stay there until then.
pub(super) async fn choose_again(
    from: NodeId,
    broker: Slot<BrokerHandle>,
    items: Vec<Item>,
    chosen: mpsc::Sender<Vec<u64>>,
) {
    tracing::info!(node = from, count = items.len(), "held for members that have gone");
    let mut unreadable = Vec::new();
    let mut left = Vec::new();
    for item in items {
        match forward_of(&item) {
            Some(forward) => left.push(Held { sequence: item.sequence, forward, nobody: 0 }),
            None => unreadable.push(item.sequence),
        }
    }
    // The queue ends only with the node.
    let _ = chosen.send(unreadable).await;
    while !left.is_empty() {
        let outcomes = ask(&broker, &left).await;
        let _ = chosen.send(settle(&mut left, &outcomes)).await;
        if !left.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// A message that waits for a member.
struct Held<F> {
    sequence: u64,
    forward: F,
    /// Rounds in a row in which its groups had no members at all.
    nobody: u32,
}

/// Takes out what has found a member, and what none is left for; yields the numbers.
fn settle<F>(left: &mut Vec<Held<F>>, outcomes: &Outcomes) -> Vec<u64> {
    let (mut index, mut settled, mut dropped) = (0, Vec::new(), 0);
    left.retain_mut(|held| {
        let outcome = outcomes.get(index);
        index += 1;
        held.nobody = if outcome == Outcome::NoSubscribers { held.nobody + 1 } else { 0 };
        dropped += usize::from(held.nobody == NOBODY_MAX);
        let keep = outcome != Outcome::Held && held.nobody < NOBODY_MAX;
        settled.extend((!keep).then_some(held.sequence));
        keep
    });
    if dropped > 0 {
        tracing::warn!(count = dropped, "shared groups have no members: messages dropped");
    }
    settled
}

fn forward_of(item: &Item) -> Option<Forward> {
    let message = decode_message(&item.message, Instant::now(), Duration::ZERO)
        .inspect_err(|error| tracing::error!(%error, "a held message cannot be read"))
        .ok()?;
    let groups = item.groups.iter().map(|(g, f)| (Arc::from(g.as_str()), Arc::from(f.as_str())));
    Some(Forward::to_groups(Arc::new(message), groups.collect(), item.lane, true))
}

async fn ask(broker: &Slot<BrokerHandle>, left: &[Held<Forward>]) -> Outcomes {
    let refused = Outcomes::All(Outcome::Refused(UNREACHABLE));
    let Some(broker) = broker.get() else { return refused };
    let (tell, told) = oneshot::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| drop(tell.send(outcomes)));
    broker.choose_again(left.iter().map(|held| held.forward.clone()).collect(), done);
    told.await.ok().flatten().unwrap_or(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_for_a_group_that_is_gone_does_not_wait_for_others() {
        let held = |sequence| Held { sequence, forward: (), nobody: 0 };
        let mut left = vec![held(1), held(2), held(3)];
        let (gone, full) = (Outcome::NoSubscribers, Outcome::Refused(0x97));
        assert_eq!(settle(&mut left, &Outcomes::Each(vec![gone, full, Outcome::Held])), [3]);
        for _ in 2..NOBODY_MAX {
            assert!(settle(&mut left, &Outcomes::Each(vec![gone, full])).is_empty());
        }
        assert_eq!(settle(&mut left, &Outcomes::Each(vec![gone, full])), [1]);
        assert_eq!(left.len(), 1);
    }
}
