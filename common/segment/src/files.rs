//! File and directory helpers: owner-only permissions, and durable creation and renaming.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use crate::fault::{Faults, WriteFault, default_faults};
use crate::{SegmentError, error::is_no_space};

/// Creates `dir` and its parents with mode 0700 (A8). An existing directory is left unchanged.
///
/// # Errors
/// [`SegmentError::Io`] with the directory's name.
pub fn create_private_dir(dir: &Path) -> Result<(), SegmentError> {
    if dir.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io_error("create", dir))?;
    dir.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), sync_dir)
}

/// Syncs `dir`, which makes its directory entries durable.
///
/// # Errors
/// [`SegmentError::Io`] with the directory's name.
pub fn sync_dir(dir: &Path) -> Result<(), SegmentError> {
    File::open(dir).and_then(|file| file.sync_all()).map_err(io_error("sync", dir))
}

/// Atomically replaces the content of `file` (mode 0600) with `bytes`. After a crash the file has
/// either the old or the new content. The new content is durable once this returns.
///
/// # Errors
/// [`SegmentError::Io`]; the file then keeps its old content.
pub fn replace_file(file: &Path, bytes: &[u8]) -> Result<(), SegmentError> {
    let temporary = with_suffix(file, "tmp");
    let written = create_private(&temporary).and_then(|mut out| {
        out.write_all(bytes)?;
        out.sync_all()
    });
    if let Err(source) = written {
        // Best-effort cleanup to free the space; the write error is the one to report.
        let _ = fs::remove_file(&temporary);
        return Err(io_error("write", &temporary)(source));
    }
    fs::rename(&temporary, file).map_err(io_error("rename a temporary file to", file))?;
    file.parent().map_or(Ok(()), sync_dir)
}

/// Writes one page to `file`, syncs it and removes the file, so that the caller can time the disk.
///
/// # Errors
/// The write or the sync has failed.
pub fn probe_disk(file: &Path) -> io::Result<()> {
    let (out, faults) = (create_private(file)?, default_faults());
    let synced = write_at(&out, file, &[1; 4_096], 0, &*faults)
        .and_then(|()| sync(&out, file, &*faults, Extent::Data));
    synced.and(fs::remove_file(file))
}

/// `file` with `.suffix` appended to its name.
pub(crate) fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    PathBuf::from(name)
}

/// Returns a closure that wraps an I/O error with the file name and the attempted action.
pub(crate) fn io_error<'a>(
    action: &'static str,
    file: &'a Path,
) -> impl FnOnce(io::Error) -> SegmentError + 'a {
    move |source| SegmentError::Io { action, file: file.to_owned(), source }
}

fn create_private(file: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(file)
}

/// Durably creates a file with `content`, and returns its handle.
pub(crate) fn create_durably(
    file: &Path,
    content: &[u8],
    faults: &dyn Faults,
) -> Result<File, SegmentError> {
    let temporary = with_suffix(file, "tmp");
    let made = (|| {
        let out = create_private(&temporary)?;
        write_at(&out, &temporary, content, 0, faults)?;
        sync(&out, &temporary, faults, Extent::All)?;
        Ok(out)
    })();
    let out = made.map_err(|source| {
        let _ = fs::remove_file(&temporary);
        io_error("create", file)(source)
    })?;
    fs::rename(&temporary, file).map_err(io_error("rename a temporary file to", file))?;
    file.parent().map_or(Ok(()), sync_dir)?;
    Ok(out)
}

pub(crate) fn open_segment(file: &Path) -> Result<File, SegmentError> {
    OpenOptions::new().read(true).write(true).open(file).map_err(io_error("open", file))
}

/// Writes all of `bytes` at `offset`, with one `write(2)` unless the kernel does a short write.
pub(crate) fn write_at(
    out: &File,
    file: &Path,
    bytes: &[u8],
    offset: u64,
    faults: &dyn Faults,
) -> io::Result<()> {
    match faults.on_write(file, bytes.len()) {
        None => out.write_all_at(bytes, offset)?,
        Some(WriteFault::Fail(error)) => return Err(error),
        Some(WriteFault::Short(count, error)) => {
            out.write_all_at(bytes.get(..count).unwrap_or(bytes), offset)?;
            return Err(error);
        }
    }
    // Fail if the file was unlinked: its data would be lost when the process exits.
    match link_count(out)? {
        0 => Err(io::Error::new(io::ErrorKind::NotFound, "the file was deleted")),
        _ => Ok(()),
    }
}

/// Number of hard links to `file`.
///
/// On Linux only the link count is requested. Reading a file's timestamps makes the next write
/// record fine-grained timestamps, which makes the following sync a third slower.
fn link_count(file: &File) -> io::Result<u64> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, StatxFlags, statx};
        if let Ok(found) = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::NLINK)
            && found.stx_mask & StatxFlags::NLINK.bits() != 0
        {
            return Ok(found.stx_nlink.into());
        }
    }
    Ok(file.metadata()?.nlink())
}

/// Selects between `fdatasync` and `fsync`.
#[derive(Clone, Copy)]
pub(crate) enum Extent {
    /// The data and the metadata needed to read it (`fdatasync`).
    Data,
    /// The data and all metadata (`fsync`). Used after creating or truncating a file.
    All,
}

static ON_FAILED_SYNC: OnceLock<fn(&Path, &io::Error)> = OnceLock::new();

/// From now on, calls `handler` when the sync of a log fails for another reason than lack of space.
/// Only the first call has an effect.
pub fn on_failed_sync(handler: fn(&Path, &io::Error)) {
    ON_FAILED_SYNC.get_or_init(|| handler);
}

pub(crate) fn sync(out: &File, file: &Path, faults: &dyn Faults, what: Extent) -> io::Result<()> {
    let synced = match (faults.on_sync(file), what) {
        (Some(error), _) => Err(error),
        (None, Extent::Data) => out.sync_data(),
        (None, Extent::All) => out.sync_all(),
    };
    if let (Err(error), Some(handler)) = (&synced, ON_FAILED_SYNC.get())
        && !is_no_space(error)
    {
        handler(file, error);
    }
    synced
}

pub(crate) fn shorten(out: &File, file: &Path, to: u64, faults: &dyn Faults) -> io::Result<()> {
    match faults.on_truncate(file) {
        Some(error) => Err(error),
        None => out.set_len(to),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    struct Failing(io::ErrorKind);

    impl Faults for Failing {
        fn on_sync(&self, _: &Path) -> Option<io::Error> {
            Some(self.0.into())
        }
    }

    #[test]
    fn failed_sync_calls_the_handler_unless_space_or_quota_has_run_out() {
        use io::ErrorKind::{Other, QuotaExceeded, StorageFull};
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        on_failed_sync(|file, _| _ = CALLS.fetch_add(usize::from(file == "own"), Ordering::SeqCst));
        let file = tempfile::tempfile().unwrap();
        for (kind, calls) in [(StorageFull, 0), (QuotaExceeded, 0), (Other, 1)] {
            assert!(sync(&file, Path::new("own"), &Failing(kind), Extent::Data).is_err());
            assert_eq!(CALLS.load(Ordering::SeqCst), calls, "{kind}");
        }
    }
}
