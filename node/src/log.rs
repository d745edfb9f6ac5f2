//! Writes log lines to standard error through a dedicated thread. A thread that logs never waits
//! for the log's reader or for the disk: a busy file system can block a write for many seconds.

pub(crate) mod recent;

use std::time::Duration;

use parking_lot::Mutex;
use spanmq_config::{Config, LogFormatter, LogLevel};
use spanmq_supervisor::Supervisor;
use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{
    Layer,
    filter::{LevelFilter, ParseError, Targets},
    layer::SubscriberExt as _,
    registry::LookupSpan,
    reload,
    util::SubscriberInitExt as _,
};

/// Maximum number of buffered log lines. Further lines are dropped, and their count is logged.
const LINES_WAITING_MAX: usize = 32_768;
/// Interval between checks for dropped log lines.
const POLL_PERIOD: Duration = Duration::from_secs(10);

/// Keeps the log writer thread running. Dropping the guard flushes the buffered lines.
static WRITER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Flushes the buffered log lines. Call it right before exiting the process; later lines are lost.
pub(crate) fn finish() {
    drop(WRITER.lock().take());
}

/// Guard that keeps logging active. Dropping it flushes the buffered lines.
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
    /// Starts logging. Also returns a callback that changes the log level.
    pub(crate) fn start(config: &Config) -> (Self, SetLevel) {
        let console = &config.log.console;
        if !console.enable {
            let _ = tracing_subscriber::registry().with(recorder()).try_init();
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
        // Ignore the error if a tracing subscriber is already installed, as in tests. Changing the
        // log level then has no effect.
        let _ = tracing_subscriber::registry()
            .with(lines.with_filter(level))
            .with(recorder())
            .try_init();
        if let Some(Err(error)) = env_filter() {
            tracing::warn!(%error, "RUST_LOG is not a list of target=level and is ignored");
        }
        let set_level = Box::new(move |config: &Config| drop(handle.reload(filter(config))));
        *WRITER.lock() = Some(writer);
        (Self { lost: Some(lost) }, set_level)
    }

    /// Starts a task that warns about dropped log lines.
    pub(crate) fn watch(&self, runtime: &tokio::runtime::Handle) {
        let Some(lost) = self.lost.clone() else { return };
        Supervisor::new(runtime.clone()).spawn("lost log lines", move || {
            let lost = lost.clone();
            async move {
                let mut reported = 0;
                loop {
                    tokio::time::sleep(POLL_PERIOD).await;
                    let lines = lost.dropped_lines();
                    if lines > reported {
                        tracing::warn!(
                            lines = lines - reported,
                            "log lines were lost: the reader of standard error is too slow"
                        );
                        reported = lines;
                    }
                }
            }
        });
    }
}

/// Parses `RUST_LOG`, if it is set.
fn env_filter() -> Option<Result<Targets, ParseError>> {
    std::env::var("RUST_LOG").ok().map(|levels| levels.parse())
}

fn filter(config: &Config) -> Targets {
    if let Some(Ok(targets)) = env_filter() {
        return targets;
    }
    let level = match config.log.console.level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    at_level(level)
}

/// The layer that keeps recent warnings.
fn recorder<S: tracing::Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    recent::Recorder.with_filter(at_level(LevelFilter::WARN))
}

fn at_level(level: LevelFilter) -> Targets {
    // These libraries log errors that we already handle and log ourselves.
    let quiet = ["ntex", "ntex_io", "actix_server", "mio"];
    Targets::new()
        .with_default(level)
        .with_target("openraft", LevelFilter::OFF)
        .with_targets(quiet.map(|library| (library, LevelFilter::WARN)))
}

/// Callback that applies the log level of a reloaded configuration.
pub(crate) type SetLevel = Box<dyn Fn(&Config) + Send>;
