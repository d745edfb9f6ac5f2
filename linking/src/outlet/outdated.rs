//! Keeps a message from replacing a newer retained value that may have overtaken it on the way to the
//! remote. Such a message loses its retain flag, and a will is dropped unless that value is another
//! client's will.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use spanmq_link_protocol::config::{DEFAULT_CLASS, DispatchStrategy, LinkConfig};
use spanmq_link_protocol::forward::Item;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_queue::IdFlag;
use spanmq_state::{AHEAD_MAX_MS, Stamp, State, Writer};
use spanmq_trace::{Cause, Kind, Step, tracer};

use crate::buffer::{LinkBuffer, SentValue, decode, encode_like};
use crate::context::LinkContext;

/// The time within which the nodes that accept retained messages have seen a new mark.
const MARK_SEEN_MS: u64 = 2_000;

/// Prepares a message that is about to be sent, and that may be retained or may have waited. Returns
/// what must be checked once it has left the buffer. The caller must not hold the buffer's lock.
pub(super) fn prepare(
    context: &LinkContext,
    buffer: &Mutex<LinkBuffer>,
    item: &mut Item,
    now: Instant,
) -> Option<SentValue> {
    let LinkContext { common, link, .. } = context;
    let record = decode(item.payload.clone())?;
    let topic: Arc<str> = link.prefixes.inward(&record.topic, None)?.into();
    let stored = common.ports.cluster.get(|state| state.retained().stamp(&topic));
    let mut at_ms = u64::try_from(record.timestamp_ms).unwrap_or(0);
    if stored.is_some_and(|it| spanmq_clock::corrected_ms(it.at_ms) != it.at_ms) {
        at_ms = buffer.lock().sent_values.stored_date_ms(&topic, at_ms);
    }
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
    if let Some(class) = class_ordered_by_marks(link, &topic)
        && let Some(moved_ms) = common.registry.marks.own(&link.name, class, item.order_ms)
        && newer.is_none_or(|it| it.at_ms > moved_ms + seen_ms(&it) && !is_from_here(&it))
        && common.ports.cluster.has_lease()
    {
        return None;
    }
    let keeps_order = link.resource_opts.dispatch_strategy == DispatchStrategy::PerClientId;
    let is_behind = |it: &Stamp| keeps_order && it.is_same_client(&stamp) && is_from_here(it);
    let rival = newer.filter(|it| it.came_over(None) && !is_behind(it));
    let overtaker = match newer {
        // The stored value cannot have overtaken this message, but one that it has replaced can.
        Some(stored) if rival.is_none() && !item.may_be_overtaken => {
            buffer.lock().sent_values.rival_between(&topic, &stamp, &stored)
        }
        _ => newer,
    };
    let is_outdated = overtaker.is_some();
    let will = stamp.by(Writer { is_will, ..Writer::default() });
    if record.retain && is_will && overtaker.is_some_and(|it| !will.is_will_beside(&it)) {
        item.expires_at = Some(now);
        buffer.lock().note_cause(item.seq, Cause::Superseded);
    } else if is_outdated && record.retain {
        let step = Step::new(Kind::NotRetained).link(&*link.name).cause(Cause::Superseded);
        tracer().followed(&record.id, step);
        item.payload = encode_like(&item.payload, &MessageRecord { retain: false, ..record }, link);
    }
    Some(SentValue { topic, stamp, sent_ms: common.ports.cluster.date_ms(), is_outdated, rival })
}

/// The class of `topic`, if its marks make a comparison with the store unnecessary. They do not with
/// `latest`: an older message can have replaced the newest value in the buffer, which must then be
/// repeated.
fn class_ordered_by_marks<'a>(link: &'a LinkConfig, topic: &str) -> Option<&'a str> {
    match link.class_of(topic) {
        Some(class) => (!class.latest).then_some(&*class.name),
        None => Some(DEFAULT_CLASS),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use spanmq_link_protocol::config::{ParseContext, parse_create};

    use super::*;

    #[test]
    fn marks_do_not_order_a_class_with_latest() {
        let classes = json!([
            { "name": "state", "topics": ["state/#"], "latest": true },
            { "name": "alarm", "topics": ["alarm/#"], "priority": 9 },
        ]);
        let link = json!({ "name": "b", "server": "b", "topics": [], "classes": classes });
        let link = parse_create(&link, ParseContext { local_cluster: "a" }).unwrap();
        let found = ["state/1", "alarm/1", "other"].map(|it| class_ordered_by_marks(&link, it));
        assert_eq!(found, [None, Some("alarm"), Some(DEFAULT_CLASS)]);
    }
}
