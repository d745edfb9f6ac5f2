//! Connects a client, and reads and writes its packets.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{bail, ensure};
use spanmq_test_client::{Connect, Packet, Version, framed};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use super::Clients;
use crate::machines;
use crate::plan::Plan;

pub(super) const PUBACK: u8 = 4;
pub(super) const PUBREC: u8 = 5;
pub(super) const PUBREL: u8 = 6;
pub(super) const PUBCOMP: u8 = 7;

const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Client {
    pub(super) name: String,
    pub(super) is_persistent: bool,
    pub(super) has_copies: bool,
    pub(super) all: Rc<Clients>,
    nodes: usize,
    /// The number of connections that a node has accepted.
    pub(super) connections: u32,
}

pub(super) struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Client {
    pub(super) fn new(name: String, is_persistent: bool, plan: &Plan, all: Rc<Clients>) -> Self {
        let (has_copies, nodes) = (plan.copies > 1, plan.nodes);
        Self { name, is_persistent, has_copies, all, nodes, connections: 0 }
    }

    /// Tries random nodes until one accepts the client.
    pub(super) async fn connect(&mut self) -> Connection {
        loop {
            sleep(RECONNECT_PAUSE).await;
            let node = machines::name(rand::random_range(0..self.nodes));
            let Ok(Ok((connection, has_session))) = timeout(CONNECT_LIMIT, self.open(&node)).await
            else {
                continue;
            };
            tracing::info!(client = self.name, node, "connected");
            let history = &mut self.all.history.borrow_mut();
            history.note((&self.name, &node));
            if self.is_persistent && self.connections > 0 && !has_session {
                history.fail(format!("{} has lost its session", self.name));
            }
            self.connections += 1;
            return connection;
        }
    }

    async fn open(&self, node: &str) -> anyhow::Result<(Connection, bool)> {
        let stream = TcpStream::connect((node, machines::MQTT_PORT)).await?;
        let (mut connection, connect) =
            (Connection { stream, input: Vec::new() }, Connect::new(&self.name));
        let connect = if self.is_persistent { connect.persistent() } else { connect };
        connection.send(&connect.encode()).await?;
        match connection.next().await? {
            Packet::ConnAck { code: 0, session_present, .. } => Ok((connection, session_present)),
            other => bail!("{other:?}"),
        }
    }
}

impl Connection {
    pub(super) async fn send(&mut self, packet: &[u8]) -> anyhow::Result<()> {
        Ok(self.stream.write_all(packet).await?)
    }

    pub(super) async fn acknowledge(&mut self, kind: u8, id: u16) -> anyhow::Result<()> {
        let flags = if kind == PUBREL { 2 } else { 0 };
        self.send(&framed(kind << 4 | flags, &id.to_be_bytes())).await
    }

    /// The next packet. Cancel-safe.
    ///
    /// # Panics
    /// If the node sends a malformed packet.
    pub(super) async fn next(&mut self) -> anyhow::Result<Packet> {
        loop {
            if let Some((header, total)) = lengths(&self.input) {
                let packet = Packet::read(self.input[0], &self.input[header..total], Version::V5);
                self.input.drain(..total);
                return Ok(packet.expect("a node sends valid packets"));
            }
            self.input.reserve(4_096);
            ensure!(self.stream.read_buf(&mut self.input).await? > 0, "the node has closed");
        }
    }
}

/// The lengths of the first packet's header and of that whole packet, if it is complete.
fn lengths(input: &[u8]) -> Option<(usize, usize)> {
    let header = 2 + input.get(1..)?.iter().position(|byte| byte & 0x80 == 0)?;
    let body = input[1..header].iter().rfold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
    (input.len() >= header + body).then_some((header, header + body))
}
