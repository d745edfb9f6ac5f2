//! noisy: how long the other clients of a node wait while one client floods it, for each kind of flood.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::fleet::Fleet;
use crate::report::Numbers;
use crate::wire::{self, Version::V311};

const PROBE_PAUSE: Duration = Duration::from_millis(10);
const PATIENCE: Duration = Duration::from_secs(10);
/// Before the measurement, so that the flood has filled what it can.
const LEAD: Duration = Duration::from_secs(2);
const STORED_TOPICS: usize = 100_000;

/// What the noisy client does, as fast as the node lets it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Flood {
    Retained,
    LargeRetained,
    Subscriptions,
    Reconnects,
    LargeWills,
    WildcardReads,
    Plain,
    Nothing,
}

impl Flood {
    /// The quiet node is last, so that it is the base of the ratios.
    pub(crate) const ALL: [Self; 8] = [
        Self::Retained,
        Self::LargeRetained,
        Self::Subscriptions,
        Self::Reconnects,
        Self::LargeWills,
        Self::WildcardReads,
        Self::Plain,
        Self::Nothing,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Retained => "retained QoS 0, 100 bytes",
            Self::LargeRetained => "retained QoS 0, 256 KiB",
            Self::Subscriptions => "SUBSCRIBE and UNSUBSCRIBE",
            Self::Reconnects => "reconnects",
            Self::LargeWills => "reconnects with a will of 60 kB",
            Self::WildcardReads => "wildcard reads of 100,000 retained topics",
            Self::Plain => "QoS 0, not retained",
            Self::Nothing => "no flood",
        }
    }

    /// What it sends again and again on one connection.
    fn burst(self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in 1..=50 {
            let topic = format!("noise/{number}");
            match self {
                Self::Retained => wire::publish(&mut out, V311, &topic, (0, true), 0, &[0; 100]),
                Self::LargeRetained => {
                    wire::publish(&mut out, V311, &topic, (0, true), 0, &vec![0; 256 << 10])
                }
                Self::Plain => wire::publish(&mut out, V311, &topic, (0, false), 0, &[0; 100]),
                Self::WildcardReads => {
                    wire::subscribe(&mut out, V311, number, &["+/+/none".to_owned()], 0)
                }
                Self::Subscriptions => {
                    wire::subscribe(&mut out, V311, number, std::slice::from_ref(&topic), 1);
                    wire::unsubscribe_v311(&mut out, number + 100, &topic);
                }
                Self::Reconnects | Self::LargeWills | Self::Nothing => {}
            }
        }
        out
    }

    fn play(self, address: SocketAddr, is_done: &AtomicBool) -> anyhow::Result<()> {
        let (burst, goes_on) = (self.burst(), || !is_done.load(Ordering::Relaxed));
        if let Self::Reconnects | Self::LargeWills = self {
            let mut hello = Vec::new();
            match self {
                Self::LargeWills => {
                    wire::connect_with_will_v311(&mut hello, "noisy", &vec![0; 60_000])
                }
                _ => wire::connect(&mut hello, V311, "noisy", true, None),
            }
            while goes_on() {
                // A refusal does not stop it.
                let _ = open(address, &hello);
            }
        } else if !burst.is_empty() {
            let mut stream = connect(address, "noisy")?;
            let mut answers = stream.try_clone()?;
            answers.set_read_timeout(None)?;
            std::thread::spawn(move || std::io::copy(&mut answers, &mut std::io::sink()));
            while goes_on() {
                stream.write_all(&burst)?;
            }
            stream.shutdown(Shutdown::Both)?;
        }
        Ok(())
    }
}

fn open(address: SocketAddr, hello: &[u8]) -> anyhow::Result<TcpStream> {
    let (mut stream, mut connack) = (TcpStream::connect(address)?, [0; 4]);
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(hello)?;
    stream.read_exact(&mut connack)?;
    ensure!(connack[3] == 0, "CONNACK {}", connack[3]);
    Ok(stream)
}

/// With a persistent session, whose changes go through Raft.
fn connect(address: SocketAddr, client_id: &str) -> anyhow::Result<TcpStream> {
    let mut hello = Vec::new();
    wire::connect(&mut hello, V311, client_id, true, None);
    open(address, &hello)
}

fn retain(stream: &mut TcpStream, topic: &str) -> anyhow::Result<()> {
    let mut out = Vec::new();
    wire::publish(&mut out, V311, topic, (1, true), 1, b"open");
    stream.write_all(&out)?;
    Ok(stream.read_exact(&mut [0; 4])?)
}

fn store_topics(address: SocketAddr) -> anyhow::Result<()> {
    let (mut writer, mut out) = (connect(address, "writer")?, Vec::new());
    (0..STORED_TOPICS).for_each(|number| {
        wire::publish(&mut out, V311, &format!("device/{number}/state"), (0, true), 0, b"on")
    });
    writer.set_read_timeout(None)?;
    writer.write_all(&out)?;
    retain(&mut writer, "stored")
}

/// The milliseconds of each connect, and of the retained QoS 1 publish after it.
fn probe(address: SocketAddr, length: Duration) -> anyhow::Result<[Vec<f64>; 2]> {
    let (end, mut times) = (Instant::now() + length, [Vec::new(), Vec::new()]);
    while Instant::now() < end {
        let began = Instant::now();
        let mut stream = connect(address, &format!("other-{}", times[0].len() % 100))?;
        let connected = Instant::now();
        retain(&mut stream, "state/door")?;
        times[0].push((connected - began).as_secs_f64() * 1e3);
        times[1].push(connected.elapsed().as_secs_f64() * 1e3);
        std::thread::sleep(PROBE_PAUSE);
    }
    times.iter_mut().for_each(|all| all.sort_by(f64::total_cmp));
    Ok(times)
}

pub(crate) fn run(binary: &str, flood: Flood, length: Duration) -> anyhow::Result<Numbers> {
    let fleet = Fleet::start_at(binary, "bench-a", 3, Ipv4Addr::LOCALHOST.into())?;
    let (address, is_done) = (fleet.mqtt()[0], AtomicBool::new(false));
    if let Flood::WildcardReads = flood {
        store_topics(address)?;
    }
    let megabytes = || anyhow::Ok(fleet.memory_of(0)? as f64 / 1e6);
    let measure = || {
        std::thread::sleep(LEAD);
        anyhow::Ok((megabytes()?, probe(address, length)?, megabytes()?))
    };
    let (before, [connects, publishes], after) = std::thread::scope(|scope| {
        let noisy = scope.spawn(|| flood.play(address, &is_done));
        let measured = measure();
        is_done.store(true, Ordering::Relaxed);
        noisy.join().expect("the flood does not panic").and(measured)
    })?;
    let p99 = |times: &[f64]| times[times.len() * 99 / 100];
    Ok(vec![
        ("connect p99 ms", p99(&connects)),
        ("publish p99 ms", p99(&publishes)),
        ("MB at first", before),
        ("MB at last", after),
    ])
}
