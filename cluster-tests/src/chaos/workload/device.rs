//! The `devices` workload: clients as people write them. A device has a retained will, retains its
//! status after each CONNACK, reports values, pings, and reconnects when anything goes wrong.
//!
//! It writes each value topic only a few times and then goes on to the next, so that no later write
//! repairs a wrong value before the run ends.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::payload;
use super::peer::{Next, Route, connect_by, next};
use crate::chaos::arena::Arena;
use crate::chaos::history::{Ending, Kind, Op};
use crate::chaos::plan::{Feature, Plan};
use crate::client::{Client, Connect, Packet, Version};

const POLL: Duration = Duration::from_millis(200);
const WRITES_PER_TOPIC: u64 = 4;
/// How long a device that has crashed needs to start again.
const BOOT: Duration = Duration::from_secs(2);

/// The number of devices. With default settings, they fill more than three homes.
pub(super) fn count(plan: &Plan) -> usize {
    if plan.has(Feature::Defaults) { 350 } else { 12 }
}

struct Device<'a> {
    arena: &'a Arena,
    name: String,
    index: usize,
    place: usize,
    /// The pause between two values.
    pace: Duration,
    /// The pause between two pings.
    keep_alive: Duration,
    /// How long it waits for a CONNACK or PINGRESP.
    timeout: Duration,
    /// Counts the attempts to connect. The will carries this number.
    connection: u64,
    /// Counts the publishes.
    number: u64,
    /// Counts the acknowledged values.
    values: u64,
}

pub(super) fn run(arena: &Arena, index: usize) {
    let (plan, seconds) = (&arena.plan, Duration::from_secs);
    let is_impatient = plan.has(Feature::ShortTimeouts);
    let (pace, keep_alive) = match plan.has(Feature::Defaults) {
        true => (seconds(20), seconds(if is_impatient { 5 } else { 15 })),
        false => (Duration::from_millis(450), seconds(if is_impatient { 1 } else { 2 })),
    };
    let (name, timeout) = (format!("devices-{index}"), seconds(if is_impatient { 2 } else { 4 }));
    let (place, connection, number, values) = (0, 0, 0, index as u64 % WRITES_PER_TOPIC);
    arena.wait_for_load();
    thread::sleep(Duration::from_millis(30) * index as u32);
    Device { arena, name, index, place, pace, keep_alive, timeout, connection, number, values }
        .run();
}

impl Device<'_> {
    fn run(mut self) {
        let (arena, prefers_first) = (self.arena, self.arena.plan.has(Feature::OneNode));
        let mut turn = if prefers_first { 0 } else { self.index };
        while !arena.done() {
            let places = arena.grid.in_cluster("a");
            (self.place, turn) = (places[turn % places.len()], turn + 1);
            self.connection += 1;
            let route = Route {
                place: self.place,
                port: arena.grid.device_port(self.place),
                timeout: self.timeout,
            };
            let connect = self.connect_packet();
            let connected =
                connect_by(arena, &self.name, &connect, route, arena.plan.devices_resume());
            if let Some((client, _)) = connected {
                let Some(ending) = self.serve(client) else { return };
                self.note(
                    Kind::Info,
                    Op::Disconnect,
                    "",
                    json!({"c": self.connection, "ending": ending, "v3": connect.version == Version::V311}),
                );
                match ending {
                    Ending::SwitchedOff => return,
                    Ending::Crashed => thread::sleep(BOOT),
                    Ending::Closed | Ending::PingTimeout => {}
                }
                if prefers_first && ending != Ending::PingTimeout {
                    turn = 0;
                }
            }
            // A large fleet spreads its reconnects, as client libraries do.
            thread::sleep(Duration::from_millis(200 + 5 * self.index as u64));
        }
    }

    fn connect_packet(&self) -> Connect {
        let plan = &self.arena.plan;
        let mut connect = Connect::new(&self.name);
        if plan.has(Feature::NewIds) {
            connect.client_id = format!("{}-{}", self.name, self.connection);
        }
        if plan.has(Feature::CleanStart) {
            connect = Connect { resume: false, ..connect.persistent() };
        } else if self.index.is_multiple_of(3) {
            connect.version = Version::V311;
        }
        if plan.devices_resume() {
            connect = connect.persistent();
        }
        connect.keep_alive_s = (self.keep_alive + self.timeout).as_secs() as u16;
        let will = json!({"p": self.name, "will": self.connection}).to_string();
        connect.will(self.unmounted(&self.topic("status")), will.as_bytes(), 1, true)
    }

    fn topic(&self, last_level: &str) -> String {
        format!("y/dev/{}/{last_level}", self.index)
    }

    /// `topic` without the part that the listener adds.
    fn unmounted<'t>(&self, topic: &'t str) -> &'t str {
        topic
            .strip_prefix("y/")
            .filter(|_| self.arena.plan.has(Feature::Mountpoint))
            .unwrap_or(topic)
    }

    /// Works on one connection and returns why it ended, or `None` at the end of the run.
    fn serve(&mut self, mut client: Client) -> Option<Ending> {
        let (crashes, mut is_announced) = (self.arena.device_crashes(), false);
        let (mut unacknowledged, mut publish_at) = (None, Instant::now());
        let (mut pinged_at, mut is_answered) = (Instant::now(), true);
        while !self.arena.done() {
            if self.arena.device_crashes() > crashes && self.index % 2 == 1 {
                return Some(if self.index % 8 == 1 {
                    Ending::SwitchedOff
                } else {
                    Ending::Crashed
                });
            }
            let has_news = !is_announced || !self.arena.drain();
            if unacknowledged.is_none() && has_news && Instant::now() >= publish_at {
                unacknowledged = Some(self.publish(&mut client, is_announced));
                publish_at = Instant::now() + if is_announced { self.pace } else { POLL };
            }
            if is_answered && pinged_at.elapsed() > self.keep_alive {
                (pinged_at, is_answered) = (Instant::now(), false);
                // The next read notices a closed connection.
                let _ = client.send_packet(0xc0, &[]);
            }
            match next(&mut client, POLL) {
                Next::Packet(Packet::PingResp) => is_answered = true,
                Next::Packet(Packet::Ack { code, .. }) => {
                    let kind = if code < 0x80 { Kind::Ok } else { Kind::Fail };
                    let topic = unacknowledged.take().unwrap_or_default();
                    self.note(kind, Op::Write, &topic, json!({"s": self.number, "code": code}));
                    self.values += u64::from(kind == Kind::Ok && is_announced);
                    is_announced |= kind == Kind::Ok;
                }
                Next::Nothing if !is_answered && pinged_at.elapsed() > self.timeout => {
                    return Some(Ending::PingTimeout);
                }
                Next::Nothing => {}
                Next::Packet(_) | Next::Ended => return Some(Ending::Closed),
            }
        }
        None
    }

    /// Sends the next value, or the status if it is not announced yet. Returns the topic.
    fn publish(&mut self, client: &mut Client, is_announced: bool) -> String {
        let series = (self.values / WRITES_PER_TOPIC).to_string();
        let topic = self.topic(if is_announced { &series } else { "status" });
        let is_last = is_announced && (self.values + 1).is_multiple_of(WRITES_PER_TOPIC);
        let retain = !(is_last && self.arena.plan.has(Feature::PlainAfterRetained));
        self.number += 1;
        let value = json!({"s": self.number, "c": self.connection, "retain": retain});
        self.note(Kind::Invoke, Op::Write, &topic, value);
        let payload = payload::encode(&self.name, self.number, 0);
        // The next read notices a closed connection.
        let _ = client.send_publish(self.unmounted(&topic), &payload, 1, retain, &[]);
        topic
    }

    fn note(&self, kind: Kind, op: Op, key: &str, value: Value) {
        self.arena.recorder.add(kind, &self.name, op, key, value, self.arena.name(self.place));
    }
}
