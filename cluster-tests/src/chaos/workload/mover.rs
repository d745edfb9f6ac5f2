//! The devices that change region, in a plan with `region`. Each has a retained will, and retains its
//! status after every CONNACK. It moves every few seconds, and whenever its connection fails.
//!
//! The devices stop moving one after the other while the faults go on, so that no later move repairs
//! a wrong status or closes a forgotten connection.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::payload;
use super::peer::{Next, REPLY_TIMEOUT, Route, connect_by, next};
use crate::chaos::arena::Arena;
use crate::chaos::history::{Ending, Kind, Op};
use crate::chaos::plan::MOVER;
use crate::client::{Client, Connect, Packet, Property};
use crate::harness::users::PASSWORD;

pub(super) const COUNT: usize = 8;
const POLL: Duration = Duration::from_millis(200);
const PING_INTERVAL: Duration = Duration::from_secs(2);

struct Mover<'a> {
    arena: &'a Arena,
    name: String,
    index: usize,
    place: usize,
    /// Counts the attempts to connect. The will and the status carry this number.
    connection: u64,
    /// When it moves for the last time.
    settles_at: Instant,
    /// The earlier connections that are still open, with their numbers.
    abandoned: Vec<(u64, Client)>,
}

/// Why a device stops using its connection.
enum Exit {
    Moves,
    Ended(Ending),
    /// The node has closed it, because it knows a later connection in the other region.
    Displaced,
    RunIsOver,
}

pub(super) fn run(arena: &Arena, index: usize) {
    arena.wait_for_load();
    let moving_ms = arena.plan.warm_ms + arena.plan.faults_ms * (index as u64 + 1) / COUNT as u64;
    let settles_at = Instant::now() + Duration::from_millis(moving_ms);
    let (name, abandoned) = (format!("{MOVER}-{index}"), Vec::new());
    Mover { arena, name, index, place: 0, connection: 0, settles_at, abandoned }.run();
}

fn is_displaced(properties: &[Property]) -> bool {
    properties.iter().any(|it| matches!(it, Property::Text(_, text) if text.contains("region")))
}

impl Mover<'_> {
    fn run(mut self) {
        while !self.arena.done() {
            self.connection += 1;
            let turn = self.index / 2 + self.connection as usize;
            let places = self.arena.grid.in_cluster(["a", "b"][turn % 2]);
            self.place = places[turn / 2 % places.len()];
            let port = self.arena.grid.mqtt_port(self.place);
            let route = Route { place: self.place, port, timeout: REPLY_TIMEOUT };
            // No session is expected, because a session does not follow its client.
            let connected = connect_by(self.arena, &self.name, &self.packet(), route, false);
            let Some((mut client, _)) = connected else {
                thread::sleep(POLL);
                continue;
            };
            let (ending, is_displaced) = match self.serve(&mut client) {
                Exit::Moves => {
                    self.note(Kind::Invoke, Op::Abandon, "", json!({"s": self.connection}));
                    self.abandoned.push((self.connection, client));
                    continue;
                }
                Exit::Ended(ending) => (ending, false),
                Exit::Displaced => (Ending::Closed, true),
                Exit::RunIsOver => return,
            };
            let value = json!({"c": self.connection, "ending": ending, "displaced": is_displaced});
            self.note(Kind::Info, Op::Disconnect, "", value);
            if ending == Ending::SwitchedOff {
                return self.close_abandoned();
            }
            thread::sleep(POLL);
        }
    }

    /// It has no keep-alive, so only a later connection makes a node close an abandoned one.
    fn packet(&self) -> Connect {
        let connect = Connect::new(&self.name).login(MOVER, PASSWORD);
        let connect = if self.index.is_multiple_of(2) { connect.persistent() } else { connect };
        let will = json!({"p": self.name, "will": self.connection}).to_string();
        connect.will(&self.topic(), will.as_bytes(), 1, true)
    }

    fn topic(&self) -> String {
        format!("y/dev/{}/status", self.name)
    }

    fn serve(&mut self, client: &mut Client) -> Exit {
        let stays_until = Instant::now() + Duration::from_millis(1_000 + 300 * self.index as u64);
        let (mut is_sent, mut is_announced) = (false, false);
        let (mut pinged_at, mut is_answered) = (Instant::now(), true);
        while !self.arena.done() {
            if !std::mem::replace(&mut is_sent, true) {
                self.announce(client);
            }
            if is_announced && Instant::now() >= stays_until {
                if Instant::now() < self.settles_at && !self.arena.healed() {
                    return Exit::Moves;
                } else if self.index % 4 == 3 {
                    return Exit::Ended(Ending::SwitchedOff);
                }
            }
            if is_answered && pinged_at.elapsed() > PING_INTERVAL {
                (pinged_at, is_answered) = (Instant::now(), false);
                // The next read notices a closed connection.
                let _ = client.send_packet(0xc0, &[]);
            }
            match next(client, POLL) {
                Next::Packet(Packet::PingResp) => is_answered = true,
                Next::Packet(Packet::Ack { code, .. }) => {
                    is_announced = self.acknowledged(code);
                    is_sent = is_announced;
                }
                Next::Packet(Packet::Disconnect { properties, .. })
                    if is_displaced(&properties) =>
                {
                    return Exit::Displaced;
                }
                Next::Nothing if !is_answered && pinged_at.elapsed() > REPLY_TIMEOUT => {
                    return Exit::Ended(Ending::PingTimeout);
                }
                Next::Nothing => self.poll_abandoned(),
                Next::Packet(_) | Next::Ended => return Exit::Ended(Ending::Closed),
            }
        }
        Exit::RunIsOver
    }

    fn announce(&self, client: &mut Client) {
        let value = json!({"s": self.connection, "c": self.connection, "retain": true});
        self.note(Kind::Invoke, Op::Write, &self.topic(), value);
        let payload = payload::encode(&self.name, self.connection, 0);
        // The next read notices a closed connection.
        let _ = client.send_publish(&self.topic(), &payload, 1, true, &[]);
    }

    /// Records the answer to the status, and returns whether that was accepted.
    fn acknowledged(&mut self, code: u8) -> bool {
        let kind = if code < 0x80 { Kind::Ok } else { Kind::Fail };
        self.note(kind, Op::Write, &self.topic(), json!({"s": self.connection, "code": code}));
        if kind == Kind::Fail {
            thread::sleep(POLL);
        } else if self.index % 3 == 2 {
            // The old region notices the end of its connection only now, so its will is late.
            self.close_abandoned();
        }
        kind == Kind::Ok
    }

    /// Records the abandoned connections that their nodes have closed.
    fn poll_abandoned(&mut self) {
        for (number, mut client) in std::mem::take(&mut self.abandoned) {
            let is_displaced = match next(&mut client, Duration::from_millis(5)) {
                Next::Packet(Packet::Disconnect { properties, .. }) => is_displaced(&properties),
                Next::Ended => false,
                Next::Packet(_) | Next::Nothing => {
                    self.abandoned.push((number, client));
                    continue;
                }
            };
            self.note(Kind::Ok, Op::Abandon, "", json!({"s": number, "displaced": is_displaced}));
        }
    }

    fn close_abandoned(&mut self) {
        for (number, _) in std::mem::take(&mut self.abandoned) {
            self.note(Kind::Fail, Op::Abandon, "", json!({"s": number}));
        }
    }

    fn note(&self, kind: Kind, op: Op, key: &str, value: Value) {
        self.arena.recorder.add(kind, &self.name, op, key, value, self.arena.name(self.place));
    }
}
