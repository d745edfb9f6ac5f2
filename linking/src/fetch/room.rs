//! Removes a link's oldest copies when the retained store is nearly full. They can be fetched again, and the
//! remote may have deleted them long ago, so they must not take the room of this cluster's own values.

use std::sync::Arc;
use std::time::Duration;

use spanmq_host::spawn_blocking;
use spanmq_state::command::{RetainedCommand, RetainedRef};
use spanmq_state::{Command, portions};

use crate::context::LinkContext;
use crate::retained::entries::section;

const PERIOD: Duration = Duration::from_secs(2);
/// The pause after a search of the whole store that has found no copy.
const PAUSE: Duration = Duration::from_secs(60);
/// Removal begins above the first share of either limit, in tenths, and ends at the second.
const FULL: u64 = 9;
const TARGET: u64 = 8;

/// Runs until the task is aborted.
pub(crate) async fn keep(context: Arc<LinkContext>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        if !context.is_runner() || excess(&context, FULL) == [0, 0] {
            continue;
        }
        let own = context.clone();
        let copies = spawn_blocking(move || oldest_copies(&own)).await.unwrap_or_default();
        if copies.is_empty() {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        let (link, count) = (&context.link.name, copies.len());
        tracing::info!(link, count, "removing copies from the nearly full retained store");
        for messages in portions(copies) {
            let command = Command::Retained(RetainedCommand::Expire { messages });
            if context.common.ports.learnt.propose(vec![command]).await.is_err() {
                break;
            }
        }
    }
}

/// By how many values and bytes the store exceeds `tenths` of its limits.
fn excess(context: &LinkContext, tenths: u64) -> [u64; 2] {
    context.common.ports.cluster.get(|state| {
        let (store, limits) = (state.retained(), state.cluster().limits());
        [(store.count(), limits.retained_count_max), (store.bytes(), limits.retained_bytes_max)]
            .map(|(used, limit)| used.saturating_sub(limit.saturating_mul(tenths) / 10))
    })
}

fn oldest_copies(context: &LinkContext) -> Vec<RetainedRef> {
    let (mut copies, mut next) = (Vec::new(), Some(0));
    while let Some(shard) = next {
        let values;
        (values, next) = section(&*context.common.ports.cluster, "#", shard);
        let own = values.into_iter().filter(|(_, it)| it.stamp.came_over(Some(&context.link.name)));
        copies.extend(own.map(|(topic, it)| (it.revision, it.message.len(), topic)));
    }
    copies.sort_unstable_by_key(|(revision, ..)| *revision);
    let mut left = excess(context, TARGET);
    let removed = copies.into_iter().map_while(|(revision, bytes, topic)| {
        let [count_left, bytes_left] = left;
        left =
            [count_left.saturating_sub(1), bytes_left.saturating_sub((bytes + topic.len()) as u64)];
        (count_left > 0 || bytes_left > 0).then(|| RetainedRef { topic: topic.into(), revision })
    });
    removed.collect()
}
