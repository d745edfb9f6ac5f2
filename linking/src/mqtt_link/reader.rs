//! Reads an MQTT link's connection. Each batch of messages is accepted by this cluster before it is
//! acknowledged and the next one is read, so any backlog stays at the remote.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::{Stream, stream};
use spanmq_link_protocol::crossing;
use spanmq_link_protocol::hub::demand_filter;
use spanmq_link_protocol::inbound::DropCause;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::{Echoes, Intake, Variant};
use spanmq_link_protocol::reason::Reason;

use super::{runner_requests, site};
use crate::client::{Connection, Packet};
use crate::context::LinkContext;

/// Polling interval while waiting for slow subscribers to catch up.
const PAUSE: Duration = Duration::from_millis(10);

/// Inbound state shared between the link's actor and its successive connection readers.
pub(super) struct Inbound {
    pub(super) intake: RefCell<Intake>,
    pub(super) echoes: RefCell<Echoes>,
}

pub(super) struct Reader {
    pub(super) context: Arc<LinkContext>,
    pub(super) inbound: Rc<Inbound>,
    pub(super) connection: Rc<Connection>,
}

impl Reader {
    /// Delivers received messages locally, and yields all other packets to the actor.
    pub(super) fn batches(self) -> impl Stream<Item = Result<Vec<Packet>, Reason>> {
        stream::unfold(self, |reader| async { Some((reader.batch().await, reader)) })
    }

    async fn batch(&self) -> Result<Vec<Packet>, Reason> {
        let (mut records, mut acknowledgements, mut others) = (Vec::new(), Vec::new(), Vec::new());
        let portion = self.inbound.intake.borrow().portion();
        for packet in self.connection.receive(portion).await? {
            match packet {
                Packet::Publish(Ok(record), acknowledgement) if self.is_demand(&record.topic) => {
                    site::store_demand(&self.context, &record.payload).await?;
                    acknowledgements.extend(acknowledgement);
                }
                Packet::Publish(message, acknowledgement) => {
                    records.extend(self.admit(message));
                    acknowledgements.extend(acknowledgement);
                }
                Packet::Leftover(acknowledgement) => acknowledgements.extend(acknowledgement),
                other => others.push(other),
            }
        }
        let count = records.len();
        self.context.deliver(records).await?;
        acknowledgements.into_iter().for_each(|it| self.connection.acknowledge(it));
        let wait = self.inbound.intake.borrow_mut().delivered(Instant::now(), count);
        if let Some(until) = wait {
            // Pause reading until slow local subscribers catch up, but at most until `until`, so
            // that the link still receives messages at a minimum rate.
            let _ = tokio::time::timeout_at(until.into(), self.until_caught_up()).await;
        }
        Ok(others)
    }

    fn is_demand(&self, topic: &str) -> bool {
        topic.starts_with('$')
            && demand_filter(&self.context.link).is_some_and(|it| it.as_str() == topic)
    }

    async fn until_caught_up(&self) {
        while runner_requests::is_behind(&self.context).await {
            self.inbound.intake.borrow_mut().is_behind(Instant::now());
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn admit(&self, message: Result<Box<MessageRecord>, Reason>) -> Option<MessageRecord> {
        let (context, variant) = (&*self.context, self.connection.variant);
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
        let mut echoes = self.inbound.echoes.borrow_mut();
        let entered = match variant {
            // Drop a message with the retain flag from a plain MQTT 3.1.1 remote: it is an old one,
            // sent only because the link subscribed.
            Variant::Plain if record.retain => Err(DropCause::Filtered),
            Variant::Bridge if echoes.is_echo(Instant::now(), &record.topic, &record.payload) => {
                Err(DropCause::Looped)
            }
            _ => crossing::enter(&context.link, &mut record, &context.common.registry.signature),
        };
        entered.map_err(|why| counters.dropped(&why)).ok()?;
        crate::retained::received(context, &mut record);
        Some(record)
    }
}
