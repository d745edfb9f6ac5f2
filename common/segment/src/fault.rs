//! Where tests and fail points make the disk fail (N11).

use std::{io, path::Path, sync::Arc};

/// What happens to one write.
#[derive(Debug)]
pub enum WriteFault {
    /// Nothing is written.
    Fail(io::Error),
    /// This many bytes are written, then the error comes.
    Short(usize, io::Error),
}

/// Asked before each access to a segment file. The default answers let everything pass.
pub trait Faults: Send + Sync + 'static {
    /// Before `bytes` bytes are written to `file`.
    fn on_write(&self, file: &Path, bytes: usize) -> Option<WriteFault> {
        let _ = (file, bytes);
        None
    }
    /// Before `file` is synced.
    fn on_sync(&self, file: &Path) -> Option<io::Error> {
        let _ = file;
        None
    }
    /// The first `end` bytes of `file` survive a power loss from now on.
    fn on_synced(&self, file: &Path, end: u64) {
        let _ = (file, end);
    }
    /// Before `file` is shortened, also when a failed write is undone.
    fn on_truncate(&self, file: &Path) -> Option<io::Error> {
        let _ = file;
        None
    }
    /// Before a record is read from `file`.
    fn on_read(&self, file: &Path) -> Option<io::Error> {
        let _ = file;
        None
    }
}

/// The disk as it is.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFaults;

impl Faults for NoFaults {}

/// What befalls logs that are opened without faults of their own: nothing, but what the fail points
/// of a build for tests say.
#[must_use]
#[cfg(not(feature = "testing"))]
pub fn of_this_build() -> Arc<dyn Faults> {
    Arc::new(NoFaults)
}

/// As in other builds, with the fail points.
#[must_use]
#[cfg(feature = "testing")]
pub fn of_this_build() -> Arc<dyn Faults> {
    Arc::new(points::FailPoints)
}

#[cfg(feature = "testing")]
mod points {
    use super::{Faults, Path, WriteFault, io};

    /// The fail points `disk::write` and `disk::sync` of a node that runs: `return(full)`,
    /// `return(broken)`, `return(short)`, `sleep(ms)`. With `disk::synced` on, the file `X.synced`
    /// tells how much of `X.seg` survives a power loss, for whoever plays one (N12).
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
                // In one step: a node that is killed meanwhile must not leave an empty word.
                let (new, told) =
                    (file.with_extension("synced-new"), file.with_extension("synced"));
                let written = std::fs::write(&new, end.to_string());
                if let Err(error) = written.and_then(|()| std::fs::rename(&new, &told)) {
                    tracing::error!(%error, "what is synced cannot be told");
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
