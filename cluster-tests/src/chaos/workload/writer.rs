//! A publisher that a fault drives, to build up a backlog.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};

use super::payload;
use super::peer::connect;
use crate::chaos::arena::Arena;
use crate::chaos::history::{Kind, Op};
use crate::client::{Client, Connect, Packet};

const ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Publishes QoS 1 messages, and records each as a `Write`.
pub(crate) struct Writer<'a> {
    arena: &'a Arena,
    name: String,
    place: usize,
    client: Option<Client>,
    number: u64,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(arena: &'a Arena, name: String, place: usize) -> Self {
        Self { arena, name, place, client: None, number: 0 }
    }

    /// Connects, unless it is connected.
    pub(crate) fn connect(&mut self) -> anyhow::Result<&mut Client> {
        if self.client.is_none() {
            let connected = connect(self.arena, &Connect::new(&self.name), self.place, false);
            self.client = connected.map(|(client, _)| client);
        }
        self.client.as_mut().context("the publisher cannot connect")
    }

    /// Publishes a message and returns its number and reason code. `value` is recorded with it, and
    /// its field `retain` sets that flag.
    pub(crate) fn try_write(
        &mut self,
        topic: &str,
        padding: usize,
        mut value: Value,
    ) -> anyhow::Result<(u64, u8)> {
        self.connect()?;
        let mut client = self.client.take().context("it has connected")?;
        self.number += 1;
        let (number, node, retain) =
            (self.number, self.arena.name(self.place), value["retain"] == true);
        let note =
            |kind, value| self.arena.recorder.add(kind, &self.name, Op::Write, topic, value, node);
        value["s"] = number.into();
        note(Kind::Invoke, value);
        client.send_publish(
            topic,
            &payload::encode(&self.name, number, padding),
            1,
            retain,
            &[],
        )?;
        let Some(Packet::Ack { code, .. }) = client.receive(ACK_TIMEOUT)? else {
            bail!("the publisher was disconnected");
        };
        note(if code < 0x80 { Kind::Ok } else { Kind::Fail }, json!({"s": number, "code": code}));
        self.client = Some(client);
        Ok((number, code))
    }

    /// Publishes `count` messages before it waits for their acknowledgements, and returns the number of
    /// the last. A refusal is an error.
    pub(crate) fn write_burst(
        &mut self,
        topic: &str,
        padding: usize,
        count: u64,
    ) -> anyhow::Result<u64> {
        self.connect()?;
        let mut client = self.client.take().context("it has connected")?;
        let (node, mut open) = (self.arena.name(self.place), Vec::new());
        let note =
            |kind, value| self.arena.recorder.add(kind, &self.name, Op::Write, topic, value, node);
        for _ in 0..count {
            self.number += 1;
            note(Kind::Invoke, json!({"s": self.number}));
            let payload = payload::encode(&self.name, self.number, padding);
            open.push((self.number, client.send_publish(topic, &payload, 1, false, &[])?));
        }
        for (number, id) in open {
            let code = client.ack_code(4, id)?;
            note(
                if code < 0x80 { Kind::Ok } else { Kind::Fail },
                json!({"s": number, "code": code}),
            );
            ensure!(code < 0x80, "a publish is refused with {code:#x}");
        }
        self.client = Some(client);
        Ok(self.number)
    }

    /// Like [`Writer::try_write`], but a refusal is an error.
    pub(crate) fn write(
        &mut self,
        topic: &str,
        padding: usize,
        value: Value,
    ) -> anyhow::Result<u64> {
        let (number, code) = self.try_write(topic, padding, value)?;
        ensure!(code < 0x80, "a publish is refused with {code:#x}");
        Ok(number)
    }
}
