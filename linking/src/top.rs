//! Reports a link's messages to the running samples of topics. Callers check
//! [`spanmq_trace::top::is_on`] first. The broker counts those that a link receives and publishes.

use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::forward::Item;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_trace::top::{Direction, Remote, sampler};

use crate::buffer::decode;

/// Counts the messages that a connection has taken from the buffer. A repeat counts again, as it
/// does for a cap.
#[cold]
pub(crate) fn sending(link: &LinkConfig, items: &[Item]) {
    if sampler().watches(Remote::Link(&*link.name)) {
        let records = items.iter().filter_map(|it| decode(it.payload.clone()));
        records.for_each(|record| count(link, Direction::Out, &record));
    }
}

/// Counts a message that is dropped on receipt. It has used the line nevertheless.
#[cold]
pub(crate) fn not_admitted(link: &LinkConfig, record: &MessageRecord) {
    count(link, Direction::In, record);
}

/// Counts a message under the name that its topic has in this cluster.
fn count(link: &LinkConfig, direction: Direction, record: &MessageRecord) {
    let topic = link.prefixes.inward(&record.topic, None).unwrap_or((&*record.topic).into());
    sampler().count((direction, Some(Remote::Link(&*link.name))), &topic, record.payload.len());
}
