//! lwan0, lwan1: a link's throughput over the emulated WAN, and the latency that it adds at a tenth
//! of the target rate.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use hdrhistogram::Histogram;

use crate::clients::{Clients, FILTER, ms};
use crate::pair::{Pair, Setup};
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::scenario::Shape;
use crate::wan;
use crate::wire::Version;
use crate::workload::shape;

/// Warm-up time: congestion control needs several round trips to reach full speed.
const WARM_UP: Duration = Duration::from_secs(5);
/// The number of plain TCP connections in the baseline, the same as a link uses.
const STREAMS: usize = 8;
/// The size on the wire of a message with a 64-byte payload.
const RECORD_BYTES: usize = 128;

pub(crate) fn run(
    workload: &str,
    setup: &Setup,
    version: Version,
    length: Duration,
) -> anyhow::Result<Numbers> {
    let (single, tenth) = if workload == "lwan0" { ("q0", 10_000.0) } else { ("q1", 2_000.0) };
    let shape = shape(single).context("q0 and q1 have a shape")?;
    let pair = Pair::start(setup, FILTER, false)?;

    let calm =
        Shape { publishers: 20, subscribers: 20, rate: Some(tenth), burst: 1, ..shape.clone() };
    let mut clients = Clients::connect(&pair.from, &pair.to, "bench", version, calm)?;
    clients.run(WARM_UP)?;
    let calm = clients.run(length)?;
    drop(clients);
    let path = path(pair.to.first().context("no subscriber address")?.ip(), tenth, length)?;

    // Allow 1,000 undelivered messages per publisher. Fewer would limit the throughput. Many more
    // could overflow the subscriber's queue, because messages held back by a packet loss arrive all
    // at once.
    let flood = Shape { window: 1_000, ..shape };
    let mut clients = Clients::connect(&pair.from, &pair.to, "bench", version, flood)?;
    clients.run(WARM_UP)?;
    let cpu = pair.cpu()?;
    let messages = clients.run(length)?;
    let cpu = pair.cpu()?.saturating_sub(cpu).as_secs_f64() * 1e6 / messages.delivered() as f64;
    Ok(vec![
        ("messages/s", messages.rate()),
        ("CPU µs each", cpu),
        ("a tenth: p50 ms", ms(&calm, 0.5)),
        ("p99 ms", ms(&calm, 0.99)),
        ("the path itself: p50 ms", path.value_at_quantile(0.5) as f64 / 1e3),
        ("p99 ms", path.value_at_quantile(0.99) as f64 / 1e3),
    ])
}

/// The baseline: latencies in µs for the same rate and size of records over plain TCP connections.
fn path(far: IpAddr, rate: f64, length: Duration) -> anyhow::Result<Histogram<u64>> {
    let listener = wan::in_netns(far, || TcpListener::bind((far, 0)))??;
    let start = Instant::now();
    let (mut streams, mut readers) = (Vec::new(), Vec::new());
    for _ in 0..STREAMS {
        let stream = TcpStream::connect(listener.local_addr()?)?;
        stream.set_nodelay(true)?;
        streams.push(stream);
        let (incoming, _) = listener.accept()?;
        readers.push(std::thread::spawn(move || read(incoming, start)));
    }
    let begun = start.elapsed();
    let mut record = [0; RECORD_BYTES];
    for number in 0_u64.. {
        let due = begun + Duration::from_secs_f64(number as f64 / rate);
        if due > begun + WARM_UP + length {
            break;
        }
        std::thread::sleep(due.saturating_sub(start.elapsed()));
        record[..8].copy_from_slice(&(due.as_micros() as u64).to_be_bytes());
        streams[usize::try_from(number)? % STREAMS].write_all(&record)?;
    }
    drop(streams);
    let mut all = Histogram::new_with_max(60_000_000, 3)?;
    for reader in readers {
        let waits = reader.join().ok().context("a reader has panicked")??;
        for (due, waited) in waits {
            if due > begun + WARM_UP {
                all.saturating_record(waited.as_micros() as u64);
            }
        }
    }
    Ok(all)
}

/// Returns each record's scheduled send time and its latency.
fn read(mut stream: TcpStream, start: Instant) -> std::io::Result<Vec<(Duration, Duration)>> {
    let (mut waits, mut record) = (Vec::new(), [0; RECORD_BYTES]);
    while stream.read_exact(&mut record).is_ok() {
        let due = record.first_chunk().map_or(0, |due| u64::from_be_bytes(*due));
        let due = Duration::from_micros(due);
        waits.push((due, start.elapsed().saturating_sub(due)));
    }
    Ok(waits)
}
