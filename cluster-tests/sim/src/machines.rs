//! The simulated machines, as the nodes see them: their connections, their clocks, and the state of their disks.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use spanmq_clock::NodeClocks;
use spanmq_host::{Connection, Simulator};
use spanmq_segment::{DiskSpace, DiskUsage, Faults, WriteFault};
use tokio::runtime::{self, Handle};
use turmoil::net::{TcpListener, TcpStream};

use crate::line::Line;
use crate::plan::Machine;

pub(crate) const MQTT_PORT: u16 = 1883;
/// A `--dev` node has a loopback address, so its port tells its machine: this number plus the index.
const FIRST_CLUSTER_PORT: u16 = 7000;
/// The same for the address at which links reach a machine's MQTT port.
const FIRST_LINK_PORT: u16 = 8000;
/// So small that journals have short files, and are cleaned during a run.
const RESERVE_BYTES: u64 = 4 << 20;
const DISK_BYTES: u64 = 1 << 30;
const SYN_RETRY: Duration = Duration::from_secs(1);
const MACHINES_MAX: usize = 9;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disk {
    Healthy,
    Low,
    Full,
    Slow,
    SteadilySlow,
}

#[derive(Clone, Copy)]
struct State {
    runtime: Option<runtime::Id>,
    disk: Disk,
    is_starved: bool,
    clocks: Option<&'static NodeClocks>,
}

static MACHINES: Mutex<[State; MACHINES_MAX]> = Mutex::new(
    [State { runtime: None, disk: Disk::Healthy, is_starved: false, clocks: None }; MACHINES_MAX],
);

static HAS_READ_ERRORS: AtomicBool = AtomicBool::new(false);

/// Makes the nodes of this process use the simulated machines.
pub(crate) fn install() {
    spanmq_clock::simulate(|| current().and_then(|machine| MACHINES.lock()[machine].clocks));
    spanmq_host::simulate(Machines);
    spanmq_segment::set_default_faults(Machines);
}

/// The name of a machine's host, and of the folder with its files.
pub(crate) fn name(machine: Machine) -> String {
    format!("n{machine}")
}

pub(crate) fn cluster_address(machine: Machine) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, FIRST_CLUSTER_PORT + machine as u16).into()
}

pub(crate) fn link_address(machine: Machine) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, FIRST_LINK_PORT + machine as u16).into()
}

/// Notes that the caller's runtime is that of `machine`, and gives it the clocks of a new process.
pub(crate) fn enter(machine: Machine) {
    let (clocks, state) =
        (&*Box::leak(Box::<NodeClocks>::default()), &mut MACHINES.lock()[machine]);
    let error_ms = state.clocks.map_or(0, |old| old.wall_error_ms.load(Ordering::Relaxed));
    clocks.wall_error_ms.store(error_ms, Ordering::Relaxed);
    (state.runtime, state.clocks) = (Some(Handle::current().id()), Some(clocks));
}

/// Sets a machine's wall clock forwards, or backwards if `by_ms` is negative.
pub(crate) fn set_clock(machine: Machine, by_ms: i64) {
    let mut machines = MACHINES.lock();
    let clocks = machines[machine].clocks.get_or_insert_with(|| Box::leak(Box::default()));
    clocks.wall_error_ms.fetch_add(by_ms, Ordering::Relaxed);
}

/// The machine on which the caller runs.
pub(crate) fn current() -> Option<Machine> {
    let runtime = Handle::try_current().ok()?.id();
    MACHINES.lock().iter().position(|it| it.runtime == Some(runtime))
}

pub(crate) fn set_disk(machine: Machine, disk: Disk) {
    MACHINES.lock()[machine].disk = disk;
}

/// Sets whether a disk that is low, full or slow also fails reads of journals and link buffers.
pub(crate) fn set_read_errors(has_them: bool) {
    HAS_READ_ERRORS.store(has_them, Ordering::Relaxed);
}

pub(crate) fn set_starved(machine: Machine, is_starved: bool) {
    MACHINES.lock()[machine].is_starved = is_starved;
}

fn disk(machine: Machine) -> Disk {
    MACHINES.lock()[machine].disk
}

pub(crate) fn disk_space(machine: Machine) -> DiskSpace {
    DiskSpace::new(Some(RESERVE_BYTES), move || {
        let free = match disk(machine) {
            Disk::Healthy | Disk::Slow | Disk::SteadilySlow => DISK_BYTES,
            Disk::Low => RESERVE_BYTES * 3 / 4,
            Disk::Full => 0,
        };
        Some(DiskUsage { capacity: DISK_BYTES, free })
    })
}

struct Machines;

impl Simulator for Machines {
    fn blocking_time(&self) -> Duration {
        let millis = match current().map(|machine| MACHINES.lock()[machine]) {
            Some(State { disk: Disk::Slow, .. }) => 20..1_500,
            Some(State { disk: Disk::SteadilySlow, .. }) => 1_000..1_300,
            Some(State { is_starved: true, .. }) => 0..400,
            _ => 0..3,
        };
        Duration::from_millis(rand::random_range(millis))
    }

    fn is_disk_full(&self) -> bool {
        current().map(disk) == Some(Disk::Full)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Connection>>> {
        let address = address.parse::<SocketAddr>();
        let connecting = async move {
            let port = address.map_err(io::Error::other)?.port();
            if let Some(machine) = port.checked_sub(FIRST_LINK_PORT) {
                let stream = TcpStream::connect((name(machine.into()), MQTT_PORT)).await?;
                return Ok(
                    Box::new(Line::new(stream, || current().is_some())) as Box<dyn Connection>
                );
            }
            Ok(Box::new(connect_to_member(port).await?) as Box<dyn Connection>)
        };
        connecting.boxed()
    }

    fn listen(&self, address: SocketAddr) -> BoxStream<'static, Box<dyn Connection>> {
        let accept = |listener: TcpListener| async {
            let (stream, _) = listener.accept().await.ok()?;
            Some((Box::new(stream) as Box<dyn Connection>, listener))
        };
        stream::once(listen(address.port())).flat_map(move |it| stream::unfold(it, accept)).boxed()
    }
}

/// Sends the SYN again while a broken path drops it. turmoil reports such a drop as a refusal, which would
/// tell the node that the member is down. Unlike a real refusal, it comes without any delay.
async fn connect_to_member(port: u16) -> io::Result<TcpStream> {
    loop {
        let mut attempt =
            pin!(TcpStream::connect((name((port - FIRST_CLUSTER_PORT).into()), port)));
        match attempt.as_mut().now_or_never() {
            None => return attempt.await,
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(_)) => tokio::time::sleep(SYN_RETRY).await,
        }
    }
}

pub(crate) async fn listen(port: u16) -> TcpListener {
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await.expect("each port is bound once")
}

impl Faults for Machines {
    fn on_write(&self, file: &Path, _: usize) -> Option<WriteFault> {
        // The writer of the Raft log would block the simulation until there is space.
        let is_raft = file.parent().is_some_and(|it| it.ends_with("raft/log"));
        (self.is_disk_full() && !is_raft)
            .then(|| WriteFault::Fail(io::ErrorKind::StorageFull.into()))
    }

    fn on_read(&self, file: &Path) -> Option<io::Error> {
        // A node ends if it cannot read its Raft log, or a peer's spool at its start.
        let is_retried = file.iter().any(|it| it == "sessions" || it == "homes" || it == "links");
        let is_faulty = || matches!(current().map(disk), Some(Disk::Low | Disk::Full | Disk::Slow));
        (HAS_READ_ERRORS.load(Ordering::Relaxed) && is_retried && is_faulty())
            .then(|| io::Error::other("the simulated disk fails reads"))
    }
}
