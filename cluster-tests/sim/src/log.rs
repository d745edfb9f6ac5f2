//! The log of a run, with the simulated time and the machine in each line.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::machines;

/// Part of the warning with which a node gives up waiting for a link backlog.
const STALLED: &str = "later messages no longer wait for it";
const BUFFER_BYTES: usize = 1 << 16;

static HAS_STALLED: AtomicBool = AtomicBool::new(false);
static FILE: Mutex<Option<BufWriter<File>>> = Mutex::new(None);

/// Whether a node has warned that it lets messages overtake a link backlog.
pub(crate) fn has_stalled() -> bool {
    HAS_STALLED.load(Ordering::Relaxed)
}

struct Lines;

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if str::from_utf8(line).is_ok_and(|it| it.contains(STALLED)) {
            HAS_STALLED.store(true, Ordering::Relaxed);
        }
        FILE.lock().iter_mut().try_for_each(|file| file.write_all(line)).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn flush() {
    FILE.lock().iter_mut().for_each(|file| drop(file.flush()));
}

/// Starts to log into `file`. `RUST_LOG` adds further targets.
pub(crate) fn start(file: File) {
    *FILE.lock() = Some(BufWriter::with_capacity(BUFFER_BYTES, file));
    let prefix: fn(&mut Writer<'_>) -> std::fmt::Result = |out| {
        let Some(time) = turmoil::sim_elapsed() else { return Ok(()) };
        let machine = machines::current().map_or("--".to_owned(), machines::name);
        write!(out, "{:8.3} {machine}", time.as_secs_f64())
    };
    let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_target(false);
    let targets =
        Targets::new().with_target("spanmq", Level::INFO).with_target("spanmq_sim", Level::DEBUG);
    let targets = targets.with_target("spanmq_linking::marks", Level::DEBUG);
    let further = std::env::var("RUST_LOG").ok().and_then(|it| it.parse::<Targets>().ok());
    let targets = targets.with_targets(further.into_iter().flatten());
    let lines = lines.with_timer(prefix).with_writer(|| Lines);
    tracing_subscriber::registry().with(lines).with(targets).init();
}
