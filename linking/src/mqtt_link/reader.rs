//! Reads an MQTT link's connection. A message is acknowledged once this cluster has accepted it.
//! Meanwhile the link reads on, up to a limit, so that the remote's answers to its own messages,
//! subscriptions and pings do not wait for that. Any further backlog stays at the remote.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use futures_util::{Stream, stream};
use spanmq_clock::corrected_ms;
use spanmq_link_protocol::crossing;
use spanmq_link_protocol::hub::demand_filter;
use spanmq_link_protocol::inbound::DropCause;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::{Echoes, Variant};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::fetch::ANSWER_TOPIC;
use spanmq_link_protocol::topics::{site_control, site_of};
use tokio::time::timeout;

use super::read_ahead::ReadAhead;
use super::site;
use crate::client::{Connection, Packet};
use crate::context::LinkContext;
use crate::pacing::Pacer;

/// Maximum messages in one delivery, so that the thread's other actors are not starved.
const BATCH_MAX: usize = 1_024;

pub(super) struct Reader {
    context: Arc<LinkContext>,
    /// Shared with the link's actor and its other connections' readers.
    echoes: Rc<RefCell<Echoes>>,
    connection: Rc<Connection>,
    waiting: Rc<ReadAhead>,
    pacer: Pacer,
    /// The size of the current portion, and the messages delivered in it.
    portion: usize,
    taken: usize,
}

/// Reads one batch of packets, adds its messages to `waiting`, and returns the rest, which may be
/// empty. Returns `None` when the connection has ended.
async fn read_answers(
    context: &LinkContext,
    connection: &Connection,
    waiting: &ReadAhead,
) -> Option<Vec<Packet>> {
    if waiting.is_full() {
        context.state.status.inbound.read_pauses.fetch_add(1, Ordering::Relaxed);
        waiting.room().await;
    }
    let before = connection.taken_bytes();
    let mut packets = connection.receive(usize::MAX).await.map_err(|it| waiting.end(it)).ok()?;
    let is_message = |it: &mut Packet| matches!(it, Packet::Publish(..) | Packet::Leftover(_));
    waiting.push(packets.extract_if(.., is_message), connection.taken_bytes() - before);
    Some(packets)
}

impl Reader {
    pub(super) fn new(
        context: Arc<LinkContext>,
        echoes: Rc<RefCell<Echoes>>,
        connection: Rc<Connection>,
    ) -> Self {
        let pacer = Pacer::new(&context.common, &context.link.name);
        Self { context, echoes, connection, waiting: Rc::default(), pacer, portion: 0, taken: 0 }
    }

    /// Delivers received messages locally, and yields all other packets to the actor.
    pub(super) fn batches(mut self) -> impl Stream<Item = Result<Vec<Packet>, Reason>> {
        let parts = (self.context.clone(), self.connection.clone(), self.waiting.clone());
        let answers = stream::unfold(parts, |parts| async {
            let (context, connection, waiting) = &parts;
            Some((Ok(read_answers(context, connection, waiting).await?), parts))
        });
        let failure = stream::once(async move {
            loop {
                self.deliver_batch().await?;
            }
        });
        stream::select(answers, failure)
    }

    async fn deliver_batch(&mut self) -> Result<(), Reason> {
        let (mut records, mut acknowledgements, mut answers) = (Vec::new(), Vec::new(), Vec::new());
        if self.taken >= self.portion {
            self.portion = self.pacer.next_portion(std::mem::take(&mut self.taken)).await;
        }
        let packets = self.waiting.take(BATCH_MAX.min(self.portion - self.taken)).await?;
        self.taken += packets.len();
        self.connection.note_activity();
        for packet in packets {
            match packet {
                Packet::Publish(Ok(record), acknowledgement) if self.is_demand(&record.topic) => {
                    site::store_demand(&self.context, &record.payload).await?;
                    acknowledgements.extend(acknowledgement);
                }
                Packet::Publish(Ok(record), acknowledgement) if self.is_control(&record.topic) => {
                    site::on_control(&self.context, &record.payload).await?;
                    acknowledgements.extend(acknowledgement);
                }
                Packet::Publish(Ok(record), None) if &*record.topic == ANSWER_TOPIC => {
                    answers.push(record.payload)
                }
                Packet::Publish(message, acknowledgement) => {
                    records.extend(self.admit(message));
                    acknowledgements.extend(acknowledgement);
                }
                Packet::Leftover(acknowledgement) => acknowledgements.extend(acknowledgement),
                _ => {}
            }
        }
        // The remote still answers pings, so the keep-alive check would not show a delivery that hangs.
        let delivery = timeout(self.connection.silence_max, self.context.deliver(records));
        delivery.await.map_err(|_| ReasonWord::DeliveryTimeout)??;
        acknowledgements.into_iter().for_each(|it| self.connection.acknowledge(it));
        // A fetched value must not overtake its live message.
        answers.iter().for_each(|it| self.context.state.fetches.answered(it));
        Ok(())
    }

    fn is_demand(&self, topic: &str) -> bool {
        topic.starts_with('$')
            && demand_filter(&self.context.link).is_some_and(|it| it.as_str() == topic)
    }

    fn is_control(&self, topic: &str) -> bool {
        topic.starts_with('$')
            && site_of(&self.context.link.clientid).is_some_and(|it| site_control(it) == topic)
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
        // The clock may have stepped while the message waited here.
        record.timestamp_ms = corrected_ms(record.timestamp_ms.cast_unsigned()).cast_signed();
        let mut echoes = self.echoes.borrow_mut();
        let entered = match variant {
            // Drop a message with the retain flag from a plain MQTT 3.1.1 remote: it is an old one,
            // sent only because the link subscribed.
            Variant::Plain if record.retain => Err(DropCause::Filtered),
            Variant::Bridge if echoes.is_echo(Instant::now(), &record.topic, &record.payload) => {
                Err(DropCause::Looped)
            }
            _ => crossing::enter(&context.link, &mut record, &context.common.registry.signature),
        };
        if let Err(why) = entered {
            context.state.drops_inbound(&why);
            if spanmq_trace::top::is_on() {
                crate::top::not_admitted(&context.link, &record);
            }
            if spanmq_trace::is_on() {
                crate::trace_steps::not_admitted(&context.link, &record, &why);
            }
            return None;
        }
        crate::retained::received(context, &mut record);
        Some(record)
    }
}
