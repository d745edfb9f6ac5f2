//! Sends the retained messages that a site had before it accepted its invitation. They go through
//! the link's buffer, marked so that the hub publishes only those that it lacks.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use spanmq_host::spawn_blocking;
use spanmq_link_protocol::crossing::Trail;
use spanmq_link_protocol::message::Qos;
use spanmq_link_protocol::retained::{Provenance, initial};

use super::entries::matching;
use super::repair::{Ours, give, ours};
use crate::context::LinkContext;

/// Limits on what is appended to the buffer at once.
const PORTION_VALUES: usize = 100;
const PORTION_BYTES: usize = 256 << 10;
/// Appending pauses while the buffer is this full, so that it does not displace live messages.
const BUFFERED_MESSAGES_MAX: u64 = 500;
const BUFFERED_BYTES_MAX: u64 = 1 << 20;
const FULL_PAUSE: Duration = Duration::from_millis(50);
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// Buffers the values that were written up to the Raft index `until`, and records that they are
/// sent. If this node stops being the link's runner, the next runner starts again.
pub(super) async fn send(context: &Arc<LinkContext>, until: u64) -> Option<()> {
    let own = context.clone();
    let mut topics = spawn_blocking(move || topics(&own, until)).await.ok()?;
    let count = topics.len();
    while !topics.is_empty() {
        if !context.is_runner() {
            return None;
        }
        if !has_room(context) {
            tokio::time::sleep(FULL_PAUSE).await;
            continue;
        }
        let own = context.clone();
        let (values, rest) =
            spawn_blocking(move || (portion(&own, &mut topics, until), topics)).await.ok()?;
        topics = rest;
        let refused = give(context, values).await;
        if !refused.is_empty() {
            topics.extend(refused);
            tokio::time::sleep(REFUSED_PAUSE).await;
        }
    }
    tracing::info!(link = context.link.name, count, "the site's retained messages are queued");
    let key = initial::key(&context.link);
    while context.is_runner() && !context.common.put_setting(&key, Some(initial::SENT)).await {
        tokio::time::sleep(REFUSED_PAUSE).await;
    }
    Some(())
}

fn has_room(context: &LinkContext) -> bool {
    let is_short = context.state.buffer_stats().is_some_and(|stats| {
        stats.messages < BUFFERED_MESSAGES_MAX && stats.bytes < BUFFERED_BYTES_MAX
    });
    is_short && !super::has_backlog(context) && super::up_since(context).is_some()
}

fn topics(context: &LinkContext, until: u64) -> VecDeque<Arc<str>> {
    let retained = context.common.ports.cluster.get(|state| state.retained().clone());
    let (filters, now_ms) = (initial::filters(&context.link), spanmq_clock::expiry_clock_ms());
    let values = filters.iter().flat_map(|filter| matching(&retained, filter, now_ms));
    let earlier = values.filter(|(_, stored)| stored.revision <= until);
    earlier.map(|(topic, _)| topic.into()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Reads the next values. A topic that was written or deleted meanwhile has crossed as usual.
fn portion(context: &LinkContext, topics: &mut VecDeque<Arc<str>>, until: u64) -> Vec<Ours> {
    let retained = context.common.ports.cluster.get(|state| state.retained().clone());
    let (mut values, mut bytes) = (Vec::new(), 0);
    while values.len() < PORTION_VALUES
        && bytes < PORTION_BYTES
        && let Some(topic) = topics.pop_front()
    {
        let stored = retained.get(&topic).filter(|stored| stored.revision <= until);
        let value = stored.and_then(|_| ours(context, &retained, &topic));
        let unexpired = value.filter(|it| !it.record.payload.is_empty());
        if let Some(mut value) = unexpired.filter(|it| it.provenance == Provenance::Here) {
            bytes += value.record.payload.len();
            value.record.qos = Qos::AtLeastOnce;
            // A stored trail describes an earlier journey, which may have passed the hub.
            Trail::default().put_on(&mut value.record);
            initial::mark(&mut value.record);
            values.push(value);
        }
    }
    values
}
