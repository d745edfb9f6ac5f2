//! Reassigns stored messages whose shared group member has left.

use std::sync::Arc;
use std::time::Duration;

use spanmq_clock::Instant;
use spanmq_forward::Item;
use spanmq_mqtt::ports::{Done, Forward, Outcome, Outcomes, UNREACHABLE};
use spanmq_mqtt::{BrokerHandle, OldQueues};
use spanmq_queue::HolderKind;
use spanmq_queue::loss::{LossCounts, LossReason};
use spanmq_session::codec::decode_message;
use spanmq_state::{NodeId, subgroup};
use tokio::sync::{mpsc, oneshot};

use super::BrokerSlot;

/// Delay between attempts to reassign a message to another member of its shared subscription group.
const PAUSE: Duration = Duration::from_secs(1);
/// A message is dropped after this many consecutive attempts find no member of its shared group in
/// the cluster. One attempt is not enough, because a member is not found while its session moves
/// between nodes.
const EMPTY_ROUNDS_MAX: u32 = 10;

/// Finds other shared group members for `items`, and sends the sequence numbers of reassigned or
/// dropped items to `chosen`. The items stay in the peer queue until then, so its size bounds this
/// work.
pub(super) async fn choose_again(
    from: NodeId,
    broker: BrokerSlot,
    items: Vec<Item>,
    chosen: mpsc::Sender<Vec<u64>>,
) {
    tracing::info!(
        node = from,
        count = items.len(),
        "reassigning messages of departed group members"
    );
    let mut unreadable = Vec::new();
    let mut left = Vec::new();
    let report = |item: &Item, reason| {
        for (group, filter) in &item.groups {
            broker.get().inspect(|it| report_loss(it, (group, filter), reason, 1));
        }
    };
    for item in items {
        match forward_of(&item) {
            Some(forward) => left.push(Held {
                sequence: item.sequence,
                forward: (forward, item),
                empty_rounds: 0,
            }),
            None => {
                report(&item, LossReason::Damaged);
                unreadable.push(item.sequence);
            }
        }
    }
    // Ignore a send error: the peer queue stops listening only when the node stops.
    let _ = chosen.send(unreadable).await;
    while !left.is_empty() {
        let outcomes =
            ask(broker.get(), left.iter().map(|it| it.forward.0.clone()).collect()).await;
        let settled = settle(&mut left, &outcomes, |(_, item)| report(item, LossReason::NoMember));
        let _ = chosen.send(settled).await;
        if !left.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Gives the group messages that an ended session has left under `name` in an old journal to other members.
/// Returns false if the journal cannot be read.
pub async fn pass_on_leftovers(broker: &BrokerHandle, queues: &Arc<OldQueues>, name: &str) -> bool {
    let mut entries = queues.entries(name);
    let Some(group) = entries.first().and_then(|it| it.shared.clone()) else { return true };
    while !entries.is_empty() {
        let queues = queues.clone();
        let (batch, all) =
            spanmq_host::blocking(move || (queues.leftover_batch(&entries), entries)).await;
        let Some(batch) = batch else { return false };
        entries = all;
        entries.drain(..batch.len());
        let held = |forward| Held { sequence: 0, forward, empty_rounds: 0 };
        let (mut left, mut lost) = (Vec::from_iter(batch.into_iter().map(held)), 0);
        let count = left.len();
        while !left.is_empty() {
            let batch = left.iter().map(|it| it.forward.clone()).collect();
            let outcomes = ask(Some(broker), batch).await;
            settle(&mut left, &outcomes, |_| lost += 1);
            if !left.is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        // The group has ended, so the other messages need not wait for it too.
        if lost == count {
            lost += std::mem::take(&mut entries).len();
        }
        report_loss(broker, (&group.group, group.filter.as_str()), LossReason::NoMember, lost);
    }
    true
}

fn report_loss(
    broker: &BrokerHandle,
    (group, filter): (&str, &str),
    reason: LossReason,
    count: usize,
) {
    let holder = HolderKind::Group.named(format!("$share/{}/{filter}", subgroup::group_of(group)));
    broker.report_loss(holder, &LossCounts::of(reason, count as u64));
}

/// A stored message that is waiting to be reassigned to another member of its shared group.
struct Held<F> {
    sequence: u64,
    forward: F,
    /// Number of consecutive attempts in which the message's groups had no members.
    empty_rounds: u32,
}

/// Removes the messages that a member has accepted or that ran out of attempts, and returns their
/// sequence numbers. Calls `lost` for the latter.
fn settle<F>(left: &mut Vec<Held<F>>, outcomes: &Outcomes, mut lost: impl FnMut(&F)) -> Vec<u64> {
    let (mut index, mut settled) = (0, Vec::new());
    left.retain_mut(|held| {
        let outcome = outcomes.get(index);
        index += 1;
        held.empty_rounds =
            if outcome == Outcome::NoSubscribers { held.empty_rounds + 1 } else { 0 };
        if held.empty_rounds == EMPTY_ROUNDS_MAX {
            lost(&held.forward);
        }
        let keep = outcome != Outcome::Held && held.empty_rounds < EMPTY_ROUNDS_MAX;
        settled.extend((!keep).then_some(held.sequence));
        keep
    });
    settled
}

fn forward_of(item: &Item) -> Option<Forward> {
    let message = decode_message(&item.message, Instant::now(), Duration::ZERO)
        .inspect_err(|error| tracing::error!(%error, "a held message cannot be read"))
        .ok()?;
    let groups = item.groups.iter().map(|(g, f)| (Arc::from(g.as_str()), Arc::from(f.as_str())));
    Some(Forward::to_groups(Arc::new(message), groups.collect(), item.lane, true))
}

async fn ask(broker: Option<&BrokerHandle>, batch: Vec<Forward>) -> Outcomes {
    let refused = Outcomes::All(Outcome::Refused(UNREACHABLE));
    let Some(broker) = broker else { return refused };
    let (sender, receiver) = oneshot::channel();
    let done = Done::new(move |outcomes: Option<Outcomes>| drop(sender.send(outcomes)));
    broker.choose_again(batch, done);
    receiver.await.ok().flatten().unwrap_or(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_for_a_group_without_members_are_dropped_after_retries() {
        let held = |sequence| Held { sequence, forward: (), empty_rounds: 0 };
        let mut left = vec![held(1), held(2), held(3)];
        let kept = |(): &()| unreachable!("no message is lost yet");
        let (gone, full) = (Outcome::NoSubscribers, Outcome::Refused(0x97.into()));
        assert_eq!(settle(&mut left, &Outcomes::Each(vec![gone, full, Outcome::Held]), kept), [3]);
        for _ in 2..EMPTY_ROUNDS_MAX {
            assert!(settle(&mut left, &Outcomes::Each(vec![gone, full]), kept).is_empty());
        }
        let mut lost = 0;
        assert_eq!(settle(&mut left, &Outcomes::Each(vec![gone, full]), |()| lost += 1), [1]);
        assert_eq!((left.len(), lost), (1, 1));
    }
}
