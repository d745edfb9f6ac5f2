//! noisy: the latency that other clients see while one client floods their node, for each kind of
//! flood.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::fleet::Fleet;
use crate::report::Numbers;
use crate::wire::{self, Version::V311};

const PROBE_PAUSE: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long the flood runs before the measurement starts, so that it has filled the node's queues.
const WARM_UP: Duration = Duration::from_secs(2);
const STORED_TOPICS: usize = 100_000;

/// The kind of traffic that the noisy client sends, as fast as the node accepts it.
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
    /// All kinds of flood. `Nothing` is last, because the last row of the result table is the
    /// baseline for the ratios.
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

    /// The packets that this flood sends repeatedly on one connection.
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
        let (burst, is_running) = (self.burst(), || !is_done.load(Ordering::Relaxed));
        if let Self::Reconnects | Self::LargeWills = self {
            let mut packet = Vec::new();
            match self {
                Self::LargeWills => {
                    wire::connect_with_will_v311(&mut packet, "noisy", &vec![0; 60_000])
                }
                _ => wire::connect(&mut packet, V311, "noisy", true, None),
            }
            while is_running() {
                // Keep reconnecting even if the node refuses the connection.
                let _ = open(address, &packet);
            }
        } else if !burst.is_empty() {
            let mut stream = connect(address, "noisy")?;
            let mut answers = stream.try_clone()?;
            answers.set_read_timeout(None)?;
            std::thread::spawn(move || std::io::copy(&mut answers, &mut std::io::sink()));
            while is_running() {
                stream.write_all(&burst)?;
            }
            stream.shutdown(Shutdown::Both)?;
        }
        Ok(())
    }
}

fn open(address: SocketAddr, packet: &[u8]) -> anyhow::Result<TcpStream> {
    let (mut stream, mut connack) = (TcpStream::connect(address)?, [0; 4]);
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(packet)?;
    stream.read_exact(&mut connack)?;
    ensure!(connack[3] == 0, "CONNACK {}", connack[3]);
    Ok(stream)
}

/// Connects with a persistent session, whose changes go through Raft.
fn connect(address: SocketAddr, client_id: &str) -> anyhow::Result<TcpStream> {
    let mut packet = Vec::new();
    wire::connect(&mut packet, V311, client_id, true, None);
    open(address, &packet)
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

/// Returns the sorted latencies in ms of the connects, and of the retained QoS 1 publish after
/// each.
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
        std::thread::sleep(WARM_UP);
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
