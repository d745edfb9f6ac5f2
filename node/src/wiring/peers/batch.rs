//! What one tick of one worker has for one peer.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use spanmq_forward::Item;
use spanmq_mqtt::ports::{Done, Forward, Outcomes};
use spanmq_session::codec::MessageWriter;
use spanmq_session::{Origin, QoS};

/// Encoded messages, and who waits for their outcomes.
pub(super) struct Batch {
    pub(super) entries: Vec<Entry>,
    pub(super) done: Done<Outcomes>,
}

/// One message of a [`Batch`].
pub(super) struct Entry {
    /// Its message is empty if it could not be encoded.
    pub(super) item: Item,
    pub(super) elsewhere: bool,
    /// The link's buffer at the remote keeps it until it is acknowledged.
    pub(super) from_link: bool,
}

impl Batch {
    /// Encodes the messages into one buffer. The worker does this itself: they are still in its
    /// processor's cache, and memory is cheapest to free on the thread that took it.
    pub(super) fn encode(forwards: Vec<Forward>, done: Done<Outcomes>) -> Self {
        let now = spanmq_clock::Instant::now();
        let mut records = Vec::with_capacity(forwards.iter().map(|it| it.message.weight()).sum());
        let mut writer = MessageWriter::new(now, &mut records);
        let mut places = Vec::with_capacity(forwards.len());
        for forward in &forwards {
            places.push(writer.write(&forward.message).unwrap_or_else(|error| {
                tracing::error!(%error, "a message cannot be forwarded");
                0..0
            }));
        }
        let records = Bytes::from(records);
        let entry = |(forward, place): (Forward, Range<usize>)| {
            let text = |text: &Arc<str>| text.to_string();
            let item = Item {
                sequence: 0,
                lane: forward.lane,
                plain: forward.plain,
                groups: forward.groups.iter().map(|(g, f)| (text(g), text(f))).collect(),
                acknowledged: forward.message.qos != QoS::AtMostOnce,
                message: records.slice(place),
            };
            let from_link = forward.message.origin != Origin::Local;
            Entry { item, elsewhere: forward.elsewhere, from_link }
        };
        Self { entries: forwards.into_iter().zip(places).map(entry).collect(), done }
    }
}
