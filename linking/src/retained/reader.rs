//! Reads the remote's retained messages by subscribing to them in a separate, short-lived session.
//!
//! MQTT does not mark the last retained message, so an UNSUBSCRIBE serves as a barrier: its
//! UNSUBACK follows everything that the remote has queued. Unlike a ping it has a packet ID, so a
//! lost response can be detected.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU16;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use spanmq_link_protocol::message::MessageRecord;
use spanmq_link_protocol::mqtt::FILTERS_PER_PACKET;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::retained::READER_SUFFIX;
use spanmq_link_protocol::retained::digest::ANSWER_TOPIC;
use spanmq_reason_code::ReasonCode;

use crate::client::{self, Connection, Login, Opened, Packet, Purpose};
use crate::context::LinkContext;

/// The retained messages count as complete when none has arrived for this long plus a round trip.
pub(super) const QUIET: Duration = Duration::from_millis(300);
/// How long to wait for further retained messages, instead of `QUIET`, if the remote may rate-limit
/// them. EMQX pauses for up to 10 s.
pub(super) const PACED_QUIET: Duration = Duration::from_secs(12);
/// Delay before resending an unanswered UNSUBSCRIBE whose UNSUBACK is to mark the end of the
/// remote's queued packets. It doubles after each resend.
const BARRIER_PAUSE: Duration = Duration::from_secs(2);
/// Timeout for a SUBACK or UNSUBACK while the connection makes no progress.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// The size limit of a connection's first digest answer, which suits a slow line. It doubles after
/// each large answer that arrives within [`FAST_ANSWER`].
const FIRST_ANSWER_BYTES: usize = 8 << 10;
const FAST_ANSWER: Duration = Duration::from_secs(4);
const CHECK_PERIOD: Duration = Duration::from_millis(100);
/// An unused filter. Unsubscribing from it has no effect other than the UNSUBACK.
const BARRIER: &str = "spanmq/barrier";

fn login(context: &LinkContext) -> Login {
    context.login().with_suffix(READER_SUFFIX).without_bridge_bit()
}

/// Tests whether the remote accepts the login for reading retained messages, by connecting and
/// disconnecting. Clean Start is off, so that an existing session is preserved. The next [`Reader`]
/// discards any session that this creates.
///
/// Returns whether the remote has shown that this login has a session of its own: SpanMQ offers digests
/// only under the reader's client ID. The link's connection then ends only for other reasons.
pub(super) async fn trial(context: &LinkContext) -> Result<bool, Reason> {
    let opened = client::open(&login(context)).await.map_err(|failed| failed.reason)?;
    opened.connection.disconnect();
    Ok(opened.offers.answers_digests)
}

/// Consumes retained messages as they arrive.
pub(super) trait Sink {
    async fn take(&mut self, values: Vec<MessageRecord>) -> Result<(), Reason>;
}

pub(super) struct Reader<'c> {
    context: &'c LinkContext,
    connection: Connection,
    /// Whether the remote supports retained messages.
    pub(super) retains: bool,
    /// Whether the remote is SpanMQ, which sends retained messages without pauses.
    pub(super) is_prompt: bool,
    pub(super) offers_digests: bool,
    /// The size of the largest packet that the remote accepts.
    packet_bytes_max: usize,
    answer_bytes_max: usize,
    /// The filters that the remote has granted.
    pub(super) held: Vec<String>,
    /// The filters of each unacknowledged SUBSCRIBE, by packet ID.
    subscribing: HashMap<NonZeroU16, Vec<String>>,
    /// The filters that the remote has refused, with the reason code.
    pub(super) refused: Vec<(String, ReasonCode)>,
    /// Packet IDs of the unacknowledged UNSUBSCRIBEs, in send order.
    barriers: Vec<NonZeroU16>,
    /// Whether the remote has dropped packets: it answered an UNSUBSCRIBE but not an earlier one.
    pub(super) has_dropped: bool,
    /// Topics whose retained values were requested and have not arrived yet.
    pub(super) expected: BTreeSet<String>,
    /// The expected topics on which a live message has arrived.
    pub(super) written: BTreeSet<String>,
    last_id: u16,
    asked_at: Instant,
    moved_at: Instant,
    value_at: Instant,
}

impl<'c> Reader<'c> {
    pub(super) async fn open(context: &'c LinkContext) -> Result<Self, Reason> {
        let opened = client::open(&login(context).clean()).await;
        let Opened { connection, remote, offers, .. } = opened.map_err(|failed| failed.reason)?;
        let now = Instant::now();
        Ok(Self {
            context,
            connection,
            retains: remote.retain_available,
            is_prompt: offers.node.is_some(),
            offers_digests: offers.answers_digests,
            packet_bytes_max: remote.maximum_packet_size.map_or(usize::MAX, |max| max as usize),
            answer_bytes_max: FIRST_ANSWER_BYTES,
            held: Vec::new(),
            subscribing: HashMap::new(),
            refused: Vec::new(),
            barriers: Vec::new(),
            has_dropped: false,
            expected: BTreeSet::new(),
            written: BTreeSet::new(),
            last_id: 0,
            asked_at: now,
            moved_at: now,
            value_at: now,
        })
    }

    /// The number of filters whose SUBSCRIBE is not acknowledged yet.
    pub(super) fn unanswered(&self) -> usize {
        self.subscribing.values().map(Vec::len).sum()
    }

    fn next_id(&mut self) -> NonZeroU16 {
        let is_used =
            |id: &NonZeroU16| self.subscribing.contains_key(id) || self.barriers.contains(id);
        self.asked_at = Instant::now();
        client::free_id(&mut self.last_id, is_used)
    }

    fn unsubscribe(&mut self, filters: &[String]) {
        let id = self.next_id();
        self.connection.unsubscribe(id, filters);
        self.barriers.push(id);
    }

    /// Subscribes, and reads the retained messages that the remote queues in response.
    pub(super) async fn subscribe(
        &mut self,
        filters: &[String],
        sink: &mut impl Sink,
    ) -> Result<(), Reason> {
        for filters in filters.chunks(FILTERS_PER_PACKET) {
            let id = self.next_id();
            self.connection.subscribe(id, filters, Purpose::Retained);
            self.subscribing.insert(id, filters.to_vec());
        }
        self.barrier(sink).await
    }

    /// The bytes that the ranges of a digest query and of its answer may take. The other half of a
    /// packet is left for the rest.
    pub(super) fn digest_limits(&self, filter: &str) -> (usize, usize) {
        let ours = self.context.common.packet_bytes_max.load(Ordering::Relaxed);
        let theirs = self.packet_bytes_max.saturating_sub(filter.len());
        // Ask about no more ranges than the answer is likely to describe.
        ((theirs / 2).min(self.answer_bytes_max / 4), (ours / 2).min(self.answer_bytes_max))
    }

    /// Sends a digest query and returns its answer, or `None` if the remote refuses it. Call it
    /// before the first subscription, because it discards all other packets.
    pub(super) async fn ask_digest(
        &mut self,
        filter: &str,
        query: &str,
    ) -> Result<Option<Bytes>, Reason> {
        let (asked, mut answer) = (self.next_id(), None);
        self.connection.ask_digest(asked, filter, query);
        while self.asked_at.max(self.moved_at).elapsed() < ANSWER_LIMIT {
            for packet in self.packets().await? {
                match packet {
                    Packet::Publish(Ok(record), _) if &*record.topic == ANSWER_TOPIC => {
                        let is_full = record.payload.len() > self.answer_bytes_max / 4;
                        if is_full && self.asked_at.elapsed() < FAST_ANSWER {
                            self.answer_bytes_max *= 2;
                        }
                        answer = Some(record.payload);
                    }
                    Packet::SubAck { id, .. } if id == asked => return Ok(answer),
                    _ => {}
                }
            }
            self.check_progress()?;
        }
        Err(Reason::with_detail(ReasonWord::BatchTimeout, "no answer to a digest query"))
    }

    pub(super) async fn unsubscribe_all(&mut self, sink: &mut impl Sink) -> Result<(), Reason> {
        std::mem::take(&mut self.held)
            .chunks(FILTERS_PER_PACKET)
            .for_each(|it| self.unsubscribe(it));
        self.barrier(sink).await
    }

    /// Sends a no-op UNSUBSCRIBE, and reads until all earlier requests are answered or known lost.
    async fn barrier(&mut self, sink: &mut impl Sink) -> Result<(), Reason> {
        self.unsubscribe(&[BARRIER.to_owned()]);
        let (asked_at, mut pause) = (self.asked_at, BARRIER_PAUSE);
        while !self.barriers.is_empty() || !self.subscribing.is_empty() {
            self.receive(sink).await?;
            if asked_at.max(self.moved_at).elapsed() >= ANSWER_LIMIT {
                return Err(Reason::with_detail(ReasonWord::BatchTimeout, "no SUBACK or UNSUBACK"));
            }
            if !self.barriers.is_empty() && self.asked_at.max(self.value_at).elapsed() >= pause {
                self.unsubscribe(&[BARRIER.to_owned()]);
                pause *= 2;
            }
        }
        Ok(())
    }

    /// Reads until no retained message has arrived for `quiet` plus a round trip, or until
    /// `is_done` returns true.
    pub(super) async fn until_quiet(
        &mut self,
        quiet: Duration,
        is_done: impl Fn(&Self) -> bool,
        sink: &mut impl Sink,
    ) -> Result<(), Reason> {
        let began = Instant::now();
        while !is_done(self) {
            let last = self.value_at;
            if last.max(began).elapsed() < quiet {
                self.receive(sink).await?;
                continue;
            }
            self.barrier(sink).await?;
            if self.value_at == last {
                break;
            }
        }
        Ok(())
    }

    /// Waits up to `CHECK_PERIOD` for packets.
    async fn packets(&self) -> Result<Vec<Packet>, Reason> {
        let packets = tokio::time::timeout(CHECK_PERIOD, self.connection.receive(usize::MAX)).await;
        packets.unwrap_or(Ok(Vec::new()))
    }

    /// Fails if the connection is dead or the link's volume is used up.
    fn check_progress(&mut self) -> Result<(), Reason> {
        if let Some(volume) = self.context.state.used_up_volume() {
            return Err(crate::cap::used_up(&volume));
        }
        if self.connection.check()?.is_some_and(|progress| progress.delays(self.asked_at)) {
            self.moved_at = Instant::now();
        }
        Ok(())
    }

    /// Handles the next packets, if any arrive in time.
    async fn receive(&mut self, sink: &mut impl Sink) -> Result<(), Reason> {
        let mut values = Vec::new();
        for packet in self.packets().await? {
            match packet {
                Packet::SubAck { id, codes } => self.answered(id, &codes),
                Packet::Publish(message, acknowledgement) => {
                    acknowledgement.into_iter().for_each(|it| self.connection.acknowledge(it));
                    match message {
                        Ok(record) if record.retain => values.push(*record),
                        Ok(record) => {
                            self.written.extend(self.expected.get(&*record.topic).cloned())
                        }
                        Err(reason) => self.context.warn(reason),
                    }
                }
                _ => {}
            }
        }
        self.check_progress()?;
        if !values.is_empty() {
            values.iter().for_each(|value| _ = self.expected.remove(&*value.topic));
            sink.take(values).await?;
            (self.value_at, self.moved_at) = (Instant::now(), Instant::now());
        }
        Ok(())
    }

    fn answered(&mut self, id: NonZeroU16, codes: &[ReasonCode]) {
        if let Some(position) = self.barriers.iter().position(|barrier| *barrier == id) {
            self.has_dropped |= position > 0;
            self.barriers.drain(..=position);
        }
        let codes = codes.iter().copied().chain(std::iter::repeat(ReasonCode::UNSPECIFIED_ERROR));
        for (filter, code) in self.subscribing.remove(&id).into_iter().flatten().zip(codes) {
            if code.is_failure() {
                self.expected.remove(&filter);
                self.refused.push((filter, code));
            } else {
                self.held.push(filter);
            }
        }
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        self.connection.disconnect();
    }
}
