//! Reads a session's queue or a link's buffer on this node, a few hundred messages at a time.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use spanmq_clock::{Instant, expiry_clock_ms};
use spanmq_linking::waiting::{Bookmark, Bookmarks, BufferEntry, BufferListing};
use spanmq_session::{QueuePart, WaitingEntry};

use crate::ports::Node;

/// One read lists at most this many messages, which limits how long it takes a worker or a buffer's
/// lock. It ends with the message that reaches this size.
const READ_MESSAGES: usize = 512;
const READ_BYTES: usize = 1 << 20;

/// A queue, and the last message that was read of it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Source {
    Session {
        client_id: String,
        part: QueuePart,
        after: Option<u64>,
    },
    /// `after` has an entry for each node that has been read from.
    Link {
        name: String,
        after: BTreeMap<String, Bookmarks>,
    },
}

/// Consecutive messages of a queue on one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Excerpt {
    pub(crate) rows: Vec<Row>,
    pub(crate) has_more: bool,
    /// The number of all messages in the queue.
    pub(crate) count: usize,
    /// The epoch of a session, and the sequence number of its oldest message.
    pub(crate) epoch: u64,
    pub(crate) oldest: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    /// The log of a link's buffer, and the place in it. For a session, only its sequence number.
    pub(crate) log: String,
    pub(crate) bookmark: Bookmark,
    /// Orders the messages of a link on different nodes.
    pub(crate) order_ms: u64,
    /// `None` if it has left the queue during the read, or is unreadable.
    pub(crate) message: Option<Found>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Found {
    pub(crate) topic: String,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) from: String,
    pub(crate) payload_bytes: usize,
    /// The requested part of the payload, as Base64.
    pub(crate) payload: String,
    pub(crate) age_ms: u64,
    pub(crate) expires_in_ms: Option<u64>,
    pub(crate) is_in_flight: bool,
    /// Only for a link.
    pub(crate) class: Option<String>,
    /// These are only for a session.
    pub(crate) id: [u8; 16],
    pub(crate) username: Option<String>,
    pub(crate) published_ms: u64,
}

impl Found {
    pub(crate) fn name_bytes(&self) -> usize {
        self.topic.len() + self.from.len() + self.username.as_ref().map_or(0, String::len)
    }
}

impl Source {
    /// Moves past a row of the node `node`.
    pub(crate) fn pass(&mut self, node: &str, row: &Row) {
        match self {
            Self::Session { after, .. } => *after = Some(row.bookmark.0),
            Self::Link { after, .. } => {
                after.entry(node.to_owned()).or_default().insert(row.log.clone(), row.bookmark);
            }
        }
    }

    /// Reads up to `limit` further messages, each with up to `payload_max` bytes of its payload. `None`
    /// if the session is not on this node, or the link's buffer is not open.
    pub(super) async fn read(
        &self,
        node: &dyn Node,
        limit: usize,
        payload_max: usize,
    ) -> Option<Excerpt> {
        let limit = limit.min(READ_MESSAGES);
        match self {
            Self::Session { client_id, part, after } => {
                let page = node.broker().waiting(client_id, *part, *after, limit).await?;
                let row = |it: &WaitingEntry| Row {
                    log: String::new(),
                    bookmark: Bookmark(it.entry.seq, 0),
                    order_ms: 0,
                    message: in_session(it, page.expiry_max_s, payload_max),
                };
                let rows = page.entries.iter().map(row).collect();
                let (has_more, count, epoch) = (page.has_more, page.count, page.epoch);
                Some(Excerpt { rows, has_more, count, epoch, oldest: page.oldest })
            }
            Self::Link { name, after } => {
                let after = after.get(&*node.name()).cloned().unwrap_or_default();
                let (linking, name) = (node.linking(), name.clone());
                let read = move || {
                    Some(of_buffer(linking.waiting(&name, &after, limit + 1)?, limit, payload_max))
                };
                tokio::task::spawn_blocking(read).await.ok()?
            }
        }
    }
}

fn encoded(payload: &[u8], bytes_max: usize) -> String {
    BASE64_STANDARD.encode(payload.get(..bytes_max).unwrap_or(payload))
}

fn in_session(waiting: &WaitingEntry, cap_s: Option<u32>, payload_max: usize) -> Option<Found> {
    let (message, now) = (waiting.message.as_ref()?, Instant::now());
    let between = |from: Instant, to: Instant| {
        u64::try_from(to.saturating_duration_since(from).as_millis()).unwrap_or(u64::MAX)
    };
    Some(Found {
        topic: message.topic.as_str().to_owned(),
        qos: waiting.entry.qos.as_u8(),
        retain: waiting.entry.retain,
        from: message.from.to_string(),
        payload_bytes: message.payload.len(),
        payload: encoded(&message.payload, payload_max),
        age_ms: between(message.received, now),
        expires_in_ms: waiting.expiry(cap_s).map(|at| between(now, at)),
        is_in_flight: waiting.is_in_flight,
        class: None,
        id: message.id.0,
        username: message.publisher.username.as_deref().map(str::to_owned),
        published_ms: message.timestamp_ms,
    })
}

fn of_buffer(mut listing: BufferListing, limit: usize, payload_max: usize) -> Excerpt {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while rows.len() < limit
        && bytes < READ_BYTES
        && let Some(entry) = listing.next()
    {
        let message = in_buffer(&entry, payload_max);
        bytes += message.as_ref().map_or(0, |it| it.name_bytes() + it.payload_bytes);
        let (log, bookmark) = (entry.log.to_string(), entry.bookmark);
        rows.push(Row { log, bookmark, order_ms: entry.at_ms, message });
    }
    let has_more = listing.next().is_some();
    Excerpt { rows, has_more, count: listing.messages, ..Excerpt::default() }
}

fn in_buffer(entry: &BufferEntry, payload_max: usize) -> Option<Found> {
    let (message, now_ms) = (entry.message()?, expiry_clock_ms());
    Some(Found {
        topic: message.topic.to_string(),
        qos: message.qos.as_u8(),
        retain: message.retain,
        from: message.from.as_str().to_owned(),
        payload_bytes: message.payload.len(),
        payload: encoded(&message.payload, payload_max),
        age_ms: now_ms.saturating_sub(entry.at_ms),
        expires_in_ms: entry.ends_ms.map(|at| at.saturating_sub(now_ms)),
        is_in_flight: entry.is_in_flight,
        class: entry.class.as_deref().map(str::to_owned),
        ..Found::default()
    })
}
