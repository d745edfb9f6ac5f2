//! login: clients with passwords come all at once, give up after 8 s and try again a second later, as
//! client libraries do: first to a node that has verified none of them, then once more.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use socket2::SockRef;

use crate::broker::{Broker, Recipe};
use crate::process::Watched as _;
use crate::report::Numbers;
use crate::wire::{self, Login, Packet, Version};

const CLIENTS: usize = 10_000;
const PATIENCE: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_secs(1);
/// How often patience and memory are looked at.
const LOOK: Duration = Duration::from_millis(50);
const LIMIT: Duration = Duration::from_secs(900);
const PASSWORD: &str = "secret";
/// What the node would store for it. All users have the same one, as making thousands takes minutes; it
/// checks each of them all the same.
const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$ASNFZ4mrze8BI0VniavN7w$AyBHjXKT6i0uwFvRxkeKaJ4K1Ir66t7M3JZFNDTdY/c";

struct Client {
    stream: Option<TcpStream>,
    greeted: bool,
    /// When the present try or pause ends.
    until: Instant,
    is_in: bool,
}

/// Runs both storms against one node.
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
    let new = storm(&broker, PATIENCE).context("new clients")?;
    let back = storm(&broker, PATIENCE).context("clients that come back")?;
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

pub(crate) fn storm(broker: &Broker, patience: Duration) -> anyhow::Result<Storm> {
    let (start, cpu) = (Instant::now(), broker.cpu()?);
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(1024);
    let client = || Client { stream: None, greeted: false, until: start, is_in: false };
    let mut clients: Vec<Client> = std::iter::repeat_with(client).take(CLIENTS).collect();
    let (mut inside, mut tries, mut memory_max, mut looked) = (0, 0, 0, None);
    while inside < CLIENTS {
        let now = Instant::now();
        anyhow::ensure!(now - start < LIMIT, "{inside} of {CLIENTS} are in after {LIMIT:?}");
        if looked.is_none_or(|at| now - at >= LOOK) {
            looked = Some(now);
            memory_max = memory_max.max(broker.memory()?);
            for (number, client) in clients.iter_mut().enumerate() {
                if !client.is_in && client.until <= now {
                    tries += u32::from(
                        client.go_on(now, patience, || connect(&poll, broker.address, number))?,
                    );
                }
            }
        }
        poll.poll(&mut events, Some(LOOK))?;
        for event in &events {
            let number = event.token().0;
            inside += usize::from(clients[number].comes_in(number));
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
    /// Patience or a pause has ended; whether the next try begins.
    fn go_on(
        &mut self,
        now: Instant,
        patience: Duration,
        connect: impl FnOnce() -> anyhow::Result<TcpStream>,
    ) -> anyhow::Result<bool> {
        if self.stream.take().is_some() {
            self.until = now + PAUSE;
            return Ok(false);
        }
        (self.stream, self.greeted, self.until) = (Some(connect()?), false, now + patience);
        Ok(true)
    }

    /// Something has happened on its connection; whether it is in now.
    fn comes_in(&mut self, number: usize) -> bool {
        let Some(stream) = self.stream.as_mut().filter(|_| !self.is_in) else { return false };
        let answer = match std::mem::replace(&mut self.greeted, true) {
            true => answer(stream),
            false => say_hello(stream, number).map(|()| None),
        };
        match answer {
            Ok(None) => {}
            Ok(Some(0)) => self.is_in = true,
            // Refused, or closed without a word.
            Ok(Some(_)) | Err(_) => {
                (self.stream, self.until) = (None, Instant::now() + PAUSE);
            }
        }
        self.is_in
    }
}

fn connect(poll: &Poll, address: SocketAddr, number: usize) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    // Closed with a reset: thousands of tries would use up the ports of the machine.
    SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    let both = Interest::READABLE | Interest::WRITABLE;
    poll.registry().register(&mut stream, Token(number), both)?;
    Ok(stream)
}

/// The connection is there: CONNECT, which fits into any socket's buffer.
fn say_hello(stream: &mut TcpStream, number: usize) -> std::io::Result<()> {
    let name = format!("device-{number}");
    let mut hello = Vec::new();
    let login = Login { username: &name, password: PASSWORD };
    wire::connect(&mut hello, Version::V311, &name, false, Some(login));
    stream.write_all(&hello)
}

/// The code of CONNACK, once it is there.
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
