//! The message workloads of docs/benchmarks.md. A closed loop keeps a fixed window of undelivered
//! messages and tolerates no loss. An open loop sends on a schedule, and measures latency from the
//! scheduled time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::bail;
use hdrhistogram::Histogram;

use crate::event_loop::{Outputs, Scenario};
use crate::payload::{Content, Stamp};
use crate::wire::{self, Packet, Version};

/// A reserved publisher index that marks the messages of [`Probing`], so that a later scenario can
/// ignore probes that arrive late.
const PROBE: u64 = u64::MAX;
/// Packet IDs up to this value are reserved for [`Probing`]. Its last PUBACKs may still be in
/// flight, and a broker treats a publish with an ID that is in use as a duplicate.
const PROBES_MAX: u16 = 1_000;

/// The parameters of one message workload.
#[derive(Debug, Clone)]
pub(crate) struct Shape {
    pub(crate) publishers: usize,
    pub(crate) subscribers: usize,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) content: Content,
    /// The payload size; see [`Content::payloads`].
    pub(crate) payload_bytes: usize,
    /// Maximum number of messages per publisher that are sent but not yet delivered.
    pub(crate) window: usize,
    /// Messages a publisher writes at once.
    pub(crate) burst: usize,
    /// The topics below its own that each publisher cycles through, one per message. If there are
    /// none, it repeats its own topic.
    pub(crate) subtopics: Vec<String>,
    /// Deliveries that each message causes.
    pub(crate) copies: usize,
    /// The number of publishers that have no subscriber. They are the ones with the highest
    /// indexes.
    pub(crate) unmatched: usize,
    /// Subscribers have persistent sessions.
    pub(crate) keep: bool,
    /// Publishers have persistent sessions.
    pub(crate) keep_publishers: bool,
    /// Total messages per second of an open loop. `None` means a closed loop.
    pub(crate) rate: Option<f64>,
}

impl Shape {
    /// A closed loop of `count` publishers with one topic and one subscriber each.
    pub(crate) fn pairs(
        count: usize,
        qos: u8,
        payload_bytes: usize,
        window: usize,
        burst: usize,
    ) -> Self {
        Self {
            publishers: count,
            subscribers: count,
            qos,
            retain: false,
            content: Content::Filler,
            payload_bytes,
            window,
            burst,
            subtopics: Vec::new(),
            copies: 1,
            unmatched: 0,
            keep: false,
            keep_publishers: false,
            rate: None,
        }
    }

    /// Whether there are too few subscribers for one topic each, so that they must share them.
    pub(crate) fn is_shared(&self) -> bool {
        self.subscribers < self.publishers - self.unmatched
    }
}

/// Publishers and subscribers of one [`Shape`]; connections `0..publishers` publish.
pub(crate) struct Messages {
    shape: Shape,
    version: Version,
    topics: Vec<String>,
    /// Each publisher's subtopics; see [`Shape::subtopics`].
    subtopics: Vec<Vec<String>>,
    /// For each publisher, the number of messages sent. It selects the next subtopic and payload.
    positions: Vec<usize>,
    payloads: Vec<Vec<u8>>,
    /// The number of outstanding deliveries for each publisher.
    pending: Vec<usize>,
    next_id: Vec<u16>,
    delivered: u64,
    /// The number of deliveries before `end`. Later ones are left out of the rate, because some
    /// publishers are already idle by then.
    in_time: u64,
    start: Instant,
    end: Instant,
    sent: u64,
    pub(crate) latency: Histogram<u64>,
    /// For each publisher, the send times of its unacknowledged messages.
    unanswered: Vec<VecDeque<Instant>>,
    /// Latencies from PUBLISH to PUBACK, in µs.
    pub(crate) answered: Histogram<u64>,
}

impl Messages {
    pub(crate) fn new(
        shape: Shape,
        version: Version,
        topics: Vec<String>,
        length: Duration,
    ) -> Self {
        let below = |topic| shape.subtopics.iter().map(|rest| format!("{topic}/{rest}")).collect();
        let subtopics = topics.iter().map(below).collect();
        let start = Instant::now();
        Self {
            subtopics,
            pending: vec![0; shape.publishers],
            next_id: vec![PROBES_MAX; shape.publishers],
            positions: vec![0; shape.publishers],
            payloads: shape.content.payloads(shape.payload_bytes),
            topics,
            version,
            delivered: 0,
            in_time: 0,
            start,
            end: start + length,
            sent: 0,
            latency: Histogram::new_with_max(60_000_000, 3).expect("constant bounds are valid"),
            unanswered: vec![VecDeque::new(); shape.publishers],
            answered: Histogram::new_with_max(60_000_000, 3).expect("constant bounds are valid"),
            shape,
        }
    }

    /// Starts another run on the same connections. Packet IDs continue, because the last ones may
    /// still be in use.
    pub(crate) fn again(self, length: Duration) -> Self {
        Self { next_id: self.next_id, ..Self::new(self.shape, self.version, self.topics, length) }
    }

    pub(crate) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// The number of deliveries that are still expected.
    pub(crate) fn missing(&self) -> usize {
        self.pending.iter().sum()
    }

    /// Deliveries per second within the measured time.
    pub(crate) fn rate(&self) -> f64 {
        self.in_time as f64 / (self.end - self.start).as_secs_f64()
    }

    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    /// Sends the initial window of messages for every publisher.
    fn fill(&mut self, net: &mut Outputs<'_>) {
        let capacity = self.shape.window * self.shape.copies;
        for publisher in 0..self.shape.publishers {
            while self.pending[publisher] + self.shape.burst * self.shape.copies <= capacity {
                self.send(net, publisher, self.shape.burst, Instant::now());
            }
        }
    }

    fn send(&mut self, net: &mut Outputs<'_>, publisher: usize, count: usize, due: Instant) {
        let micros = due.saturating_duration_since(self.start).as_micros() as u64;
        let (content, stamp) = (self.shape.content, Stamp { micros, publisher: publisher as u64 });
        let (out, first) = (net.out(publisher), self.positions[publisher]);
        self.positions[publisher] += count;
        for position in first..first + count {
            let topic = match self.subtopics[publisher].as_slice() {
                [] => &self.topics[publisher],
                subtopics => &subtopics[position % subtopics.len()],
            };
            let variant = (publisher + position) % self.payloads.len();
            let payload = &mut self.payloads[variant];
            content.write_stamp(payload, stamp);
            let id = &mut self.next_id[publisher];
            *id = id.checked_add(1).unwrap_or(PROBES_MAX + 1);
            let flags = (self.shape.qos, self.shape.retain);
            wire::publish_with(out, self.version, topic, flags, *id, content.properties(), payload);
        }
        if publisher < self.shape.publishers - self.shape.unmatched {
            self.pending[publisher] += count * self.shape.copies;
        }
        self.sent += count as u64;
        if self.shape.qos == 1 {
            self.unanswered[publisher].extend(std::iter::repeat_n(Instant::now(), count));
        }
    }

    fn on_delivery(&mut self, net: &mut Outputs<'_>, payload: &[u8]) -> anyhow::Result<()> {
        let Some(Stamp { micros, publisher }) = self.shape.content.read_stamp(payload) else {
            bail!("received a message that no publisher sent");
        };
        if publisher == PROBE {
            return Ok(());
        }
        let due = self.start + Duration::from_micros(micros);
        self.latency.saturating_record(due.elapsed().as_micros() as u64);
        self.delivered += 1;
        let is_open = Instant::now() < self.end;
        self.in_time += u64::from(is_open);
        let publisher = usize::try_from(publisher)?;
        self.pending[publisher] = self.pending[publisher].saturating_sub(1);
        let capacity = self.shape.window * self.shape.copies;
        let open = self.shape.rate.is_none() && is_open;
        if open && self.pending[publisher] + self.shape.burst * self.shape.copies <= capacity {
            self.send(net, publisher, self.shape.burst, Instant::now());
        }
        Ok(())
    }
}

impl Scenario for Messages {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Publish { qos, id, payload } => {
                match qos {
                    1 => wire::ack(net.out(index), 4, id),
                    2 => wire::ack(net.out(index), 5, id),
                    _ => {}
                }
                self.on_delivery(net, payload)?;
            }
            Packet::Ack { kind: 5, id, .. } => wire::ack(net.out(index), 6, id),
            Packet::Ack { kind: 6, id, .. } => wire::ack(net.out(index), 7, id),
            // Time each PUBACK against the oldest unacknowledged publish. Skip the packet IDs of
            // the probe messages, which were sent before the measurement.
            Packet::Ack { kind: 4, id, .. } if id > PROBES_MAX => {
                if let Some(sent) = self.unanswered[index].pop_front() {
                    self.answered.saturating_record(sent.elapsed().as_micros() as u64);
                }
            }
            Packet::Ack { .. } => {}
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        if self.shape.rate.is_none() && self.sent == 0 {
            self.fill(net);
        }
        while let Some(due) = self.next_due().filter(|due| *due <= now) {
            let publisher = usize::try_from(self.sent).unwrap_or(0) % self.shape.publishers;
            self.send(net, publisher, 1, due);
        }
    }

    fn next_due(&self) -> Option<Instant> {
        let due = self.start + Duration::from_secs_f64(self.sent as f64 / self.shape.rate?);
        (due < self.end).then_some(due)
    }

    fn done(&self) -> bool {
        Instant::now() >= self.end && self.pending.iter().all(|pending| *pending == 0)
    }
}

/// Sends SUBSCRIBE packets of `per_packet` filters on each connection and waits for every SUBACK.
pub(crate) struct Subscribing {
    version: Version,
    /// For each connection, the filters that it has yet to subscribe to.
    waiting: Vec<Vec<String>>,
    qos: u8,
    per_packet: usize,
    first: usize,
    open: usize,
    started: bool,
}

impl Subscribing {
    /// Connection `first + i` subscribes to `filters[i]`.
    pub(crate) fn new(version: Version, first: usize, filters: Vec<Vec<String>>, qos: u8) -> Self {
        let open = filters.iter().filter(|f| !f.is_empty()).count();
        Self { version, waiting: filters, qos, per_packet: 100, first, open, started: false }
    }

    fn next(&mut self, net: &mut Outputs<'_>, position: usize) {
        let waiting = &mut self.waiting[position];
        let count = waiting.len().min(self.per_packet);
        if count == 0 {
            self.open -= 1;
            return;
        }
        let part: Vec<String> = waiting.drain(..count).collect();
        wire::subscribe(net.out(self.first + position), self.version, 1, &part, self.qos);
    }
}

impl Scenario for Subscribing {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Suback { refused: false } => self.next(net, index - self.first),
            Packet::Suback { refused: true } => bail!("a subscription was refused"),
            _ => {}
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, _: Instant) {
        if !std::mem::replace(&mut self.started, true) {
            for position in 0..self.waiting.len() {
                if !self.waiting[position].is_empty() {
                    self.next(net, position);
                }
            }
        }
    }

    fn done(&self) -> bool {
        self.open == 0
    }
}

/// Publishes on each topic every 100 ms until every subscriber has received a message, which shows
/// that the routes have propagated.
pub(crate) struct Probing {
    version: Version,
    topics: Vec<String>,
    qos: u8,
    next: Instant,
    id: u16,
    /// Whether each subscriber has received a message.
    received: Vec<bool>,
    pub(crate) first_subscriber: usize,
}

impl Probing {
    /// Connections `0..topics.len()` publish. The `subscribers` connections from `first_subscriber`
    /// on receive.
    pub(crate) fn new(version: Version, topics: Vec<String>, subscribers: usize, qos: u8) -> Self {
        let first_subscriber = topics.len();
        let (next, received) = (Instant::now(), vec![false; subscribers]);
        Self { version, topics, qos, next, id: 0, received, first_subscriber }
    }
}

impl Scenario for Probing {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Publish { qos, id, .. } => {
                if qos == 1 {
                    wire::ack(net.out(index), 4, id);
                }
                if let Some(received) = self.received.get_mut(index - self.first_subscriber) {
                    *received = true;
                }
            }
            Packet::Ack { kind: 4, .. } => {}
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        if now < self.next {
            return;
        }
        // A slow broker must get time for the earlier probes, or it falls ever further behind.
        self.next = now + Duration::from_millis(100) * u32::from(self.id + 1).min(20);
        self.id = self.id % PROBES_MAX + 1;
        let mut payload = [0; 16];
        payload[8..].copy_from_slice(&PROBE.to_be_bytes());
        let are_pairs = self.topics.len() == self.received.len();
        let is_needed = |publisher: &usize| !are_pairs || !self.received[*publisher];
        for (publisher, topic) in self.topics.iter().enumerate().filter(|(at, _)| is_needed(at)) {
            wire::publish(
                net.out(publisher),
                self.version,
                topic,
                (self.qos, false),
                self.id,
                &payload,
            );
        }
    }

    fn done(&self) -> bool {
        self.received.iter().all(|received| *received)
    }
}
