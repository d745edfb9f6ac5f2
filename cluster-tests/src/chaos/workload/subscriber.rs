//! A workload subscriber with a persistent session, which must survive reconnects and node
//! failures.

use std::collections::HashSet;
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::payload;
use super::peer::{Next, REPLY_TIMEOUT, connect, gone, next};
use crate::chaos::arena::Arena;
use crate::chaos::history::{Kind, Op};
use crate::chaos::plan::Feature;
use crate::client::{Client, Connect, Packet, Version, binary};

const POLL: Duration = Duration::from_millis(100);
/// Idle time after which the subscriber sends a PINGREQ.
const QUIET: Duration = Duration::from_millis(1_500);

/// How long a slow reader works on each message.
const SLOW_READ: Duration = Duration::from_millis(8);

/// One subscriber of a workload.
pub(crate) struct Subscriber {
    connect: Connect,
    /// The topic filter and the subscription options.
    filter: (String, u8),
    places: Vec<usize>,
    at: usize,
    /// Whether the subscriber periodically disconnects and reconnects to another node.
    pub(super) moves: bool,
    /// Whether the subscriber periodically disconnects, so that messages are queued in its session.
    pub(super) rests: bool,
    /// When the subscriber stays offline, once it has subscribed.
    pub(super) is_away: fn(&Arena) -> bool,
    /// How the history records a message: `Deliver` or `Seen`.
    pub(super) records: Op,
    subscribed: bool,
    next_id: u16,
    /// The packet IDs of received QoS 2 messages whose PUBREL has not arrived yet.
    held: HashSet<u16>,
    random: StdRng,
}

impl Subscriber {
    pub(super) fn new(
        name: &str,
        version: Version,
        filter: (&str, u8),
        places: &[usize],
        first: usize,
    ) -> Self {
        let seed = name.bytes().fold(7_u64, |sum, byte| sum.wrapping_mul(31) + u64::from(byte));
        Self {
            connect: Connect { version, ..Connect::new(name) }.persistent(),
            filter: (filter.0.to_owned(), filter.1),
            places: places.to_vec(),
            at: first % places.len(),
            moves: false,
            rests: false,
            is_away: |_| false,
            records: Op::Deliver,
            subscribed: false,
            next_id: 0,
            held: HashSet::new(),
            random: StdRng::seed_from_u64(seed),
        }
    }

    pub(super) fn run(mut self, arena: &Arena) {
        self.random = StdRng::seed_from_u64(arena.plan.seed ^ self.random.random::<u64>());
        while !arena.done() {
            if self.subscribed && (self.is_away)(arena) {
                thread::sleep(POLL);
                continue;
            }
            let place = self.places[self.at];
            let Some((mut client, present)) = connect(arena, &self.connect, place, true) else {
                thread::sleep(Duration::from_millis(200));
                // The connect failed: try the next node if `self.moves` is set, else the same one.
                self.step(arena);
                continue;
            };
            if !present {
                self.held.clear();
                self.subscribed = false;
            }
            if (self.subscribed || self.subscribe(arena, &mut client))
                && self.listen(arena, &mut client)
            {
                // Leave on purpose: send DISCONNECT half of the time, else just close the socket.
                if self.random.random() {
                    let _ = client.disconnect();
                }
                let (proc, value) = (&self.connect.client_id, json!({"on_purpose": true}));
                arena.recorder.add(Kind::Info, proc, Op::Disconnect, "", value, arena.name(place));
                let away = self.random.random_range(0..1_200);
                thread::sleep(Duration::from_millis(away));
            } else {
                gone(arena, &self.connect.client_id, place);
            }
            self.step(arena);
        }
    }

    fn step(&mut self, arena: &Arena) {
        if self.moves && arena.may_move() || arena.grid.is_lost(self.places[self.at]) {
            self.at = (self.at + 1) % self.places.len();
        }
    }

    fn leaves(&self, arena: &Arena) -> bool {
        if self.moves { arena.may_move() } else { self.rests && !arena.healed() }
    }

    fn subscribe(&mut self, arena: &Arena, client: &mut Client) -> bool {
        self.next_id += 1;
        let (filter, options) = self.filter.clone();
        let qos = options & 3;
        let node = arena.name(self.places[self.at]);
        let proc = self.connect.client_id.clone();
        let note = |kind, value: Value| {
            arena.recorder.add(kind, &proc, Op::Subscribe, &filter, value, node);
        };
        note(Kind::Invoke, Value::Null);
        let mut body = self.next_id.to_be_bytes().to_vec();
        if self.connect.version == Version::V5 {
            body.push(0);
        }
        binary(&mut body, filter.as_bytes());
        body.push(options);
        let end = Instant::now() + 2 * REPLY_TIMEOUT;
        if client.send_packet(0x82, &body).is_err() {
            return false;
        }
        while Instant::now() < end {
            match next(client, POLL) {
                Next::Packet(Packet::SubAck { codes, .. }) if codes == [qos] => {
                    note(Kind::Ok, json!({"qos": qos}));
                    self.subscribed = true;
                    return true;
                }
                Next::Packet(Packet::SubAck { codes, .. }) => {
                    note(Kind::Fail, json!({"codes": codes}));
                    return false;
                }
                Next::Packet(packet) => {
                    if !self.handle_packet(arena, client, &packet) {
                        break;
                    }
                }
                Next::Nothing => {}
                Next::Ended => break,
            }
        }
        note(Kind::Info, Value::Null);
        false
    }

    /// Receives messages. Returns true when it is time to disconnect, or false if the connection is
    /// lost.
    fn listen(&mut self, arena: &Arena, client: &mut Client) -> bool {
        let stay = Duration::from_millis(self.random.random_range(1_500..5_000));
        let (begun, mut heard, mut asked) = (Instant::now(), Instant::now(), false);
        loop {
            if arena.done()
                || (self.is_away)(arena)
                || (self.leaves(arena) && begun.elapsed() > stay)
            {
                return true;
            }
            match next(client, POLL) {
                Next::Packet(packet) => {
                    (heard, asked) = (Instant::now(), false);
                    if !self.handle_packet(arena, client, &packet) {
                        return false;
                    }
                }
                Next::Nothing if heard.elapsed() > QUIET + REPLY_TIMEOUT => return false,
                Next::Nothing if heard.elapsed() > QUIET && !asked => {
                    asked = true;
                    if client.send_packet(0xc0, &[]).is_err() {
                        return false;
                    }
                }
                Next::Nothing => {}
                Next::Ended => return false,
            }
        }
    }

    /// Handles a packet: records and acknowledges a message. Returns false if the connection is
    /// lost.
    fn handle_packet(&mut self, arena: &Arena, client: &mut Client, packet: &Packet) -> bool {
        match packet {
            Packet::Publish { dup, qos, retain, topic, id, payload, .. } => {
                // Do not record a QoS 2 PUBLISH that is resent before its PUBREL, because it is not
                // a new message (MQTT 5.0 §4.3.3).
                let repeat = *qos == 2 && !self.held.insert(*id) && *dup;
                if !repeat {
                    self.note(
                        arena,
                        topic,
                        payload,
                        json!({"qos": qos, "dup": dup, "retain": retain}),
                    );
                }
                if arena.plan.has(Feature::SlowReaders) {
                    thread::sleep(SLOW_READ);
                }
                match qos {
                    0 => true,
                    1 => client.ack(4, *id).is_ok(),
                    _ => client.ack(5, *id).is_ok(),
                }
            }
            Packet::Ack { kind: 6, id, .. } => {
                self.held.remove(id);
                client.ack(7, *id).is_ok()
            }
            Packet::Disconnect { .. } => false,
            _ => true,
        }
    }

    fn note(&self, arena: &Arena, topic: &str, payload: &[u8], mut value: Value) {
        let message = payload::decode(payload).unwrap_or_default();
        let op = match self.records {
            Op::Deliver if payload.is_empty() => Op::Cleared,
            Op::Deliver if message.is_null() => return,
            op => op,
        };
        if let Some(connection) = message.get("will") {
            value["will"] = connection.clone();
        }
        value["p"] = message["p"].clone();
        value["s"] = message["s"].clone();
        let node = arena.name(self.places[self.at]);
        arena.recorder.add(Kind::Recv, &self.connect.client_id, op, topic, value, node);
    }
}
