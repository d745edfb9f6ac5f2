//! N10: sets a node's wall clock through a file that libfaketime reads. The monotonic clock is
//! unaffected, as when an administrator or a time server sets the time.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// The paths of libfaketime on Debian and its derivatives, Fedora and Arch.
const LIBRARY_PATHS: [&str; 5] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
    "/usr/local/lib/faketime/libfaketimeMT.so.1",
];

/// The path of libfaketime, if it is installed.
#[must_use]
pub fn library() -> Option<&'static str> {
    LIBRARY_PATHS.into_iter().find(|path| Path::new(path).is_file())
}

/// The environment variables that a node needs at startup so that its clock can be set later.
pub(super) fn environment(dir: &Path) -> anyhow::Result<Vec<(String, String)>> {
    let library = library().context(
        "this plan sets clocks (N10), which needs libfaketime; install it (`apt-get install libfaketime`)",
    )?;
    set(dir, 0)?;
    let variables = [
        ("LD_PRELOAD", library.to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", file(dir).display().to_string()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        // libfaketime rereads the file at this interval, in seconds.
        ("FAKETIME_CACHE_DURATION", "1".to_owned()),
    ];
    Ok(variables.map(|(name, value)| (name.to_owned(), value)).to_vec())
}

/// Sets the wall clock of the node in `dir` to `ahead_s` seconds ahead of the real time.
pub(super) fn set(dir: &Path, ahead_s: i64) -> anyhow::Result<()> {
    let path = file(dir);
    fs::write(&path, format!("{ahead_s:+}s\n"))
        .with_context(|| format!("cannot set the clock in {}", path.display()))
}

fn file(dir: &Path) -> PathBuf {
    dir.join("clock")
}
