//! The emulated WAN of the lwan workloads: two network namespaces, "near" and "far", joined by a
//! virtual line with delay, packet loss and a rate limit.
//!
//! Each side has its own loopback address, so nodes can run with `--dev` as in the other workloads.

use std::env;
use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::sched::{CloneFlags, setns};
use tempfile::TempDir;

use crate::process::Process;

/// Minimum queue size of a rate-limited line: 16 full packets. The queue holds two round trips of
/// data if that is more.
const QUEUE_BYTES_MIN: u32 = 24_000;
const NEAR: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 213, 0, 1));
const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 213, 0, 2));
/// The environment variable that is set once this program runs in its own network namespace.
const INSIDE: &str = "SPANMQ_BENCH_NETNS";
const TOOLS: [(&str, &str); 6] = [
    ("unshare", "util-linux"),
    ("ip", "iproute2"),
    ("tc", "iproute2"),
    ("nft", "nftables"),
    ("vde_switch", "vde2"),
    ("wirefilter", "vde2"),
];

/// The far network namespace, and the ID of the process that keeps it alive.
static FAR_NAMESPACE: Mutex<Option<(File, u32)>> = Mutex::new(None);

/// The properties of the emulated line, which are the same in both directions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Line {
    /// The rate limit, including Ethernet and all other headers.
    pub(crate) kbit_per_s: Option<u32>,
    pub(crate) round_trip_ms: u32,
    /// On average, one in this many packets is dropped.
    pub(crate) loss_one_in: Option<u32>,
}

impl Line {
    pub(crate) const LONG_HAUL: Self =
        Self { kbit_per_s: None, round_trip_ms: 150, loss_one_in: Some(1_000) };
}

/// Both ends of the emulated WAN and the line between them. Dropping it tears them down.
pub(crate) struct Wan {
    pub(crate) near: IpAddr,
    pub(crate) far: IpAddr,
    _processes: Vec<Process>,
    _dir: TempDir,
}

/// Re-executes this program in a new network namespace, so that the host's network stays untouched.
/// Returns `Ok` only if it already runs there.
///
/// # Errors
/// When a tool is missing, or the user is not root.
pub(crate) fn enter() -> anyhow::Result<()> {
    if env::var_os(INSIDE).is_some() {
        return Ok(());
    }
    for (tool, package) in TOOLS {
        let found = Command::new("sh").args(["-c", "command -v \"$0\"", tool]).output()?;
        anyhow::ensure!(
            found.status.success(),
            "the lwan workloads need `{tool}` (Debian: {package})"
        );
    }
    anyhow::ensure!(
        nix::unistd::geteuid().is_root(),
        "the lwan workloads need root, for network namespaces"
    );
    let error = Command::new("unshare")
        .args(["--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""])
        .arg(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(INSIDE, "1")
        .exec();
    Err(error).context("the network namespace cannot be entered")
}

impl Wan {
    pub(crate) fn start(line: Line) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let at = |name: &str| dir.path().join(name);
        // Each helper process exits when its stdin closes, even if this program is killed.
        let keeper = Process::start("unshare --net cat", &at("keeper"))?;
        let pid = keeper.id();
        let mut processes = vec![keeper];
        wait_for(|| namespace_of(pid).is_some_and(|far| Some(far) != namespace_of(0)))?;
        for side in ["near", "far"] {
            let path = at(side);
            let command = format!("vde_switch -s {} -tap {side}0", path.display());
            processes.push(Process::start(&command, &at(&format!("{side}.log")))?);
            wait_for(|| path.join("ctl").exists())?;
        }
        run(&format!("ip link set far0 netns {pid}"))?;
        *lock() = Some((File::open(format!("/proc/{pid}/ns/net"))?, pid));
        configure("near0", NEAR, line)?;
        in_netns(FAR, || configure("far0", FAR, line))??;
        let (near, far) = (at("near"), at("far"));
        let delay_ms = line.round_trip_ms / 2;
        let wire = format!("wirefilter -v {}:{} -d {delay_ms}", near.display(), far.display());
        processes.push(Process::start(&wire, &at("wire"))?);
        Ok(Self { near: NEAR, far: FAR, _processes: processes, _dir: dir })
    }

    /// Sets the packet loss towards the "near" network namespace to one in `loss_one_in` packets.
    /// `Some(1)` silently drops every packet.
    pub(crate) fn set_loss(loss_one_in: Option<u32>) -> anyhow::Result<()> {
        filter("near0", loss_one_in)
    }

    /// The number of TCP connections that both sides have opened so far.
    pub(crate) fn connections_opened() -> anyhow::Result<u64> {
        let opened = |place| {
            let text = in_netns(place, || std::fs::read_to_string("/proc/thread-self/net/snmp"))??;
            let mut rows = text.lines().filter(|row| row.starts_with("Tcp:"));
            let (names, values) = rows.next().zip(rows.next()).context("no TCP counters")?;
            let mut counters = names.split(' ').zip(values.split(' '));
            let opened = counters.find(|(name, _)| *name == "ActiveOpens");
            anyhow::Ok(opened.context("no count of connections")?.1.parse::<u64>()?)
        };
        Ok(opened(NEAR)? + opened(FAR)?)
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        *lock() = None;
    }
}

fn lock() -> std::sync::MutexGuard<'static, Option<(File, u32)>> {
    FAR_NAMESPACE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` in the network namespace of the address `place`. Sockets that it opens stay in that
/// namespace.
pub(crate) fn in_netns<T>(place: IpAddr, work: impl FnOnce() -> T) -> anyhow::Result<T> {
    if place != FAR {
        return Ok(work());
    }
    let home = File::open("/proc/thread-self/ns/net")?;
    {
        let guard = lock();
        let (far, _) = guard.as_ref().context("the emulated WAN is not running")?;
        setns(far, CloneFlags::CLONE_NEWNET)?;
    }
    let result = work();
    setns(home, CloneFlags::CLONE_NEWNET)?;
    Ok(result)
}

/// The command line that starts `command` in the network namespace of the address `place`.
pub(crate) fn command_at(place: IpAddr, command: &str) -> String {
    match lock().as_ref().filter(|_| place == FAR) {
        Some((_, pid)) => format!("nsenter --net=/proc/{pid}/ns/net {command}"),
        None => command.to_owned(),
    }
}

/// Configures this end of the line in the calling thread's namespace. The kernel treats all of
/// 127.0.0.0/8 as local, so the local route is narrowed to send the other side's address over the
/// line.
fn configure(device: &str, address: IpAddr, line: Line) -> anyhow::Result<()> {
    run("ip link set lo up")?;
    std::fs::write(format!("/proc/sys/net/ipv4/conf/{device}/route_localnet"), "1")?;
    run(
        "ip route replace local 127.0.0.0/16 dev lo table local src 127.0.0.1 proto kernel scope host",
    )?;
    run("ip route flush table local exact 127.0.0.0/8")?;
    run(&format!("ip addr add {address}/24 dev {device}"))?;
    run(&format!("ip link set {device} up"))?;
    if let Some(rate) = line.kbit_per_s {
        let limit = (rate * line.round_trip_ms / 4).max(QUEUE_BYTES_MIN);
        // The token bucket holds one full packet, or 10 ms of traffic if that is more.
        let burst = (rate * 10 / 8).max(1_600);
        run(&format!(
            "tc qdisc add dev {device} root tbf rate {rate}kbit burst {burst} limit {limit}"
        ))?;
    }
    filter(device, line.loss_one_in)
}

/// Drops one in `loss_one_in` incoming packets on `device`, at random.
fn filter(device: &str, loss_one_in: Option<u32>) -> anyhow::Result<()> {
    let drop = loss_one_in.map(|of| format!("iifname {device} numgen random mod {of} < 1 drop"));
    let drop = drop.unwrap_or_default();
    let rules = format!(
        "table inet ocean\ndelete table inet ocean\ntable inet ocean {{\nchain loss {{\n\
         type filter hook input priority 0\n{drop}\n\
         }}\n}}\n"
    );
    let mut nft = Command::new("nft").args(["-f", "-"]).stdin(Stdio::piped()).spawn()?;
    nft.stdin.take().context("a pipe")?.write_all(rules.as_bytes())?;
    anyhow::ensure!(nft.wait()?.success(), "nft refuses the rules");
    Ok(())
}

fn run(command: &str) -> anyhow::Result<()> {
    let mut words = command.split_whitespace();
    let output = Command::new(words.next().context("a command")?).args(words).output()?;
    let message = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "`{command}`: {}", message.trim());
    Ok(())
}

/// The network namespace of process `pid`, or of this process if `pid` is 0.
fn namespace_of(pid: u32) -> Option<std::path::PathBuf> {
    let pid = if pid == 0 { "self".to_owned() } else { pid.to_string() };
    std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()
}

fn wait_for(mut is_ready: impl FnMut() -> bool) -> anyhow::Result<()> {
    let start = Instant::now();
    while !is_ready() {
        anyhow::ensure!(start.elapsed() < Duration::from_secs(10), "the WAN is not ready in 10 s");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
