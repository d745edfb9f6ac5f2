//! hs: clients connect with full TLS handshakes, disconnect, and reconnect with their session
//! tickets.

use std::time::{Duration, Instant};

use crate::broker::Broker;
use crate::process::Monitored as _;
use crate::report::Numbers;
use crate::wire::Version;

const CLIENTS: usize = 2_000;

/// Measures each handshake up to its CONNACK. Resumption figures are reported only if every client
/// resumed.
pub(crate) fn run(broker: &Broker, version: Version) -> anyhow::Result<Numbers> {
    let wave = |names: &[String]| -> anyhow::Result<(f64, f64, usize)> {
        // Give the broker time to close the connections of the previous wave.
        std::thread::sleep(Duration::from_millis(150));
        let mut net = broker.net()?;
        let (cpu, start) = (broker.cpu()?, Instant::now());
        net.connect(&[broker.address], version, names, 90, false)?;
        let (took, cpu) = (start.elapsed(), broker.cpu()?.saturating_sub(cpu));
        let count = names.len() as f64;
        Ok((count / took.as_secs_f64(), cpu.as_secs_f64() * 1e6 / count, net.resumed()))
    };
    broker.net()?.connect(&[broker.address], version, &["first".to_owned()], 1, false)?;
    let names: Vec<String> = (0..CLIENTS).map(|number| format!("bench-{number}")).collect();
    let (rate, cpu, resumed) = wave(&names)?;
    anyhow::ensure!(resumed == 0, "{resumed} new clients resumed a session");
    let mut numbers = vec![("rate", rate), ("cpu", cpu)];
    match wave(&names)? {
        (rate, cpu, CLIENTS) => numbers.extend([("resumed rate", rate), ("resumed cpu", cpu)]),
        (.., resumed) => eprintln!("  only {resumed} of {CLIENTS} sessions were resumed"),
    }
    Ok(numbers)
}
