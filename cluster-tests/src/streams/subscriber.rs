//! A subscriber with a persistent session. It acknowledges every message, and ignores a repeated
//! QoS 2 packet ID until its PUBREL, even across reconnects (MQTT 5.0 §4.3.3).

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::client::{Client, Connect, Packet, Version};
use anyhow::{Context, ensure};

use super::load::{Load, Next, next};

const POLL: Duration = Duration::from_millis(100);
/// All remaining messages must arrive within this time after the last publisher has stopped.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// After this long without a packet, the subscriber stops waiting, and the check reports the
/// missing messages.
const QUIET: Duration = Duration::from_secs(10);

pub struct Subscriber {
    connect: Connect,
    filter: String,
    absent: bool,
    got: Deliveries,
    /// The packet IDs of QoS 2 messages whose PUBREL has not arrived yet.
    held: HashSet<u16>,
}

/// The message numbers that one subscriber received, per topic and in order of arrival.
pub(super) struct Deliveries {
    pub name: String,
    pub qos: u8,
    pub by_topic: BTreeMap<String, Vec<u64>>,
    prefix: String,
}

impl Deliveries {
    /// Whether the subscription matches `topic`. Filters here are always a prefix followed by one
    /// wildcard.
    pub(super) fn wants(&self, topic: &str) -> bool {
        topic.starts_with(&self.prefix)
    }

    fn is_complete(&self, totals: &BTreeMap<String, u64>) -> bool {
        totals.iter().filter(|(topic, _)| self.wants(topic)).all(|(topic, total)| {
            // Count distinct numbers instead of waiting for the highest one, because messages can
            // arrive out of order after the session has moved to another node.
            let numbers = self.by_topic.get(topic).map_or(&[][..], Vec::as_slice);
            numbers.len() as u64 >= *total
                && numbers.iter().collect::<HashSet<_>>().len() as u64 == *total
        })
    }
}

impl Subscriber {
    pub fn new(name: &str, version: Version, filter: &str, qos: u8) -> Self {
        let prefix = filter.trim_end_matches(['#', '+']).to_owned();
        Self {
            connect: Connect { version, ..Connect::new(name) }.persistent(),
            filter: filter.to_owned(),
            absent: false,
            got: Deliveries { name: name.to_owned(), qos, by_topic: BTreeMap::new(), prefix },
            held: HashSet::new(),
        }
    }

    /// Makes the subscriber disconnect after subscribing, and reconnect when the publishers have
    /// stopped.
    pub fn absent(mut self) -> Self {
        self.absent = true;
        self
    }

    pub(super) fn run(mut self, load: &Load) -> anyhow::Result<Deliveries> {
        let name = self.got.name.clone();
        self.receive_all(load).with_context(|| name)?;
        Ok(self.got)
    }

    fn receive_all(&mut self, load: &Load) -> anyhow::Result<()> {
        let mut client = load.connect(&self.connect, false)?;
        client.subscribe(&self.filter, self.got.qos)?;
        load.subscribed.fetch_add(1, Ordering::Relaxed);
        if self.absent {
            client.disconnect()?;
            while load.totals.get().is_none() {
                load.ensure_ok()?;
                std::thread::sleep(POLL);
            }
            client = load.connect(&self.connect, true)?;
        }
        while !self.exchange(&mut client, load)? {
            load.ensure_ok()?;
            client = load.connect(&self.connect, true)?;
        }
        Ok(())
    }

    /// Receives messages on one connection. Returns true when all have arrived or the wait for them
    /// has timed out, and false if the connection is lost.
    fn exchange(&mut self, client: &mut Client, load: &Load) -> anyhow::Result<bool> {
        let mut end: Option<Instant> = None;
        let mut last = Instant::now();
        loop {
            load.ensure_ok()?;
            if let Some(totals) = load.totals.get() {
                let end = *end.get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT);
                let over = last.elapsed() > QUIET || Instant::now() > end;
                if over || (self.got.is_complete(totals) && self.held.is_empty()) {
                    return Ok(true);
                }
            }
            match next(client, POLL)? {
                Next::Packet(packet) => {
                    last = Instant::now();
                    if self.take(client, packet)?.is_err() {
                        return Ok(false);
                    }
                }
                Next::Nothing => {}
                Next::Ended => return Ok(false),
            }
        }
    }

    /// Records and acknowledges a packet. The inner error means that the connection was lost.
    fn take(&mut self, client: &mut Client, packet: Packet) -> anyhow::Result<anyhow::Result<()>> {
        match packet {
            Packet::Publish { qos, id, topic, payload, dup, .. } => {
                let (number, _) = payload.split_first_chunk().context("a number")?;
                let number = u64::from_be_bytes(*number);
                let is_new = qos != 2 || self.held.insert(id);
                ensure!(is_new || dup, "packet id {id} is used again before its PUBREL");
                if is_new {
                    self.got.by_topic.entry(topic).or_default().push(number);
                }
                Ok(client.ack(if qos == 2 { 5 } else { 4 }, id))
            }
            Packet::Ack { kind: 6, id, .. } => {
                self.held.remove(&id);
                Ok(client.ack(7, id))
            }
            other => anyhow::bail!("unexpected {other:?}"),
        }
    }
}
