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
///
/// # Errors
/// When libfaketime is missing, or `dir` cannot be written.
pub fn environment(dir: &Path) -> anyhow::Result<Vec<(String, String)>> {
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
///
/// # Errors
/// When `dir` cannot be written.
pub fn set(dir: &Path, ahead_s: i64) -> anyhow::Result<()> {
    let path = file(dir);
    fs::write(&path, format!("{ahead_s:+}s\n"))
        .with_context(|| format!("cannot set the clock in {}", path.display()))
}

/// Makes the stopped node in `dir` believe that its machine has booted since, with this clock.
pub(super) fn reboot(dir: &Path, ahead_s: i64) -> anyhow::Result<()> {
    let checkpoint = dir.join("data/clock");
    if let Ok(text) = fs::read_to_string(&checkpoint) {
        let boot_id = text.split(' ').nth(1).context("the checkpoint has no boot ID")?;
        fs::write(checkpoint, text.replace(boot_id, "earlier"))?;
    }
    set(dir, ahead_s)
}

fn file(dir: &Path) -> PathBuf {
    dir.join("clock")
}
