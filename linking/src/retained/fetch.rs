//! Reads the remote's retained messages by subscribing to them, in a short session of its own.

use std::collections::HashMap;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use spanmq_link_protocol::crossing::{self, Trail};
use spanmq_link_protocol::message::{MessageRecord, Qos};
use spanmq_link_protocol::mqtt::FILTERS_PER_PACKET;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::READER_SUFFIX;
use tokio::time::{Instant, timeout_at};

use crate::client::ordinary::{self, Connection, Login, Opened, Packet, Purpose};
use crate::context::LinkContext;

/// MQTT does not mark the last retained message. They count as complete when none has come for this
/// long and for a round trip after it.
const QUIET: Duration = Duration::from_millis(300);
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// Counted for each message besides its topic and payload.
const RECORD_BYTES: u64 = 64;

fn login(context: &LinkContext) -> Login {
    context.login().with_suffix(READER_SUFFIX).without_bridge_bit()
}

/// Logs in and out without touching the session. The next [`Fetch`] ends one that this has made.
pub(super) async fn trial(context: &LinkContext) -> Result<(), Reason> {
    let opened = ordinary::open(&login(context)).await.map_err(|failed| failed.reason)?;
    opened.connection.disconnect().await;
    Ok(())
}

pub(super) struct Fetch<'p> {
    context: &'p LinkContext,
    pub(super) connection: Connection,
    /// Whether the remote keeps retained messages at all.
    pub(super) retains: bool,
    /// By local topic: the message, and when it was written.
    pub(super) found: HashMap<Arc<str>, (MessageRecord, Option<u64>)>,
    /// What this cluster could store at most; more fails the comparison.
    bytes_left: u64,
}

impl<'p> Fetch<'p> {
    pub(super) async fn open(context: &'p LinkContext) -> Result<Self, Reason> {
        let opened = ordinary::open(&login(context).clean()).await;
        let Opened { connection, remote, .. } = opened.map_err(|failed| failed.reason)?;
        let bytes_left =
            context.common.ports.cluster.get(|state| state.cluster().limits().retained_bytes_max);
        let retains = remote.retain_available;
        Ok(Self { context, connection, retains, found: HashMap::new(), bytes_left })
    }

    /// Adds what these filters of the remote match to `found`.
    pub(super) async fn read(&mut self, filters: &[String]) -> Result<(), Reason> {
        let at_once = self.context.link.mqtt.clone().unwrap_or_default().max_subscriptions;
        for filters in filters.chunks(at_once as usize) {
            let packets =
                (1..=u16::MAX).filter_map(NonZeroU16::new).zip(filters.chunks(FILTERS_PER_PACKET));
            let count = packets.clone().count();
            packets.clone().for_each(|(id, filters)| {
                self.connection.subscribe(id, filters, Purpose::Retained)
            });
            self.until_answered(count).await?;
            self.until_quiet().await?;
            packets.for_each(|(id, filters)| self.connection.unsubscribe(id, filters));
            self.until_answered(count).await?;
        }
        Ok(())
    }

    async fn until_quiet(&mut self) -> Result<(), Reason> {
        loop {
            let (before, end) = (self.found.len(), Instant::now() + QUIET);
            while Instant::now() < end
                && let Ok(answers) = timeout_at(end, self.receive()).await
            {
                answers?;
            }
            self.connection.ping();
            self.until_answered(1).await?;
            if self.found.len() == before {
                return Ok(());
            }
        }
    }

    async fn until_answered(&mut self, mut owed: usize) -> Result<(), Reason> {
        let (mut end, mut pinged_at) = (Instant::now() + ANSWER_LIMIT, Instant::now());
        while owed > 0 {
            let before = self.found.len();
            let answers = timeout_at(end, self.receive())
                .await
                .map_err(|_| ReasonWord::KeepAliveTimeout)??;
            owed = owed.saturating_sub(answers);
            if self.found.len() > before {
                end = Instant::now() + ANSWER_LIMIT;
                // On a slow line the answer waits behind the messages for longer than the keep-alive.
                if pinged_at.elapsed() > QUIET * 3 {
                    self.connection.ping();
                    (owed, pinged_at) = (owed + 1, Instant::now());
                }
            }
        }
        Ok(())
    }

    /// Returns how many requests were answered.
    async fn receive(&mut self) -> Result<usize, Reason> {
        let mut answers = 0;
        for packet in self.connection.receive().await? {
            match packet {
                Packet::Answer { codes, .. } if codes.iter().any(|code| *code >= 0x80) => {
                    return Err(ReasonWord::SubscriptionDenied.into());
                }
                Packet::Answer { .. } | Packet::Pong => answers += 1,
                Packet::Publish(message, receipt) => {
                    receipt.into_iter().for_each(|it| self.connection.acknowledge(it));
                    match message {
                        Ok(record) if record.retain => self.keep(*record)?,
                        Ok(_) => {}
                        Err(reason) => self.context.warn(reason),
                    }
                }
                _ => {}
            }
        }
        Ok(answers)
    }

    fn keep(&mut self, mut record: MessageRecord) -> Result<(), Reason> {
        let written_ms = Trail::of(&record).and_then(|trail| trail.written_ms);
        // A value that was written here counts too.
        Trail::default().put_on(&mut record);
        if crossing::enter(&self.context.link, &mut record, &self.context.common.registry.signature)
            .is_ok()
        {
            let bytes = RECORD_BYTES + (record.topic.len() + record.payload.len()) as u64;
            let too_much = || {
                Reason::with_detail(
                    ReasonWord::BufferFull,
                    "the remote retains more than this cluster may",
                )
            };
            self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(too_much)?;
            record.qos = Qos::AtLeastOnce;
            self.found.insert(record.topic.clone(), (record, written_ms));
        }
        Ok(())
    }
}
