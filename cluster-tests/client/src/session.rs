//! One connection of the test client.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::bytes;
use super::connect::Connect;
use super::packet::{self, Frame, Packet, Property, Version};

/// The timeout for an expected reply, generous enough for a slow machine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest time that [`Client::expect_close`] waits.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(120);

type SetReadTimeout<S> = fn(&S, Option<Duration>) -> io::Result<()>;

/// The result of reading from the stream: a packet, an orderly close, or an I/O error.
enum Input {
    Frame(Frame),
    Closed,
    Broken(io::Error),
}

/// An open client connection. While it waits for a particular packet, it queues other incoming
/// packets in order.
pub struct Client<S = TcpStream> {
    stream: S,
    /// Sets the stream's read timeout. `None` if the client must leave that timeout unchanged.
    set_read_timeout: Option<SetReadTimeout<S>>,
    version: Version,
    input: Vec<u8>,
    waiting: VecDeque<Packet>,
    next_id: u16,
    largest: usize,
}

impl Client {
    /// Opens a TCP connection and sends nothing.
    ///
    /// # Errors
    /// When the TCP connection cannot be established.
    pub fn open(port: u16, version: Version) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).context("TCP connect failed")?;
        stream.set_nodelay(true)?;
        Ok(Self {
            set_read_timeout: Some(TcpStream::set_read_timeout),
            ..Self::over(stream, version)
        })
    }

    /// Connects and returns the CONNACK, even if it is a refusal.
    ///
    /// # Errors
    /// When the connection ends before a CONNACK.
    pub fn try_connect(port: u16, connect: &Connect) -> anyhow::Result<(Self, Packet)> {
        let mut client = Self::open(port, connect.version)?;
        client.send(&connect.encode())?;
        let answer =
            client.receive(REPLY_TIMEOUT)?.context("the connection ended before CONNACK")?;
        Ok((client, answer))
    }

    /// Connects, and returns the client and the CONNACK's Session Present flag.
    ///
    /// # Errors
    /// When the server refuses the connection.
    pub fn connect(port: u16, connect: &Connect) -> anyhow::Result<(Self, bool)> {
        match Self::try_connect(port, connect)? {
            (client, Packet::ConnAck { session_present, code: 0, .. }) => {
                Ok((client, session_present))
            }
            (_, other) => bail!("CONNECT answered by {other:?}"),
        }
    }

    /// Connects as `client_id` with MQTT 5.0 and a clean start.
    ///
    /// # Errors
    /// When the server refuses the connection.
    pub fn simple(port: u16, client_id: &str) -> anyhow::Result<Self> {
        Ok(Self::connect(port, &Connect::new(client_id))?.0)
    }

    /// Sends a normal DISCONNECT and waits for the server to close the connection, because until
    /// then the server considers the client connected. Waits at most two seconds, in case the
    /// server is paused or partitioned.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn disconnect(mut self) -> anyhow::Result<()> {
        self.send_packet(0xe0, &[])?;
        self.stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        // Ignore errors: a connection reset also counts as closed.
        let _ = self.stream.shutdown(Shutdown::Write);
        let _ = io::copy(&mut self.stream, &mut io::sink());
        Ok(())
    }
}

impl<S: Read + Write> Client<S> {
    /// Speaks MQTT over an established stream, such as TLS or WebSocket, and sends nothing. The
    /// stream's own read timeout replaces all time limits of the client.
    pub fn over(stream: S, version: Version) -> Self {
        Self {
            stream,
            set_read_timeout: None,
            version,
            input: Vec::new(),
            waiting: VecDeque::new(),
            next_id: 0,
            largest: 0,
        }
    }

    /// The underlying stream.
    pub fn stream(&mut self) -> &mut S {
        &mut self.stream
    }

    /// The MQTT version of this connection.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// The size in bytes of the largest packet received so far.
    #[must_use]
    pub fn largest_packet(&self) -> usize {
        self.largest
    }

    /// Writes raw bytes to the socket.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn send(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.stream.write_all(bytes).context("the connection has ended")
    }

    /// Writes one packet.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn send_packet(&mut self, first: u8, body: &[u8]) -> anyhow::Result<()> {
        let mut out = Vec::with_capacity(body.len() + 5);
        packet::frame(&mut out, first, body);
        self.send(&out)
    }

    fn id(&mut self) -> u16 {
        self.next_id = self.next_id.checked_add(1).unwrap_or(1);
        self.next_id
    }

    /// Sends a SUBSCRIBE with the given packet ID, without waiting.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn send_subscribe(
        &mut self,
        id: u16,
        filters: &[(&str, u8)],
        properties: &[Property],
    ) -> anyhow::Result<()> {
        let filters: Vec<_> =
            filters.iter().map(|(filter, options)| (filter.as_bytes(), *options)).collect();
        self.send(&bytes::subscribe(self.version, id, properties, &filters))
    }

    /// Subscribes and returns the reason codes of the SUBACK.
    ///
    /// # Errors
    /// When no SUBACK arrives.
    pub fn subscribe_with(
        &mut self,
        filters: &[(&str, u8)],
        properties: &[Property],
    ) -> anyhow::Result<Vec<u8>> {
        let id = self.id();
        self.send_subscribe(id, filters, properties)?;
        match self.answer(|p| matches!(p, Packet::SubAck { id: got, .. } if *got == id))? {
            Packet::SubAck { codes, .. } => Ok(codes),
            other => bail!("unreachable: {other:?}"),
        }
    }

    /// Subscribes to one filter; a refusal is an error.
    ///
    /// # Errors
    /// When the subscription is not granted at `qos`, or no SUBACK arrives.
    pub fn subscribe(&mut self, filter: &str, qos: u8) -> anyhow::Result<()> {
        let codes = self.subscribe_with(&[(filter, qos)], &[])?;
        anyhow::ensure!(codes == [qos], "SUBACK for {filter}: {codes:02x?}");
        Ok(())
    }

    /// Unsubscribes and waits for the UNSUBACK.
    ///
    /// # Errors
    /// When no UNSUBACK arrives.
    pub fn unsubscribe(&mut self, filter: &str) -> anyhow::Result<()> {
        let id = self.id();
        self.send(&bytes::unsubscribe(self.version, id, &[filter.as_bytes()]))?;
        self.answer(|p| matches!(p, Packet::UnsubAck { id: got, .. } if *got == id))?;
        Ok(())
    }

    /// Sends a PUBLISH without waiting, and returns its packet ID (0 at QoS 0).
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn send_publish(
        &mut self,
        topic: &str,
        payload: &[u8],
        qos: u8,
        retain: bool,
        properties: &[Property],
    ) -> anyhow::Result<u16> {
        let mut body = Vec::with_capacity(topic.len() + payload.len() + 8);
        packet::binary(&mut body, topic.as_bytes());
        let id = if qos > 0 { self.id() } else { 0 };
        if qos > 0 {
            body.extend_from_slice(&id.to_be_bytes());
        }
        if self.version == Version::V5 {
            packet::properties(&mut body, properties);
        }
        body.extend_from_slice(payload);
        self.send_packet(0x30 | qos << 1 | u8::from(retain), &body)?;
        Ok(id)
    }

    /// Publishes, completes the acknowledgement flow, and returns the reason code.
    ///
    /// # Errors
    /// When the connection ends or no acknowledgement arrives in time.
    pub fn publish(&mut self, topic: &str, payload: &[u8], qos: u8) -> anyhow::Result<u8> {
        let id = self.send_publish(topic, payload, qos, false, &[])?;
        self.finish_publish(id, qos)
    }

    /// As [`Client::publish`], with the retain flag.
    ///
    /// # Errors
    /// As [`Client::publish`].
    pub fn publish_retained(&mut self, topic: &str, payload: &[u8], qos: u8) -> anyhow::Result<u8> {
        let id = self.send_publish(topic, payload, qos, true, &[])?;
        self.finish_publish(id, qos)
    }

    /// Waits for the PUBACK, or completes PUBREC, PUBREL and PUBCOMP. Returns the first reason
    /// code.
    ///
    /// # Errors
    /// When the connection ends or no acknowledgement arrives in time.
    pub fn finish_publish(&mut self, id: u16, qos: u8) -> anyhow::Result<u8> {
        if qos == 0 {
            return Ok(0);
        }
        let first = if qos == 1 { 4 } else { 5 };
        let code = self.ack_code(first, id)?;
        if qos == 2 && code < 0x80 {
            self.send_packet(0x62, &id.to_be_bytes())?;
            self.ack_code(7, id)?;
        }
        Ok(code)
    }

    /// Waits for the acknowledgement of type `kind` (PUBACK 4 … PUBCOMP 7) for `id`, and returns
    /// its reason code.
    ///
    /// # Errors
    /// When it does not arrive in time, or the connection has ended.
    pub fn ack_code(&mut self, kind: u8, id: u16) -> anyhow::Result<u8> {
        let wanted =
            |p: &Packet| matches!(p, Packet::Ack { kind: k, id: i, .. } if (*k, *i) == (kind, id));
        match self.answer(wanted)? {
            Packet::Ack { code, .. } => Ok(code),
            other => bail!("unreachable: {other:?}"),
        }
    }

    /// Returns the first queued or newly received packet that `wanted` accepts. Other packets stay
    /// queued.
    ///
    /// # Errors
    /// When no such packet arrives in time, or the connection has ended.
    pub fn answer(&mut self, wanted: impl Fn(&Packet) -> bool) -> anyhow::Result<Packet> {
        if let Some(at) = self.waiting.iter().position(&wanted) {
            return self.waiting.remove(at).context("just found");
        }
        let end = Instant::now() + REPLY_TIMEOUT;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            match self.read_packet(left)?.context("the connection ended before the answer")? {
                packet if wanted(&packet) => return Ok(packet),
                packet => self.waiting.push_back(packet),
            }
        }
    }

    /// Returns the next packet, or `None` if the server closed the connection.
    ///
    /// # Errors
    /// When nothing arrives within `limit`, or the packet is malformed.
    pub fn receive(&mut self, limit: Duration) -> anyhow::Result<Option<Packet>> {
        match self.waiting.pop_front() {
            Some(packet) => Ok(Some(packet)),
            None => self.read_packet(limit),
        }
    }

    /// Receives the next application message and acknowledges it, at QoS 2 up to the PUBCOMP.
    ///
    /// # Errors
    /// When no message arrives in time, or the connection has ended.
    pub fn message(&mut self) -> anyhow::Result<Packet> {
        let packet = self.answer(|p| matches!(p, Packet::Publish { .. }))?;
        if let Packet::Publish { qos, id, .. } = packet {
            match qos {
                1 => self.send_packet(0x40, &id.to_be_bytes())?,
                2 => {
                    self.send_packet(0x50, &id.to_be_bytes())?;
                    self.answer(|p| matches!(p, Packet::Ack { kind: 6, id: i, .. } if *i == id))?;
                    self.send_packet(0x70, &id.to_be_bytes())?;
                }
                _ => {}
            }
        }
        Ok(packet)
    }

    /// Receives and acknowledges the next application message, and returns its payload.
    ///
    /// # Errors
    /// As [`Client::message`].
    pub fn payload(&mut self) -> anyhow::Result<Vec<u8>> {
        match self.message()? {
            Packet::Publish { payload, .. } => Ok(payload),
            other => bail!("unreachable: {other:?}"),
        }
    }

    /// Checks that no message is pending: sends a PINGREQ and expects the PINGRESP before any
    /// PUBLISH.
    ///
    /// # Errors
    /// When a message arrives, or the connection has ended.
    pub fn expect_silence(&mut self) -> anyhow::Result<()> {
        self.send_packet(0xc0, &[])?;
        let answered = self.answer(|p| matches!(p, Packet::PingResp | Packet::Publish { .. }))?;
        anyhow::ensure!(answered == Packet::PingResp, "unexpected {answered:?}");
        Ok(())
    }

    /// Waits until the server closes the connection, and returns the packets received until then.
    ///
    /// # Errors
    /// When the server does not close it within `limit`, or two minutes if that is longer.
    pub fn expect_close(&mut self, limit: Duration) -> anyhow::Result<Vec<Packet>> {
        let end = Instant::now() + limit.max(CLOSE_TIMEOUT);
        let mut last = Vec::new();
        while let Some(packet) = self.receive(end.saturating_duration_since(Instant::now()))? {
            last.push(packet);
        }
        Ok(last)
    }

    /// Returns the next packet undecoded, or `None` if the server closed the connection. Unlike
    /// [`Client::receive`], this treats a connection reset as an error.
    ///
    /// # Errors
    /// When nothing arrives in time, decoded packets are queued, or the stream fails. Only the last
    /// is an [`io::Error`].
    pub fn read_frame(&mut self) -> anyhow::Result<Option<Frame>> {
        anyhow::ensure!(self.waiting.is_empty(), "unread packets: {:?}", self.waiting);
        match self.read_input(REPLY_TIMEOUT)? {
            Input::Frame(frame) => Ok(Some(frame)),
            Input::Closed => Ok(None),
            Input::Broken(error) => Err(error.into()),
        }
    }

    fn read_packet(&mut self, limit: Duration) -> anyhow::Result<Option<Packet>> {
        if let Input::Frame(Frame { first, body }) = self.read_input(limit)? {
            return Packet::read(first, &body, self.version).map(Some);
        }
        anyhow::ensure!(self.input.is_empty(), "the server closed in the middle of a packet");
        Ok(None)
    }

    fn read_input(&mut self, limit: Duration) -> anyhow::Result<Input> {
        let end = Instant::now() + limit;
        loop {
            if let Some((first, header, whole)) = self.header()? {
                self.largest = self.largest.max(whole);
                let body = self.input[header..whole].to_vec();
                self.input.drain(..whole);
                return Ok(Input::Frame(Frame { first, body }));
            }
            if let Some(set_read_timeout) = self.set_read_timeout {
                let left = end.saturating_duration_since(Instant::now());
                set_read_timeout(&self.stream, Some(left.max(Duration::from_millis(1))))?;
            }
            let mut chunk = [0; 16 * 1024];
            match self.stream.read(&mut chunk) {
                Ok(0) => return Ok(Input::Closed),
                Ok(count) => self.input.extend_from_slice(&chunk[..count]),
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) =>
                {
                    anyhow::ensure!(self.set_read_timeout.is_some(), "the stream timed out");
                    anyhow::ensure!(Instant::now() < end, "nothing came within {limit:?}");
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Ok(Input::Broken(error)),
            }
        }
    }

    /// Returns the first byte, header size and total size of the next packet, once it is completely
    /// buffered.
    fn header(&self) -> anyhow::Result<Option<(u8, usize, usize)>> {
        let mut length = 0;
        for at in 1..5 {
            let Some(byte) = self.input.get(at) else { return Ok(None) };
            length |= usize::from(byte & 0x7f) << (7 * (at - 1));
            if byte & 0x80 == 0 {
                let whole = at + 1 + length;
                return Ok((self.input.len() >= whole).then_some((self.input[0], at + 1, whole)));
            }
        }
        bail!("the server sent a length of more than four bytes")
    }
}
