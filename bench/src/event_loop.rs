//! A single-threaded event loop for many connections. Each tick reads all available input, lets the
//! scenario fill the output buffers, and then writes once to each connection that has output.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use rustls::ClientConfig;

use crate::tls::Stream;
use crate::wire::{self, Packet, Version};
use crate::{wan, websocket};

/// The poll token of the timer that paces open-loop workloads. No connection has this index.
const TICK: Token = Token(usize::MAX);

/// One MQTT connection.
struct Connection {
    stream: Stream,
    version: Version,
    /// The bytes received so far of an incomplete packet.
    input: Vec<u8>,
    /// Set after a partial write, until the socket is writable again.
    blocked: bool,
}

/// The callbacks of a workload. `index` identifies the connection.
pub(crate) trait Scenario {
    /// Handles a received packet. Replies are written to `net.out(index)`.
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()>;
    /// Handles a connection that was closed or could not be established.
    fn on_close(&mut self, _net: &mut Outputs<'_>, index: usize) -> anyhow::Result<()> {
        bail!("the broker closed connection {index}")
    }
    /// Called once per tick, with the time; open-loop scenarios send here.
    fn on_tick(&mut self, _net: &mut Outputs<'_>, _now: Instant) {}
    /// When the next message is due. A scenario that measures latency from that time must be woken
    /// exactly then: a periodic tick would add up to one period, by its chance phase.
    fn next_due(&self) -> Option<Instant> {
        None
    }
    /// Whether the run is over.
    fn done(&self) -> bool;
}

/// A scenario's access to the output buffers of all connections.
pub(crate) struct Outputs<'a> {
    buffers: &'a mut [Vec<u8>],
    dirty: &'a mut Vec<usize>,
    redials: &'a mut Vec<(usize, SocketAddr)>,
}

impl Outputs<'_> {
    /// The output buffer of connection `index`, which will be written at the end of this tick.
    pub(crate) fn out(&mut self, index: usize) -> &mut Vec<u8> {
        if self.buffers[index].is_empty() {
            self.dirty.push(index);
        }
        &mut self.buffers[index]
    }

    /// Closes connection `index` and reconnects it to `address`. Later output goes to the new
    /// connection.
    pub(crate) fn redial(&mut self, index: usize, address: SocketAddr) {
        self.buffers[index].clear();
        self.redials.push((index, address));
    }
}

/// All connections of one load generator.
pub(crate) struct Net {
    poll: Poll,
    events: Events,
    connections: Vec<Connection>,
    /// For each connection, the bytes that have not been written yet.
    outputs: Vec<Vec<u8>>,
    dirty: Vec<usize>,
    redials: Vec<(usize, SocketAddr)>,
    chunk: Vec<u8>,
    timer: Option<TimerFd>,
    /// The last [`Scenario::next_due`] for which the timer was set.
    due: Option<Instant>,
    tls: Option<Arc<ClientConfig>>,
    is_websocket: bool,
    /// Replaces the anonymous CONNECT of [`Net::connect`]; it gets the client ID.
    pub(crate) connect_packet: Option<fn(Version, &str) -> Vec<u8>>,
}

impl Net {
    pub(crate) fn new() -> anyhow::Result<Self> {
        Self::with_tls(None)
    }

    pub(crate) fn with_tls(tls: Option<Arc<ClientConfig>>) -> anyhow::Result<Self> {
        Ok(Self {
            poll: Poll::new()?,
            events: Events::with_capacity(1024),
            connections: Vec::new(),
            outputs: Vec::new(),
            dirty: Vec::new(),
            redials: Vec::new(),
            chunk: vec![0; 64 * 1024],
            timer: None,
            due: None,
            tls,
            is_websocket: false,
            connect_packet: None,
        })
    }

    /// A load generator whose clients use WebSocket. They cannot [redial](Outputs::redial).
    pub(crate) fn with_websocket() -> anyhow::Result<Self> {
        Ok(Self { is_websocket: true, ..Self::new()? })
    }

    /// Wakes the loop at least once per `period`. The poll timeout has only millisecond precision,
    /// which an open-loop workload would report as broker latency.
    pub(crate) fn tick_every(&mut self, period: Duration) -> anyhow::Result<()> {
        self.set_timer(Expiration::Interval(TimeSpec::from_duration(period)))
    }

    fn set_timer(&mut self, expiration: Expiration) -> anyhow::Result<()> {
        let timer = match &self.timer {
            Some(timer) => timer,
            None => {
                let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
                let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)?;
                let fd = timer.as_fd().as_raw_fd();
                self.poll.registry().register(&mut SourceFd(&fd), TICK, Interest::READABLE)?;
                self.timer.insert(timer)
            }
        };
        Ok(timer.set(expiration, TimerSetTimeFlags::empty())?)
    }

    pub(crate) fn len(&self) -> usize {
        self.connections.len()
    }

    /// The number of connections whose TLS handshake resumed a session.
    pub(crate) fn resumed(&self) -> usize {
        self.connections.iter().filter(|connection| connection.stream.is_resumed()).count()
    }

    /// Connects the clients in `names` round-robin to `addresses`, and waits for every CONNACK. At
    /// most `window` connects are pending at a time.
    pub(crate) fn connect(
        &mut self,
        addresses: &[SocketAddr],
        version: Version,
        names: &[String],
        window: usize,
        keep: bool,
    ) -> anyhow::Result<()> {
        self.connect_into(addresses, version, names, (window, keep), &mut Ignoring)
    }

    /// [`Net::connect`] that passes the packets after each CONNACK to `then`.
    pub(crate) fn connect_into(
        &mut self,
        addresses: &[SocketAddr],
        version: Version,
        names: &[String],
        (window, keep): (usize, bool),
        then: &mut dyn Scenario,
    ) -> anyhow::Result<()> {
        let first = self.connections.len();
        let mut scenario = Connecting { open: 0, done: 0, count: names.len(), then };
        let mut next = 0;
        while scenario.done < names.len() {
            while next < names.len() && next - scenario.done < window {
                let address = addresses[next % addresses.len()];
                let dial = || dial(address, next / addresses.len());
                let mut stream =
                    wan::in_netns(address.ip(), dial)?.context("TCP connect failed")?;
                stream.set_nodelay(true)?;
                let frames =
                    self.is_websocket.then(|| websocket::upgrade(&mut stream)).transpose()?;
                stream.set_nonblocking(true)?;
                // Set linger to zero to avoid TIME_WAIT, because ports left in that state by one
                // benchmark run would slow down the connects of the next run.
                socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
                let mut stream = TcpStream::from_std(stream);
                let token = Token(first + next);
                self.poll.registry().register(&mut stream, token, Interest::READABLE)?;
                let stream = match frames {
                    Some(frames) => Stream::websocket(stream, frames),
                    None => Stream::new(stream, self.tls.as_ref(), &names[next])?,
                };
                let mut out = Vec::with_capacity(64);
                match self.connect_packet {
                    Some(packet) => out.extend(packet(version, &names[next])),
                    None => wire::connect(&mut out, version, &names[next], keep, None),
                }
                self.connections.push(Connection {
                    stream,
                    version,
                    input: Vec::new(),
                    blocked: false,
                });
                self.outputs.push(out);
                self.flush(first + next)?;
                next += 1;
            }
            scenario.open = next;
            self.tick(&mut scenario, Duration::from_secs(30))?;
            anyhow::ensure!(!self.events.is_empty(), "no CONNACK within 30 s");
        }
        Ok(())
    }

    /// Runs a scenario to its end, or fails after `limit`.
    pub(crate) fn run(
        &mut self,
        scenario: &mut dyn Scenario,
        limit: Duration,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        while !scenario.done() {
            if start.elapsed() > limit {
                bail!("not done after {limit:?}");
            }
            self.tick(scenario, Duration::from_millis(1))?;
        }
        Ok(())
    }

    /// Runs one tick, after waiting up to `wait` for input.
    pub(crate) fn tick(
        &mut self,
        scenario: &mut dyn Scenario,
        wait: Duration,
    ) -> anyhow::Result<()> {
        if let Some(due) = scenario.next_due().filter(|due| self.due.replace(*due) != Some(*due)) {
            // A delay of zero would stop the timer.
            let delay = due.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1));
            self.set_timer(Expiration::OneShot(TimeSpec::from_duration(delay)))?;
        }
        self.poll.poll(&mut self.events, Some(wait))?;
        let mut net = Outputs {
            buffers: &mut self.outputs,
            dirty: &mut self.dirty,
            redials: &mut self.redials,
        };
        for event in &self.events {
            if event.token() == TICK {
                // Read the timer, so that its next expiration raises an event again.
                let _ = self.timer.as_ref().map(TimerFd::wait);
                continue;
            }
            let index = event.token().0;
            if event.is_writable() {
                self.connections[index].blocked = false;
                net.dirty.push(index);
            }
            if event.is_readable() {
                self.connections[index].read(index, scenario, &mut net, &mut self.chunk)?;
                if self.connections[index].stream.wants_write() {
                    net.dirty.push(index);
                }
            }
        }
        scenario.on_tick(&mut net, Instant::now());
        for (index, address) in std::mem::take(&mut self.redials) {
            self.redial(index, address)?;
        }
        let mut dirty = std::mem::take(&mut self.dirty);
        for index in dirty.drain(..) {
            self.flush(index)?;
        }
        self.dirty = dirty;
        Ok(())
    }

    /// Reconnects without blocking, because a flooded server may take seconds to accept.
    fn redial(&mut self, index: usize, address: SocketAddr) -> anyhow::Result<()> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        let both = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut stream, Token(index), both)?;
        let stream = Stream::new(stream, self.tls.as_ref(), "redialled")?;
        let version = self.connections[index].version;
        self.connections[index] = Connection { stream, version, input: Vec::new(), blocked: true };
        Ok(())
    }

    fn flush(&mut self, index: usize) -> anyhow::Result<()> {
        let (connection, out) = (&mut self.connections[index], &mut self.outputs[index]);
        if connection.blocked {
            return Ok(());
        }
        let mut written = 0;
        while written < out.len() || connection.stream.wants_write() {
            match connection.stream.write(&out[written..]) {
                Ok(count) => written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // Discard the output of a closed connection without failing; the next read reports
                // the close to the scenario.
                Err(error) if is_closed(&error) => {
                    out.clear();
                    return Ok(());
                }
                Err(error) => return Err(error).context("write to the broker"),
            }
        }
        out.drain(..written);
        if !out.is_empty() || connection.stream.wants_write() {
            // Polling is edge-triggered, so register again to get an event when the socket is
            // writable.
            connection.blocked = true;
            let both = Interest::READABLE | Interest::WRITABLE;
            self.poll.registry().reregister(&mut connection.stream.socket, Token(index), both)?;
        }
        Ok(())
    }
}

/// Opens the `number`th connection to `address`. Linux is slow to find a free port once half of its
/// 28,000 ephemeral ports are connected to one server. Later connections therefore use another
/// loopback source address, one per server.
fn dial(address: SocketAddr, number: usize) -> std::io::Result<std::net::TcpStream> {
    if number < 10_000 {
        return std::net::TcpStream::connect(address);
    }
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    let [high, low] = address.port().to_be_bytes();
    socket.bind(&SocketAddr::from(([127, high, low, 1], 0)).into())?;
    socket.connect(&address.into())?;
    Ok(socket.into())
}

fn is_closed(error: &std::io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), BrokenPipe | ConnectionRefused | ConnectionReset)
}

impl Connection {
    fn read(
        &mut self,
        index: usize,
        scenario: &mut dyn Scenario,
        net: &mut Outputs<'_>,
        chunk: &mut [u8],
    ) -> anyhow::Result<()> {
        loop {
            match self.stream.read(chunk) {
                Ok(0) => return scenario.on_close(net, index),
                Ok(count) => self.feed(&chunk[..count], index, scenario, net)?,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if is_closed(&error) => return scenario.on_close(net, index),
                Err(error) => return Err(error).context("read from the broker"),
            }
        }
    }

    /// Parses complete packets in place. Bytes are copied only for a packet that is split across
    /// reads.
    fn feed(
        &mut self,
        bytes: &[u8],
        index: usize,
        scenario: &mut dyn Scenario,
        net: &mut Outputs<'_>,
    ) -> anyhow::Result<()> {
        let mut joined = std::mem::take(&mut self.input);
        let mut rest = if joined.is_empty() {
            bytes
        } else {
            joined.extend_from_slice(bytes);
            &joined
        };
        while let Some((packet, size)) = wire::packet(rest, self.version) {
            scenario.on_packet(net, index, packet)?;
            rest = &rest[size..];
        }
        let rest = rest.to_vec();
        self.input = rest;
        Ok(())
    }
}

struct Ignoring;

impl Scenario for Ignoring {
    fn on_packet(&mut self, _: &mut Outputs<'_>, _: usize, _: Packet<'_>) -> anyhow::Result<()> {
        Ok(())
    }

    fn done(&self) -> bool {
        true
    }
}

struct Connecting<'a> {
    open: usize,
    done: usize,
    count: usize,
    then: &'a mut dyn Scenario,
}

impl Scenario for Connecting<'_> {
    fn on_packet(
        &mut self,
        net: &mut Outputs<'_>,
        index: usize,
        packet: Packet<'_>,
    ) -> anyhow::Result<()> {
        match packet {
            Packet::Connack { code: 0 } => self.done += 1,
            Packet::Connack { code } => bail!("CONNACK 0x{code:02x}"),
            _ => self.then.on_packet(net, index, packet)?,
        }
        Ok(())
    }

    fn done(&self) -> bool {
        self.done == self.count && self.open == self.count
    }
}
