//! Connects a client, and reads and writes its packets.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{bail, ensure};
use spanmq_test_client::{Connect, Packet, Version, framed};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use super::Clients;
use crate::history::now_us;
use crate::machines;
use crate::plan::{Cluster, Machine, Plan};

pub(crate) const PUBACK: u8 = 4;
pub(super) const PUBREC: u8 = 5;
pub(super) const PUBREL: u8 = 6;
pub(super) const PUBCOMP: u8 = 7;

const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct Client {
    pub(super) name: String,
    pub(super) is_persistent: bool,
    pub(super) has_copies: bool,
    pub(super) all: Rc<Clients>,
    nodes: Range<Machine>,
    /// The number of connections that a node has accepted.
    pub(super) connections: u64,
}

pub(crate) struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Client {
    pub(super) fn new(
        name: &str,
        (plan, cluster): (&Plan, Cluster),
        is_persistent: bool,
        all: Rc<Clients>,
    ) -> Self {
        let (has_copies, nodes) = (plan.copies_in(cluster) > 1, plan.nodes(cluster));
        Self { name: name.to_owned(), is_persistent, has_copies, all, nodes, connections: 0 }
    }

    /// Tries random nodes until one accepts the client.
    pub(super) async fn connect(&mut self) -> Connection {
        loop {
            if let Some(connection) = self.try_connect(|it| it).await {
                return connection;
            }
        }
    }

    /// Tries one random node. `complete` adds to the CONNECT.
    pub(super) async fn try_connect(
        &mut self,
        complete: impl FnOnce(Connect) -> Connect,
    ) -> Option<Connection> {
        sleep(RECONNECT_PAUSE).await;
        let (node, connect) =
            (rand::random_range(self.nodes.clone()), complete(Connect::new(&self.name)));
        let connect = if self.is_persistent { connect.persistent() } else { connect };
        let sent_us = now_us();
        let (connection, has_session) = Connection::open(node, &connect).await.ok()?;
        tracing::info!(client = self.name, node, "connected");
        let history = &mut self.all.history.borrow_mut();
        history.note((&self.name, node));
        if self.is_persistent && self.connections > 0 && !has_session {
            history.fail(format!("{} has lost its session", self.name));
        }
        if history.is_isolated_since(node, sent_us) {
            history.fail(format!("n{node} has admitted {} without a quorum", self.name));
        }
        self.connections += 1;
        Some(connection)
    }
}

impl Connection {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream, input: Vec::new() }
    }

    /// Connects to a node. Also returns whether the client has a session there.
    pub(crate) async fn open(node: Machine, connect: &Connect) -> anyhow::Result<(Self, bool)> {
        let opening = async {
            let stream = TcpStream::connect((machines::name(node), machines::MQTT_PORT)).await?;
            let mut connection = Self::new(stream);
            connection.send(&connect.encode()).await?;
            match connection.next().await? {
                Packet::ConnAck { code: 0, session_present, .. } => {
                    Ok((connection, session_present))
                }
                other => bail!("{other:?}"),
            }
        };
        timeout(CONNECT_LIMIT, opening).await?
    }

    pub(crate) async fn send(&mut self, packet: &[u8]) -> anyhow::Result<()> {
        Ok(self.stream.write_all(packet).await?)
    }

    pub(crate) async fn acknowledge(&mut self, kind: u8, id: u16) -> anyhow::Result<()> {
        let flags = if kind == PUBREL { 2 } else { 0 };
        self.send(&framed(kind << 4 | flags, &id.to_be_bytes())).await
    }

    /// The next packet. Cancel-safe.
    ///
    /// # Panics
    /// If the node sends a malformed packet.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Packet> {
        let (first, body) = self.next_frame().await?;
        Ok(Packet::read(first, &body, Version::V5).expect("a node sends valid packets"))
    }

    /// The first byte and the body of the next packet. Cancel-safe.
    pub(crate) async fn next_frame(&mut self) -> anyhow::Result<(u8, Vec<u8>)> {
        loop {
            if let Some((header, total)) = lengths(&self.input) {
                let frame = (self.input[0], self.input[header..total].to_vec());
                self.input.drain(..total);
                return Ok(frame);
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
