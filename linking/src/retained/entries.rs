//! Lists the retained messages of a filter without reading payloads from disk.

use std::sync::Arc;

use bytes::Bytes;
use spanmq_clock::{corrected_ms, shift_ms};
use spanmq_link_protocol::retained::digest::{Content, Entry, Version};
use spanmq_state::{Retained, RetainedMessage, Stamp};
use spanmq_topic::{TopicName, matches};

use crate::ports::Cluster;

/// The unexpired messages that match `filter`. It copies only one page at a time.
pub(super) fn matching<'a>(
    retained: &'a Retained,
    filter: &'a str,
    now_ms: u64,
) -> impl Iterator<Item = (TopicName, RetainedMessage)> + 'a {
    all_matching(retained, filter).filter(move |(_, stored)| !stored.has_expired(now_ms, shift_ms))
}

/// Like [`matching`], with the expired messages that are not removed yet.
fn all_matching<'a>(
    retained: &'a Retained,
    filter: &'a str,
) -> impl Iterator<Item = (TopicName, RetainedMessage)> + 'a {
    let mut cursor = Some(0);
    let pages = std::iter::from_fn(move || {
        let (page, next) = retained.page(filter, cursor?, 1);
        cursor = next;
        Some(page)
    });
    pages.flatten()
}

/// The unexpired messages of one shard that match `filter`, and the next shard. It needs no snapshot, which
/// would make writes copy their shards.
pub(crate) fn section(
    cluster: &(dyn Cluster + 'static),
    filter: &str,
    shard: usize,
) -> (Vec<(TopicName, RetainedMessage)>, Option<usize>) {
    let (mut values, next) = cluster.get(|it| it.retained().page_until(filter, shard, |_| true));
    let now_ms = spanmq_clock::expiry_clock_ms();
    values.retain(|(_, stored)| !stored.has_expired(now_ms, shift_ms));
    (values, next)
}

/// The tombstones that match `filter`.
pub(crate) fn deletions(cluster: &(dyn Cluster + 'static), filter: &str) -> Vec<(Arc<str>, Stamp)> {
    cluster.get(|it| {
        tombstones(it.retained(), filter).map(|(topic, stamp)| (topic.clone(), stamp)).collect()
    })
}

fn tombstones<'a>(
    retained: &'a Retained,
    filter: &'a str,
) -> impl Iterator<Item = (&'a Arc<str>, Stamp)> {
    let prefix = filter.split(['+', '#']).next().unwrap_or_default().trim_end_matches('/');
    // A name sorts before all others that begin with it.
    let count = if filter.contains(['+', '#']) || filter.ends_with('/') { usize::MAX } else { 1 };
    retained.deleted(prefix).take(count).filter(move |(topic, _)| matches(topic, filter))
}

/// The values and deletions that match `filter`, as digests cover them. The time that this takes
/// grows with their number, so call it with a snapshot, on a thread that may block.
///
/// `name` gives a topic's name in the digest, or `None` to leave it out. `decode` gives the payload
/// and write time of a message that is in memory.
pub fn digest_entries(
    retained: &Retained,
    filter: &str,
    now_ms: u64,
    name: impl Fn(&str) -> Option<Arc<str>>,
    decode: impl Fn(&RetainedMessage) -> Option<(Bytes, u64)>,
) -> Vec<Entry> {
    let values = all_matching(retained, filter).filter_map(|(topic, stored)| {
        let name = name(&topic)?;
        match stored.has_expired(now_ms, shift_ms) {
            true => stored.stamp.deletes_at_expiry().then(|| (name, deletion(stored.stamp))),
            false => Some((name, version(&stored, &decode))),
        }
    });
    let deleted = tombstones(retained, filter).filter(|(_, stamp)| !stamp.is_fetched());
    let deleted = deleted.filter_map(|(topic, stamp)| Some((name(topic)?, deletion(stamp))));
    values.chain(deleted).collect()
}

fn deletion(stamp: Stamp) -> Version {
    Version { content: Content::Deleted, written_ms: written_ms(stamp) }
}

/// The date of a write as other clusters must see it, without reading its message.
fn written_ms(stamp: Stamp) -> u64 {
    stamp.shared_date_ms(corrected_ms(stamp.at_ms), None)
}

fn version(
    stored: &RetainedMessage,
    decode: impl Fn(&RetainedMessage) -> Option<(Bytes, u64)>,
) -> Version {
    // A value that was stored without a date, as by 0.1.0, has an empty stamp.
    let stamped_ms = Some(written_ms(stored.stamp)).filter(|at_ms| *at_ms > 0);
    if let Some((written_ms, content)) = stamped_ms.zip(Content::of_crc(stored.stamp.payload_crc()))
    {
        return Version { content, written_ms };
    }
    match Some(stored).filter(|it| !it.message.is_on_disk()).and_then(decode) {
        Some((payload, written_ms)) => Version {
            content: Content::of_payload(&payload),
            written_ms: stamped_ms.unwrap_or(written_ms),
        },
        None => {
            Version { content: Content::Unread(stored.revision), written_ms: stored.stamp.at_ms }
        }
    }
}
