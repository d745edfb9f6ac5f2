//! What arrives on the connection. A batch of messages is held by this cluster before it is
//! acknowledged and before the next one is read, so the queue is the remote's.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{Stream, StreamExt, stream};
use spanmq_link_protocol::crossing;
use spanmq_link_protocol::inbound::DropCause;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::{Event, Variant};
use spanmq_link_protocol::reason::Reason;

use crate::client::ordinary::{Connection, Packet};
use crate::context::LinkContext;

/// Ends with [`Event::Lost`].
pub(super) fn events(
    context: Arc<LinkContext>,
    connection: Rc<Connection>,
) -> impl Stream<Item = Event> {
    let batches = stream::unfold(Some((context, connection)), |open| async {
        let (context, connection) = open?;
        let mut events = vec![Event::Heard];
        let ended = batch(&context, &connection, &mut events).await.err();
        let open = ended.is_none().then_some((context, connection));
        events.extend(ended.map(Event::Lost));
        Some((stream::iter(events), open))
    });
    batches.flatten()
}

async fn batch(
    context: &LinkContext,
    connection: &Connection,
    events: &mut Vec<Event>,
) -> Result<(), Reason> {
    let (mut records, mut receipts) = (Vec::new(), Vec::new());
    for packet in connection.receive().await? {
        match packet {
            Packet::Publish(message, receipt) => {
                records.extend(admit(context, connection.variant, message));
                receipts.extend(receipt);
            }
            Packet::Leftover(receipt) => receipts.extend(receipt),
            Packet::PubAck { id, code } => events.push(Event::PubAck { id, code }),
            Packet::Answer { id, codes } => events.push(Event::Answered { id, codes }),
            Packet::Pong => events.push(Event::Pong),
            Packet::ConnAck(_) => {}
        }
    }
    context.deliver(records).await?;
    receipts.into_iter().for_each(|receipt| connection.acknowledge(receipt));
    Ok(())
}

fn admit(
    context: &LinkContext,
    variant: Variant,
    message: Result<Box<MessageRecord>, Reason>,
) -> Option<MessageRecord> {
    let counters = &context.state.status.inbound;
    counters.received.fetch_add(1, Ordering::Relaxed);
    let mut record = match message {
        Ok(record) => *record,
        Err(reason) => {
            counters.rejected.fetch_add(1, Ordering::Relaxed);
            context.warn(reason);
            return None;
        }
    };
    counters.bytes.fetch_add(record.payload.len() as u64, Ordering::Relaxed);
    // In plain 3.1.1 the flag marks a stored message, replayed because the link has subscribed.
    let entered = match variant == Variant::Plain && record.retain {
        true => Err(DropCause::Filtered),
        false => crossing::enter(&context.link, &mut record, &context.common.registry.signature),
    };
    entered.map_err(|why| counters.dropped(&why)).ok()?;
    crate::retained::received(context, &record);
    Some(record)
}
