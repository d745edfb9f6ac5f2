//! Keeps a message from replacing a newer retained value that may have overtaken it on the way to the
//! remote. Such a message loses its retain flag, and a will is dropped unless that value is another
//! client's will.

use std::sync::Arc;
use std::time::Instant;

use spanmq_link_protocol::config::{DEFAULT_CLASS, DispatchStrategy};
use spanmq_link_protocol::forward::Item;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_queue::IdFlag;
use spanmq_state::{AHEAD_MAX_MS, Stamp, State, Writer};

use crate::buffer::{SentValue, decode, encode_like};
use crate::context::LinkContext;

/// The time within which the nodes that accept retained messages have seen a new mark.
const MARK_SEEN_MS: u64 = 2_000;

/// Prepares a message that is about to be sent, and that may be retained or may have waited. Returns
/// what must be checked once it has left the buffer.
pub(super) fn prepare(context: &LinkContext, item: &mut Item, now: Instant) -> Option<SentValue> {
    let LinkContext { common, link, .. } = context;
    let record = decode(item.payload.clone())?;
    let topic: Arc<str> = link.prefixes.inward(&record.topic, None)?.into();
    let at_ms = u64::try_from(record.timestamp_ms).unwrap_or(0);
    let stored = common.ports.cluster.get(|state| state.retained().stamp(&topic));
    // A date far in the future is from before a boot with a wrong clock.
    let latest_ms = spanmq_clock::expiry_clock_ms().saturating_add(AHEAD_MAX_MS);
    let newer =
        stored.filter(|it| it.at_ms > at_ms && (it.at_ms <= latest_ms || at_ms > latest_ms));
    if newer.is_none() && !record.retain {
        return None;
    }
    let stamp = Stamp::new(at_ms, None, record.from.as_str(), &record.payload);
    let newer = newer.filter(|it| it.replaces(&stamp));
    let is_from_here = |it: &Stamp| [0, common.node_id as u32].contains(&it.writer.node);
    // After a planned move, other nodes hold back what they receive once they have seen its mark. A
    // persistent session continues no earlier, and leaves no will. The nodes may have stopped waiting for
    // one without a lease.
    let is_will = IdFlag::Will.is_set(&record.id);
    let is_persistent =
        |it: &State| it.sessions().get(record.from.as_str()).is_some_and(|it| it.persistent);
    let has_moved = |it: &Stamp| {
        it.is_same_client(&stamp) && !is_will && common.ports.cluster.get(is_persistent)
    };
    let seen_ms = |it: &Stamp| if has_moved(it) { 0 } else { MARK_SEEN_MS };
    let class = link.class_of(&topic).map_or(DEFAULT_CLASS, |class| &class.name);
    if let Some(moved_ms) = common.registry.marks.own(&link.name, class, item.order_ms)
        && newer.is_none_or(|it| it.at_ms > moved_ms + seen_ms(&it) && !is_from_here(&it))
        && common.ports.cluster.has_lease()
    {
        return None;
    }
    let keeps_order = link.resource_opts.dispatch_strategy == DispatchStrategy::PerClientId;
    let is_behind = |it: &Stamp| keeps_order && it.is_same_client(&stamp) && is_from_here(it);
    let may_overtake = |it: &Stamp| item.may_be_overtaken || it.came_over(None) && !is_behind(it);
    let is_outdated = newer.as_ref().is_some_and(may_overtake);
    let will = stamp.by(Writer { is_will, ..Writer::default() });
    if is_outdated && record.retain && is_will && newer.is_some_and(|it| !will.is_will_beside(&it))
    {
        item.expires_at = Some(now);
    } else if is_outdated && record.retain {
        item.payload = encode_like(&item.payload, &MessageRecord { retain: false, ..record }, link);
    }
    Some(SentValue { topic, stamp, is_outdated })
}
