//! Builds up the backlogs of a [`Room`], and records what is left of them.
//!
//! Their clients record no connects or subscriptions, and their sessions end before the faults have
//! healed. Only the checker `room` therefore judges them.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};

use super::payload;
use super::peer::{Next, next};
use super::writer::Writer;
use crate::chaos::arena::Arena;
use crate::chaos::history::{Kind, Op};
use crate::chaos::plan::{Holder, Room};
use crate::client::{Client, Connect, Packet, Property};
use crate::harness::within;

const PUBLISHER: &str = "room-p0";
/// How long a publish or the reading of a queue is tried again.
const PATIENCE: Duration = Duration::from_secs(30);
/// Timeout for the next message of a queue, and for an alarm.
const SILENCE: Duration = Duration::from_secs(10);
/// The pause between two messages during the faults.
const PACE: Duration = Duration::from_millis(100);
/// A node looks at its backlogs and losses once a second.
const LOOKED: Duration = Duration::from_millis(1_500);
/// With a Receive Maximum of one, messages wait in the queue and not in a socket.
const ONE_IN_FLIGHT: Property = Property::Two(0x21, 1);

/// Splits `count` messages into those that are in flight together.
fn bursts(count: u64) -> impl Iterator<Item = u64> {
    const BURST: u64 = 8;
    (0..count.div_ceil(BURST)).map(move |done| BURST.min(count - done * BURST))
}

fn place(arena: &Arena, index: u8) -> usize {
    let places = arena.grid.in_cluster("a");
    places[usize::from(index) % places.len()]
}

/// Creates the persistent sessions. Call it before any load, so that nothing is in flight to them.
pub(crate) fn leave_sessions(arena: &Arena, room: &Room) -> anyhow::Result<()> {
    let port = arena.grid.mqtt_port(place(arena, room.sessions_on));
    let members = [Holder::Member.name(), Holder::ENDING_MEMBER].map(|it| (it, Holder::Member));
    let members = members.into_iter().filter(|_| room.group > 0);
    let plain = Holder::PERSISTENT.into_iter().map(|it| (it.name(), it));
    plain.chain(members).try_for_each(|(name, holder)| {
        let (mut client, _) = Client::connect(port, &Connect::new(name).persistent())?;
        client.subscribe(&holder.subscription(), 1)?;
        client.disconnect()
    })
}

/// Ends the room in memory and on disk, keeps it full during the `faults`, and reads the queues.
pub(crate) fn outgrow_room(
    arena: &Arena,
    room: &Room,
    progress: &dyn Fn(&str),
    faults: impl FnOnce() + Send,
) -> anyhow::Result<()> {
    let writer = Writer::new(arena, PUBLISHER.to_owned(), place(arena, room.publisher_on));
    let mut backlogs = Backlogs { arena, room, writer };
    progress("filling the memory");
    backlogs.fill(Holder::Absent, room.absent / 2)?;
    backlogs.stall()?;
    progress("filling the disk");
    let last_of_group = backlogs.fill(Holder::Member, room.group)?;
    let written = room.absent / 2 + room.slow + room.stalled + room.group;
    backlogs.fill(Holder::Forgotten, room.messages.saturating_sub(written))?;
    backlogs.record_alarm(Holder::Forgotten);
    thread::scope(|scope| {
        let faults = scope.spawn(faults);
        // The queue is passed on as the first fault begins. A failure shows as messages that are missing.
        let _ = backlogs.end_session(Holder::ENDING_MEMBER);
        while !faults.is_finished() {
            // The checker judges a failure.
            let _ = backlogs.write(Holder::Forgotten, 1);
            thread::sleep(PACE);
        }
    });
    let last = backlogs.fill(Holder::Absent, room.absent - room.absent / 2)?;
    progress("reading the queues");
    // The smaller queue makes room first. Otherwise the larger one would go on losing while it is read,
    // behind the messages that are in flight.
    for holder in Holder::PERSISTENT {
        thread::sleep(LOOKED);
        backlogs.resume(holder, last).with_context(|| format!("{} cannot read", holder.name()))?;
    }
    if room.group > 0 {
        backlogs.read_group(last_of_group).context("the group's member cannot read")?;
    }
    Ok(())
}

struct Backlogs<'a> {
    arena: &'a Arena,
    room: &'a Room,
    writer: Writer<'a>,
}

/// A clean subscriber that acknowledges nothing yet.
struct Stalling {
    holder: Holder,
    /// `None` once the node has closed the connection.
    client: Option<Client>,
    in_flight: Vec<u16>,
    /// The number of the last message for it.
    last: u64,
}

impl Backlogs<'_> {
    fn write(&mut self, holder: Holder, count: u64) -> anyhow::Result<u64> {
        self.writer.write_burst(&holder.topic(), Room::MESSAGE_BYTES as usize, count)
    }

    /// Publishes until `count` messages are acknowledged, and returns the number of the last.
    fn fill(&mut self, holder: Holder, count: u64) -> anyhow::Result<u64> {
        bursts(count).try_fold(0, |_, burst| within(PATIENCE, || self.write(holder, burst)))
    }

    /// Fills the queues of the clean subscribers, which then read what they still can.
    fn stall(&mut self) -> anyhow::Result<()> {
        let port = self.arena.grid.node(place(self.arena, self.room.clean_on)).mqtt_port();
        let mut all = Vec::new();
        for (holder, count) in Holder::CLEAN.into_iter().zip([self.room.slow, self.room.stalled]) {
            let connect = Connect { keep_alive_s: 600, ..Connect::new(holder.name()) };
            let (mut client, _) = Client::connect(port, &connect.property(ONE_IN_FLIGHT))?;
            client.subscribe(&holder.filter(), 1)?;
            all.push(Stalling { holder, client: Some(client), in_flight: Vec::new(), last: 0 });
            for burst in bursts(count) {
                let last = self.fill(holder, burst)?;
                for one in &mut all {
                    one.last = if one.holder == holder { last } else { one.last };
                    while self.receive(one, Duration::from_millis(1)).is_some() {}
                }
            }
        }
        for mut one in all {
            while let Some(client) = &mut one.client {
                // If this fails, the next read finds the connection closed.
                let _ = one.in_flight.drain(..).try_for_each(|id| client.ack(4, id));
                if self.receive(&mut one, SILENCE).is_none_or(|number| number == one.last) {
                    break;
                }
            }
            match one.client {
                Some(client) => client.disconnect()?,
                None => self.record_alarm(one.holder),
            }
            self.note(Kind::State, one.holder, Op::Fetched, json!({"s": one.last}));
        }
        Ok(())
    }

    /// Returns the number of the next message, or records the end of the connection.
    fn receive(&self, one: &mut Stalling, limit: Duration) -> Option<u64> {
        let code = match next(one.client.as_mut()?, limit) {
            Next::Packet(Packet::Publish { id, payload, .. }) => {
                one.in_flight.push(id);
                return self.arrived(one.holder, &payload)["s"].as_u64();
            }
            Next::Packet(Packet::Disconnect { code, .. }) => Some(code),
            Next::Ended => None,
            Next::Packet(_) | Next::Nothing => return None,
        };
        let pid = self.arena.grid.node(place(self.arena, self.room.clean_on)).pid();
        let peak = pid.and_then(peak_bytes);
        self.note(Kind::State, one.holder, Op::Closed, json!({"code": code, "peak_bytes": peak}));
        one.client = None;
        None
    }

    /// Reads a persistent session's queue up to the message `last`, and ends the session.
    fn resume(&self, holder: Holder, last: u64) -> anyhow::Result<()> {
        let port = self.arena.grid.mqtt_port(place(self.arena, self.room.sessions_on));
        // Its home may move meanwhile.
        within(PATIENCE, || {
            let connect = Connect::new(holder.name()).persistent();
            let (mut client, is_present) = Client::connect(port, &connect)?;
            ensure!(is_present, "its session is gone");
            loop {
                let Some(Packet::Publish { qos, id, payload, .. }) = client.receive(SILENCE)?
                else {
                    bail!("it was disconnected");
                };
                let message = self.arrived(holder, &payload);
                if message["p"] == PUBLISHER && message["s"] == last {
                    return Ok(());
                } else if qos > 0 {
                    client.ack(4, id)?;
                }
            }
        })?;
        self.note(Kind::State, holder, Op::Fetched, json!({"s": last}));
        self.end_session(holder.name())
    }

    /// Reads the group's messages up to `last` in any order, and ends the session of its member.
    fn read_group(&self, last: u64) -> anyhow::Result<()> {
        let port = self.arena.grid.mqtt_port(place(self.arena, self.room.sessions_on));
        let mut missing = BTreeSet::from_iter(last + 1 - self.room.group..=last);
        within(PATIENCE, || {
            let connect = Connect::new(Holder::Member.name()).persistent();
            let (mut client, _) = Client::connect(port, &connect)?;
            while !missing.is_empty() {
                match next(&mut client, SILENCE) {
                    Next::Packet(Packet::Publish { id, payload, .. }) => {
                        let number = self.arrived(Holder::Member, &payload)["s"].as_u64();
                        missing.remove(&number.unwrap_or(0));
                        client.ack(4, id)?;
                    }
                    // The checker reports what is missing.
                    Next::Nothing => break,
                    Next::Packet(_) | Next::Ended => bail!("it was disconnected"),
                }
            }
            Ok(())
        })?;
        self.note(Kind::State, Holder::Member, Op::Fetched, json!({"s": last}));
        self.end_session(Holder::Member.name())
    }

    fn end_session(&self, name: &str) -> anyhow::Result<()> {
        let port = self.arena.grid.mqtt_port(place(self.arena, self.room.sessions_on));
        within(PATIENCE, || Client::simple(port, name)?.disconnect())
    }

    fn arrived(&self, holder: Holder, payload: &[u8]) -> Value {
        let message = payload::decode(payload).unwrap_or_default();
        self.note(Kind::Recv, holder, Op::Kept, message.clone());
        message
    }

    /// Records it if the alarm `messages_lost` names `holder`, now or soon.
    fn record_alarm(&self, holder: Holder) {
        let rest = self.arena.grid.direct(place(self.arena, 0), SILENCE);
        let named = within(SILENCE, || {
            let alarms: Vec<Value> = serde_json::from_value(rest.get("/alarms")?.expect(200)?)?;
            let names = |it: &Value| it.to_string().contains(holder.name());
            alarms.into_iter().find(|it| it["name"] == "messages_lost" && names(it)).context("none")
        });
        if let Ok(alarm) = named {
            self.note(Kind::State, holder, Op::Alarm, alarm);
        }
    }

    fn note(&self, kind: Kind, holder: Holder, op: Op, value: Value) {
        self.arena.recorder.add(kind, holder.name(), op, "", value, "");
    }
}

/// The most memory that a process has had resident.
fn peak_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}
