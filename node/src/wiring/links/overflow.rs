//! Limits the memory of the messages that wait for the link buffers. Nothing else limits a publisher of
//! QoS 0, who can be faster than the thread that appends them.

use spanmq_linking::{Linking, Reserved};
use spanmq_mqtt::ports::{LinkForward, Outcome};

/// The memory of a waiting message besides its content, including the forms that it is converted to.
const MESSAGE_BYTES: u64 = 768;

/// For each message of a batch whether it was dropped; empty if none was.
#[derive(Default)]
pub(super) struct Dropped(Vec<bool>);

impl Dropped {
    /// Adds the outcomes of the dropped messages to those of the others.
    pub(super) fn complete(self, outcomes: Vec<Outcome>) -> Vec<Outcome> {
        if self.0.is_empty() {
            return outcomes;
        }
        let mut kept = outcomes.into_iter();
        let outcome = |is_dropped: bool| if is_dropped { Some(Outcome::Held) } else { kept.next() };
        self.0.into_iter().filter_map(outcome).collect()
    }
}

/// Retained messages and wills are limited on their way through Raft.
fn may_drop(LinkForward { message, .. }: &LinkForward) -> bool {
    !message.qos.is_acknowledged() && !message.retain && !message.id.is_will()
}

/// Reserves memory for the QoS 0 messages of `batch`, or removes them.
pub(super) fn reserve(
    linking: &Linking,
    batch: &mut Vec<LinkForward>,
) -> (Option<Reserved>, Dropped) {
    let sizes = batch.iter().filter(|it| may_drop(it));
    let bytes: u64 = sizes.map(|it| it.message.weight() as u64 + MESSAGE_BYTES).sum();
    let reserved = (bytes > 0).then(|| linking.reserve(bytes));
    if !matches!(reserved, Some(None)) {
        return (reserved.flatten(), Dropped::default());
    }
    let dropped = Dropped(batch.iter().map(may_drop).collect());
    for forward in batch.extract_if(.., |it| may_drop(it)) {
        forward.links.iter().for_each(|link| linking.count_overflow(link, &forward.message.id.0));
    }
    (None, dropped)
}
