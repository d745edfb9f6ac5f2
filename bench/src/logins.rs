//! login: clients with passwords connect all at once. Like real client libraries, they time out
//! after 8 s and retry a second later. The storm runs twice: first with an empty password cache,
//! then with a warm one.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use socket2::SockRef;

use crate::broker::{Broker, Recipe};
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::{self, Login, Packet, Version};

const CLIENTS: usize = 10_000;
const TIMEOUT: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_secs(1);
/// How often client timeouts are checked and the broker's memory is sampled.
const POLL: Duration = Duration::from_millis(50);
const LIMIT: Duration = Duration::from_secs(900);
const PASSWORD: &str = "secret";
/// The stored hash of `PASSWORD`. All users share it, because computing thousands of hashes takes
/// minutes. The node still verifies each user separately.
const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$ASNFZ4mrze8BI0VniavN7w$AyBHjXKT6i0uwFvRxkeKaJ4K1Ir66t7M3JZFNDTdY/c";

struct Client {
    stream: Option<TcpStream>,
    sent_connect: bool,
    /// When the current attempt times out, or the pause before the next attempt ends.
    until: Instant,
    logged_in: bool,
}

/// Connects all clients to one node at once, first with an empty password cache and then with a
/// warm one.
pub(crate) fn run(recipe: &Recipe) -> anyhow::Result<Numbers> {
    let dir = tempfile::tempdir()?;
    let users = dir.path().join("users.csv");
    let lines: String = (0..CLIENTS).map(|n| format!("device-{n},\"{HASH}\"\n")).collect();
    std::fs::write(&users, format!("user_id,password_hash\n{lines}"))?;
    let mut recipe = recipe.clone();
    recipe.config = recipe.config.map(|config| {
        format!(
            "{config}authentication = [{{ bootstrap_file = \"{}\", bootstrap_type = hash\n\
             password_hash_algorithm.name = argon2id }}]\n",
            users.display()
        )
    });
    let broker = Broker::start(&recipe)?;
    let new = storm(&broker, TIMEOUT).context("new clients")?;
    let back = storm(&broker, TIMEOUT).context("reconnecting clients")?;
    Ok(vec![
        ("new: s until all are in", new.took),
        ("CPU s", new.cpu),
        ("tries", new.tries),
        ("highest MB", new.memory_max),
        ("back: s until all are in", back.took),
        ("CPU s", back.cpu),
        ("tries", back.tries),
        ("highest MB", back.memory_max),
    ])
}

pub(crate) struct Storm {
    pub(crate) took: f64,
    pub(crate) cpu: f64,
    pub(crate) tries: f64,
    pub(crate) memory_max: f64,
}

pub(crate) fn storm(broker: &Broker, timeout: Duration) -> anyhow::Result<Storm> {
    let (start, cpu) = (Instant::now(), broker.cpu()?);
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(1024);
    let client = || Client { stream: None, sent_connect: false, until: start, logged_in: false };
    let mut clients: Vec<Client> = std::iter::repeat_with(client).take(CLIENTS).collect();
    let (mut admitted, mut tries, mut memory_max, mut polled) = (0, 0, 0, None);
    while admitted < CLIENTS {
        let now = Instant::now();
        anyhow::ensure!(now - start < LIMIT, "{admitted} of {CLIENTS} logged in after {LIMIT:?}");
        if polled.is_none_or(|at| now - at >= POLL) {
            polled = Some(now);
            memory_max = memory_max.max(broker.memory()?);
            for (number, client) in clients.iter_mut().enumerate() {
                if !client.logged_in && client.until <= now {
                    tries += u32::from(
                        client.on_timer(now, timeout, || connect(&poll, broker.address, number))?,
                    );
                }
            }
        }
        poll.poll(&mut events, Some(POLL))?;
        for event in &events {
            let number = event.token().0;
            admitted += usize::from(clients[number].on_event(number));
        }
    }
    Ok(Storm {
        took: start.elapsed().as_secs_f64(),
        cpu: broker.cpu()?.saturating_sub(cpu).as_secs_f64(),
        tries: f64::from(tries),
        memory_max: memory_max as f64 / 1e6,
    })
}

impl Client {
    /// Ends a timed-out attempt, or starts a new one after the pause. Returns whether an attempt
    /// was started.
    fn on_timer(
        &mut self,
        now: Instant,
        timeout: Duration,
        connect: impl FnOnce() -> anyhow::Result<TcpStream>,
    ) -> anyhow::Result<bool> {
        if self.stream.take().is_some() {
            self.until = now + PAUSE;
            return Ok(false);
        }
        (self.stream, self.sent_connect, self.until) = (Some(connect()?), false, now + timeout);
        Ok(true)
    }

    /// Handles an event on the client's socket. Returns whether this event completed the login.
    fn on_event(&mut self, number: usize) -> bool {
        let Some(stream) = self.stream.as_mut().filter(|_| !self.logged_in) else { return false };
        let answer = match std::mem::replace(&mut self.sent_connect, true) {
            true => answer(stream),
            false => send_connect(stream, number).map(|()| None),
        };
        match answer {
            Ok(None) => {}
            Ok(Some(0)) => self.logged_in = true,
            // The CONNECT was refused, or the connection closed without a CONNACK.
            Ok(Some(_)) | Err(_) => {
                (self.stream, self.until) = (None, Instant::now() + PAUSE);
            }
        }
        self.logged_in
    }
}

fn connect(poll: &Poll, address: SocketAddr, number: usize) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    // Close with a reset, because thousands of sockets in TIME_WAIT would use up the machine's
    // ports.
    SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    let both = Interest::READABLE | Interest::WRITABLE;
    poll.registry().register(&mut stream, Token(number), both)?;
    Ok(stream)
}

/// Sends CONNECT on a new connection. The packet is small enough for any socket buffer.
fn send_connect(stream: &mut TcpStream, number: usize) -> std::io::Result<()> {
    let name = format!("device-{number}");
    let mut connect_packet = Vec::new();
    let login = Login { username: &name, password: PASSWORD };
    wire::connect(&mut connect_packet, Version::V311, &name, false, Some(login));
    stream.write_all(&connect_packet)
}

/// Reads the CONNACK's return code. Returns `None` if nothing has arrived yet.
fn answer(stream: &mut TcpStream) -> std::io::Result<Option<u8>> {
    let mut buffer = [0; 16];
    let size = match stream.read(&mut buffer) {
        Ok(0) => return Err(std::io::ErrorKind::UnexpectedEof.into()),
        Ok(size) => size,
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(None),
        Err(error) => return Err(error),
    };
    match wire::packet(&buffer[..size], Version::V311) {
        Some((Packet::Connack { code }, _)) => Ok(Some(code)),
        _ => Err(std::io::ErrorKind::InvalidData.into()),
    }
}
