//! Where log lines go: standard error, through a thread of their own. A thread that says something
//! never waits for whoever reads it, nor for the disk behind: a file system that is busy with other
//! writers may hold a write back for many seconds.

use std::time::Duration;

use parking_lot::Mutex;
use spanmq_config::{Config, LogFormatter, LogLevel};
use spanmq_supervisor::Supervisor;
use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{
    Layer as _,
    filter::{LevelFilter, ParseError, Targets},
    layer::SubscriberExt as _,
    reload,
    util::SubscriberInitExt as _,
};

/// Lines that may wait; more are lost, and their number is told.
const LINES_WAITING_MAX: usize = 32_768;
/// How often it is looked whether lines were lost.
const POLL_PERIOD: Duration = Duration::from_secs(10);

/// Writes the lines, as long as it is here.
static WRITER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Writes what waits. For whoever ends the process at once; later lines are lost.
pub(crate) fn finish() {
    drop(WRITER.lock().take());
}

/// While it lives, the log is written; its end writes what waits.
#[derive(Default)]
pub(crate) struct Log {
    lost: Option<ErrorCounter>,
}

impl Drop for Log {
    fn drop(&mut self) {
        finish();
    }
}

impl Log {
    /// Also gives what changes the level later.
    pub(crate) fn start(config: &Config) -> (Self, SetLevel) {
        let console = &config.log.console;
        if !console.enable {
            return (Self::default(), Box::new(|_| {}));
        }
        let (lines, writer) = NonBlockingBuilder::default()
            .buffered_lines_limit(LINES_WAITING_MAX)
            .lossy(true)
            .thread_name("log")
            .finish(std::io::stderr());
        let lost = lines.error_counter();
        let (level, handle) = reload::Layer::new(filter(config));
        let lines = tracing_subscriber::fmt::layer()
            .with_writer(lines)
            .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()));
        let lines = match console.formatter {
            LogFormatter::Text => lines.boxed(),
            LogFormatter::Json => lines.json().boxed(),
        };
        // A second subscriber (in tests) is refused and harmless; without one there is no level to set.
        let _ = tracing_subscriber::registry().with(level).with(lines).try_init();
        if let Some(Err(error)) = asked() {
            tracing::warn!(%error, "RUST_LOG is not a list of target=level and is ignored");
        }
        let set_level = Box::new(move |config: &Config| drop(handle.reload(filter(config))));
        *WRITER.lock() = Some(writer);
        (Self { lost: Some(lost) }, set_level)
    }

    /// Says when lines were lost.
    pub(crate) fn watch(&self, runtime: &tokio::runtime::Handle) {
        let Some(lost) = self.lost.clone() else { return };
        Supervisor::new(runtime.clone()).spawn("lost log lines", move || {
            let lost = lost.clone();
            async move {
                let mut told = 0;
                loop {
                    tokio::time::sleep(POLL_PERIOD).await;
                    let lines = lost.dropped_lines();
                    if lines > told {
                        tracing::warn!(
                            lines = lines - told,
                            "log lines were lost: whatever takes standard error is too slow"
                        );
                        told = lines;
                    }
                }
            }
        });
    }
}

/// What `RUST_LOG` says.
fn asked() -> Option<Result<Targets, ParseError>> {
    std::env::var("RUST_LOG").ok().map(|levels| levels.parse())
}

fn filter(config: &Config) -> Targets {
    if let Some(Ok(asked)) = asked() {
        return asked;
    }
    let level = match config.log.console.level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    // The libraries below us report what we handle and log ourselves.
    let quiet = ["ntex", "ntex_io", "actix_server", "mio"];
    Targets::new()
        .with_default(level)
        .with_target("openraft", LevelFilter::OFF)
        .with_target("krafka", LevelFilter::OFF)
        .with_targets(quiet.map(|library| (library, LevelFilter::WARN)))
}

/// Changes what is logged.
pub(crate) type SetLevel = Box<dyn Fn(&Config) + Send>;
