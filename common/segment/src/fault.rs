//! Disk fault injection for tests and fail points (N11).

use std::{io, path::Path, sync::Arc};

/// The failure to inject into a write.
#[derive(Debug)]
pub enum WriteFault {
    /// The write fails with this error, and nothing is written.
    Fail(io::Error),
    /// A short write: this many bytes are written, then the write fails with the error.
    Short(usize, io::Error),
}

/// Fault injection hooks, called around each access to a segment file. The default methods inject
/// no faults.
pub trait Faults: Send + Sync + 'static {
    /// Called before `bytes` bytes are written to `file`. Returns the fault to inject, if any.
    fn on_write(&self, file: &Path, bytes: usize) -> Option<WriteFault> {
        let _ = (file, bytes);
        None
    }
    /// Called before `file` is synced. Returns the error to inject, if any.
    fn on_sync(&self, file: &Path) -> Option<io::Error> {
        let _ = file;
        None
    }
    /// Called after a sync: the first `end` bytes of `file` are durable.
    fn on_synced(&self, file: &Path, end: u64) {
        let _ = (file, end);
    }
    /// Called before `file` is truncated, including the rollback of a failed write. Returns the
    /// error to inject, if any.
    fn on_truncate(&self, file: &Path) -> Option<io::Error> {
        let _ = file;
        None
    }
    /// Called before a record is read from `file`. Returns the error to inject, if any.
    fn on_read(&self, file: &Path) -> Option<io::Error> {
        let _ = file;
        None
    }
}

/// Injects no faults.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFaults;

impl Faults for NoFaults {}

/// The fault injector for logs that are opened without one. It injects nothing, except in test
/// builds, where it obeys the fail points.
#[must_use]
#[cfg(not(feature = "testing"))]
pub fn default_faults() -> Arc<dyn Faults> {
    Arc::new(NoFaults)
}

/// The fault injector for logs that are opened without one. In this test build it obeys the fail
/// points, unless [`set_default_faults`] has replaced it.
#[must_use]
#[cfg(feature = "testing")]
pub fn default_faults() -> Arc<dyn Faults> {
    DEFAULT.get_or_init(|| Arc::new(points::FailPoints)).clone()
}

/// Replaces [`default_faults`] for this process.
///
/// # Panics
/// If a log has been opened already.
#[cfg(feature = "testing")]
pub fn set_default_faults(faults: impl Faults) {
    assert!(DEFAULT.set(Arc::new(faults)).is_ok(), "the default faults are in use already");
}

#[cfg(feature = "testing")]
static DEFAULT: std::sync::OnceLock<Arc<dyn Faults>> = std::sync::OnceLock::new();

#[cfg(feature = "testing")]
mod points {
    use super::{Faults, Path, WriteFault, io};

    /// Injects faults into a running node through the fail points `disk::write` and `disk::sync`:
    /// `return(full)`, `return(broken)`, `return(short)`, `sleep(ms)`. With `disk::synced` on, the
    /// file `X.synced` records how many bytes of `X.seg` are durable, so that a test can simulate a
    /// power loss (N12).
    pub(super) struct FailPoints;

    impl Faults for FailPoints {
        fn on_write(&self, _: &Path, bytes: usize) -> Option<WriteFault> {
            fail::fail_point!("disk::write", |what| Some(match what.as_deref() {
                Some("short") => WriteFault::Short(bytes / 2, error(None)),
                what => WriteFault::Fail(error(what)),
            }));
            None
        }

        fn on_sync(&self, _: &Path) -> Option<io::Error> {
            fail::fail_point!("disk::sync", |what| Some(error(what.as_deref())));
            None
        }

        fn on_synced(&self, file: &Path, end: u64) {
            fail::fail_point!("disk::synced", |_| {
                // Write a temporary file and rename it, so that a kill leaves no empty `.synced`
                // file.
                let (new, target) =
                    (file.with_extension("synced-new"), file.with_extension("synced"));
                let written = std::fs::write(&new, end.to_string());
                if let Err(error) = written.and_then(|()| std::fs::rename(&new, &target)) {
                    tracing::error!(%error, "cannot record the synced length of a segment");
                }
            });
        }
    }

    fn error(what: Option<&str>) -> io::Error {
        match what {
            Some("broken") => io::Error::other("the fail point breaks the disk"),
            _ => io::ErrorKind::StorageFull.into(),
        }
    }
}
