//! A workload publisher, which sends numbered messages one at a time.
//!
//! A persistent publisher resends an unacknowledged message with the same packet ID on the same
//! node (MQTT 5.0 §4.4). A clean one records the outcome as unknown and sends its next message
//! through another node.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use super::payload;
use super::peer::{Next, REPLY_TIMEOUT, connect, gone, next};
use crate::chaos::arena::Arena;
use crate::chaos::history::{Kind, Op};
use crate::client::{Client, Connect, Packet, Property, Version, binary, properties};

/// The reason code for a PUBREL whose packet ID the server has already released (MQTT 5.0 §2.4).
const PACKET_ID_NOT_FOUND: u8 = 0x92;
/// A Message Expiry Interval that outlasts a run, but not a step of the clock (N10).
const EXPIRY: Property = Property::Four(0x02, 3_000);
/// Every n-th retained message has an empty payload, which clears the topic.
const CLEAR_EVERY: u64 = 7;

/// One publisher of a workload.
pub(crate) struct Publisher {
    connect: Connect,
    qos: u8,
    places: Vec<usize>,
    at: usize,
    topics: Vec<String>,
    pub(super) persistent: bool,
    pub(super) retain: bool,
    pub(super) pace: Duration,
    /// Replaces `pace` during a surge.
    pub(super) surge_pace: Option<Duration>,
    /// The number of bytes added to each payload.
    pub(super) padding: usize,
    /// Whether it publishes only from the load phase until the faults end, because its load is heavy.
    pub(super) is_heavy: bool,
    number: u64,
    connection: u64,
    /// The message that has been sent but not yet acknowledged.
    open: Option<Open>,
}

struct Open {
    number: u64,
    topic: String,
    /// Whether PUBREC has been received, so that PUBREL is the packet to resend.
    released: bool,
}

/// The result of waiting for an acknowledgement: its reason code, or a lost connection.
enum End {
    Done(u8),
    Lost,
}

impl Publisher {
    pub(super) fn new(
        name: &str,
        version: Version,
        qos: u8,
        places: &[usize],
        first: usize,
    ) -> Self {
        Self {
            connect: Connect { version, ..Connect::new(name) },
            qos,
            places: places.to_vec(),
            at: first % places.len(),
            topics: Vec::new(),
            persistent: false,
            retain: false,
            pace: Duration::from_millis(100),
            surge_pace: None,
            padding: 0,
            is_heavy: false,
            number: 0,
            connection: 0,
            open: None,
        }
    }

    pub(super) fn topic(&mut self, topic: &str) {
        self.topics.push(topic.to_owned());
    }

    pub(super) fn run(mut self, arena: &Arena) {
        if self.persistent {
            self.connect = self.connect.persistent();
        }
        if self.is_heavy {
            arena.wait_for_load();
        }
        while !(arena.done() || self.has_finished(arena) && self.open.is_none()) {
            let place = self.places[self.at];
            let Some((mut client, present)) = connect(arena, &self.connect, place, self.persistent)
            else {
                self.switch_node(arena);
                thread::sleep(Duration::from_millis(150));
                continue;
            };
            self.connection += 1;
            if self.publish_all(arena, &mut client, present) {
                let _ = client.disconnect();
                return;
            }
            gone(arena, &self.connect.client_id, place);
            self.switch_node(arena);
        }
        self.give_up(arena);
    }

    fn has_finished(&self, arena: &Arena) -> bool {
        arena.drain() || self.is_heavy && arena.healed()
    }

    /// Switches to the next node. A persistent publisher stays unless its node is lost, because
    /// without copies only that node knows its in-flight packet IDs.
    fn switch_node(&mut self, arena: &Arena) {
        if !self.persistent || arena.grid.is_lost(self.places[self.at]) {
            self.at = (self.at + 1) % self.places.len();
        }
    }

    /// Publishes on one connection. Returns true when the run reaches its final phase, in which
    /// publishers stop, or false if the connection is lost.
    fn publish_all(&mut self, arena: &Arena, client: &mut Client, present: bool) -> bool {
        if self.open.is_some() {
            if !(self.persistent && present) {
                self.give_up(arena);
            } else if !self.finish(arena, client, true) {
                return false;
            }
        }
        while !self.has_finished(arena) {
            let begun = Instant::now();
            if !self.publish(arena, client) {
                return false;
            }
            let pace = self.surge_pace.filter(|_| arena.surge()).unwrap_or(self.pace);
            thread::sleep(pace.saturating_sub(begun.elapsed()));
        }
        true
    }

    fn publish(&mut self, arena: &Arena, client: &mut Client) -> bool {
        self.number += 1;
        let topic = self.topics[self.number as usize % self.topics.len()].clone();
        let mut value = json!({"s": self.number, "c": self.connection, "qos": self.qos});
        if self.retain {
            value["retain"] = true.into();
            value["clear"] = self.clears(self.number).into();
        }
        let node = arena.name(self.places[self.at]);
        arena.recorder.add(Kind::Invoke, &self.connect.client_id, Op::Publish, &topic, value, node);
        self.open = Some(Open { number: self.number, topic, released: false });
        self.finish(arena, client, false)
    }

    fn clears(&self, number: u64) -> bool {
        self.retain && number.is_multiple_of(CLEAR_EVERY)
    }

    /// Sends the in-flight message and waits for its acknowledgement. Returns false if the
    /// connection is lost.
    fn finish(&mut self, arena: &Arena, client: &mut Client, dup: bool) -> bool {
        let Some(open) = &self.open else { return true };
        let sent = if open.released {
            client.ack(6, packet_id(open.number))
        } else {
            self.send(client, open, dup)
        };
        if sent.is_err() {
            return false;
        }
        match self.wait(client, dup) {
            End::Done(code) => {
                self.ended(arena, if code < 0x80 { Kind::Ok } else { Kind::Fail }, code);
                true
            }
            End::Lost => {
                if !self.persistent {
                    self.give_up(arena);
                }
                false
            }
        }
    }

    fn send(&self, client: &mut Client, open: &Open, dup: bool) -> anyhow::Result<()> {
        let mut body = Vec::new();
        binary(&mut body, open.topic.as_bytes());
        if self.qos > 0 {
            body.extend_from_slice(&packet_id(open.number).to_be_bytes());
        }
        if self.connect.version == Version::V5 {
            properties(&mut body, if self.retain { &[] } else { &[EXPIRY] });
        }
        if !self.clears(open.number) {
            body.extend(payload::encode(&self.connect.client_id, open.number, self.padding));
        }
        let flags = u8::from(dup) << 3 | self.qos << 1 | u8::from(self.retain);
        client.send_packet(0x30 | flags, &body)
    }

    fn wait(&mut self, client: &mut Client, repeated: bool) -> End {
        let Some(open) = &mut self.open else { return End::Lost };
        if self.qos == 0 {
            return End::Done(0);
        }
        let id = packet_id(open.number);
        let end = Instant::now() + REPLY_TIMEOUT;
        let mut first = 0;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let packet = match next(client, left.max(Duration::from_millis(1))) {
                Next::Packet(packet) => packet,
                Next::Nothing | Next::Ended => return End::Lost,
            };
            let Packet::Ack { kind, id: got, code, .. } = packet else { continue };
            match kind {
                _ if got != id => {}
                4 => return End::Done(code),
                5 if code >= 0x80 => return End::Done(code),
                5 => {
                    first = code;
                    open.released = true;
                    if client.ack(6, id).is_err() {
                        return End::Lost;
                    }
                }
                7 if code == 0 || (repeated && code == PACKET_ID_NOT_FOUND) => {
                    return End::Done(first);
                }
                _ => return End::Lost,
            }
        }
    }

    fn ended(&mut self, arena: &Arena, kind: Kind, code: u8) {
        let Some(open) = self.open.take() else { return };
        let (proc, node) = (&self.connect.client_id, arena.name(self.places[self.at]));
        let value = json!({"s": open.number, "code": code});
        arena.recorder.add(kind, proc, Op::Publish, &open.topic, value, node);
    }

    /// Records the outcome of the in-flight message as unknown.
    fn give_up(&mut self, arena: &Arena) {
        self.ended(arena, Kind::Info, 0);
    }
}

/// Maps a message number to a packet ID, which is never 0.
fn packet_id(number: u64) -> u16 {
    (number % 65_535) as u16 + 1
}
