//! lcut: publishes numbered messages during a link outage. Counts lost, duplicated and reordered
//! messages, and measures how soon delivery resumes afterwards.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::clients::FILTER;
use crate::event_loop::{Net, Outputs, Scenario};
use crate::pair::{Pair, Setup};
use crate::proxy::{Cut, Proxy};
use crate::report::Numbers;
use crate::scenario::{Probing, Subscribing};
use crate::wan::{Line, Wan};
use crate::wire::{self, Packet, Version};

const PUBLISHERS: usize = 10;
const RATE: f64 = 1_000.0;
/// How long to publish before and after the outage.
const AROUND: Duration = Duration::from_secs(5);
/// Once publishing has ended, no more messages are expected after this long without a delivery.
const SILENCE: Duration = Duration::from_secs(15);

/// One publisher's messages, numbered from 0.
#[derive(Default)]
struct Stream {
    sent: usize,
    next_id: u16,
    /// The sequence number of each unacknowledged message, by packet ID.
    open: HashMap<u16, usize>,
    acknowledged: Vec<usize>,
    /// How often each message was delivered, by message number.
    arrived: Vec<u32>,
    newest: Option<usize>,
}

/// The network path on which the outage is injected.
enum Route<'a> {
    Proxies(&'a [Proxy], Cut),
    Wan,
}

impl Route<'_> {
    fn cut(&self) -> anyhow::Result<()> {
        match self {
            Self::Proxies(proxies, cut) => proxies.iter().for_each(|proxy| proxy.cut(*cut)),
            Self::Wan => Wan::set_loss(Some(1))?,
        }
        Ok(())
    }

    fn heal(&self) -> anyhow::Result<()> {
        match self {
            Self::Proxies(proxies, _) => proxies.iter().for_each(Proxy::heal),
            Self::Wan => Wan::set_loss(Line::LONG_HAUL.loss_one_in)?,
        }
        Ok(())
    }
}

struct Outage<'a> {
    version: Version,
    route: Route<'a>,
    start: Instant,
    cut_at: Instant,
    heal_at: Instant,
    end: Instant,
    is_cut: bool,
    healed: bool,
    sent: u64,
    /// How many messages each publisher had sent when the outage ended.
    sent_at_heal: Vec<usize>,
    streams: Vec<Stream>,
    reordered: u64,
    last_arrival: Instant,
    first_after: Option<Duration>,
    last_after: Option<Duration>,
    failed: Option<anyhow::Error>,
}

impl<'a> Outage<'a> {
    fn new(version: Version, route: Route<'a>, length: Duration) -> Self {
        let start = Instant::now();
        let (cut_at, heal_at) = (start + AROUND, start + AROUND + length);
        Self {
            version,
            route,
            start,
            cut_at,
            heal_at,
            end: heal_at + AROUND,
            is_cut: false,
            healed: false,
            sent: 0,
            sent_at_heal: vec![0; PUBLISHERS],
            streams: (0..PUBLISHERS).map(|_| Stream::default()).collect(),
            reordered: 0,
            last_arrival: start,
            first_after: None,
            last_after: None,
            failed: None,
        }
    }

    fn switch(&mut self, now: Instant) -> anyhow::Result<()> {
        if !self.is_cut && now >= self.cut_at {
            self.is_cut = true;
            self.route.cut()?;
        }
        if !self.healed && now >= self.heal_at {
            self.healed = true;
            self.heal_at = now;
            self.sent_at_heal = self.streams.iter().map(|stream| stream.sent).collect();
            self.route.heal()?;
        }
        Ok(())
    }

    fn send(&mut self, net: &mut Outputs<'_>) {
        let publisher = usize::try_from(self.sent).unwrap_or(0) % PUBLISHERS;
        let stream = &mut self.streams[publisher];
        stream.next_id = stream.next_id.checked_add(1).unwrap_or(1);
        stream.open.insert(stream.next_id, stream.sent);
        let mut payload = [b'x'; 64];
        payload[..8].copy_from_slice(&(stream.sent as u64).to_be_bytes());
        payload[8..16].copy_from_slice(&(publisher as u64).to_be_bytes());
        let (out, topic) = (net.out(publisher), topic(publisher));
        wire::publish(out, self.version, &topic, (1, false), stream.next_id, &payload);
        stream.sent += 1;
        stream.arrived.push(0);
        self.sent += 1;
    }

    fn on_arrival(&mut self, payload: &[u8]) -> anyhow::Result<()> {
        let word = |at: usize| -> anyhow::Result<u64> {
            let bytes = payload.get(at..at + 8).context("received an unknown message")?;
            Ok(u64::from_be_bytes(bytes.try_into()?))
        };
        // Ignore a message without a valid publisher index: it was sent only to check that the link
        // is up.
        let Some(stream) = self.streams.get_mut(usize::try_from(word(8)?)?) else { return Ok(()) };
        let (number, now) = (usize::try_from(word(0)?)?, Instant::now());
        let copies = stream.arrived.get_mut(number).context("received an unsent message number")?;
        *copies += 1;
        self.last_arrival = now;
        if *copies > 1 {
            return Ok(());
        }
        self.reordered += u64::from(stream.newest.is_some_and(|newest| number < newest));
        stream.newest = stream.newest.max(Some(number));
        if self.healed {
            let after = now - self.heal_at;
            self.first_after.get_or_insert(after);
            let publisher = usize::try_from(word(8)?)?;
            if number < self.sent_at_heal[publisher] {
                self.last_after = Some(after);
            }
        }
        Ok(())
    }

    fn count(&self, of: impl Fn(&Stream) -> usize) -> f64 {
        self.streams.iter().map(of).sum::<usize>() as f64
    }

    fn lost(stream: &Stream) -> usize {
        stream.acknowledged.iter().filter(|number| stream.arrived[**number] == 0).count()
    }

    fn numbers(&self) -> Numbers {
        let repeated = |stream: &Stream| {
            stream.arrived.iter().map(|copies| copies.saturating_sub(1) as usize).sum::<usize>()
        };
        let seconds = |time: Option<Duration>| time.map_or(f64::NAN, |t| t.as_secs_f64());
        vec![
            ("lost", self.count(Self::lost)),
            ("repeated", self.count(repeated)),
            ("out of order", self.reordered as f64),
            ("acknowledged", self.count(|stream| stream.acknowledged.len())),
            ("published", self.sent as f64),
            ("first after heal s", seconds(self.first_after)),
            ("backlog done after s", seconds(self.last_after)),
        ]
    }
}

impl Scenario for Outage<'_> {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Publish { qos, id, payload } => {
                if qos == 1 {
                    wire::ack(net.out(index), 4, id);
                }
                self.on_arrival(payload)?;
            }
            Packet::Ack { kind: 4, id, .. } => {
                let stream = self.streams.get_mut(index).context("PUBACK for a subscriber")?;
                if let Some(number) = stream.open.remove(&id) {
                    stream.acknowledged.push(number);
                }
            }
            other => bail!("unexpected packet {other:?} on connection {index}"),
        }
        Ok(())
    }

    fn on_tick(&mut self, net: &mut Outputs<'_>, now: Instant) {
        if let Err(error) = self.switch(now) {
            self.failed.get_or_insert(error);
        }
        let due = |sent: u64| self.start + Duration::from_secs_f64(sent as f64 / RATE);
        let wanted = (0..).take_while(|more| {
            let at = due(self.sent + more);
            at <= now && at < self.end
        });
        for _ in 0..wanted.count() {
            self.send(net);
        }
    }

    fn done(&self) -> bool {
        if self.failed.is_some() {
            return true;
        }
        if Instant::now() < self.end {
            return false;
        }
        let whole = |stream: &Stream| stream.open.is_empty() && Self::lost(stream) == 0;
        self.last_arrival.elapsed() > SILENCE
            || self.last_arrival.elapsed() > Duration::from_secs(1)
                && self.streams.iter().all(whole)
    }
}

fn topic(publisher: usize) -> String {
    format!("bench/{publisher}")
}

pub(crate) fn run(
    setup: &Setup,
    version: Version,
    cut: Cut,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let is_over_wan = matches!(setup, Setup::OverWan { .. });
    let pair = Pair::start(setup, FILTER, !is_over_wan)?;
    let mut net = Net::new()?;
    let names = |role: &str, count| (0..count).map(|i| format!("{role}{i}")).collect::<Vec<_>>();
    net.connect(&pair.from, version, &names("bench-p", PUBLISHERS), 90, false)?;
    net.connect(&pair.to, version, &names("bench-s", 1), 90, false)?;
    let limit = Duration::from_secs(60);
    let filters = vec![vec![FILTER.to_owned()]];
    net.run(&mut Subscribing::new(version, PUBLISHERS, filters, 1), limit)?;
    let topics = (0..PUBLISHERS).map(topic).collect();
    net.run(&mut Probing::new(version, topics, 1, 1), limit)?;
    net.tick_every(Duration::from_secs_f64(1.0 / RATE))?;
    let route = if is_over_wan { Route::Wan } else { Route::Proxies(&pair.proxies, cut) };
    let mut scenario = Outage::new(version, route, length);
    net.run(&mut scenario, AROUND * 2 + length + Duration::from_secs(120))?;
    scenario.failed.take().map_or(Ok(()), Err)?;
    Ok(scenario.numbers())
}
