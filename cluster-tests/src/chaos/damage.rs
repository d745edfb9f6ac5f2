//! Damages the files of a stopped node: a torn final write (N8), loss of unsynced data as in a
//! power failure (N12), or a flipped byte in the middle of a file (N13).

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// The partial record that an interrupted write leaves after the last complete record.
const TORN: &[u8] = &[0x53, 0x00, 0xff, 0x17, 0x2a];

/// Appends a partial record to the newest session journal, as a kill during a write would. Complete
/// records are untouched, so no message may be lost.
///
/// # Errors
/// If there is no journal, or it cannot be written.
pub(crate) fn torn_tail(data: &Path) -> anyhow::Result<String> {
    let mut files = Vec::new();
    segments(data, &mut files)?;
    let newest = files.into_iter().max_by_key(|path| {
        fs::metadata(path).and_then(|m| m.modified()).unwrap_or(std::time::UNIX_EPOCH)
    });
    let path = newest.with_context(|| format!("no journal in {}", data.display()))?;
    OpenOptions::new().append(true).open(&path)?.write_all(TORN)?;
    Ok(path.display().to_string())
}

/// Truncates each segment file to its last synced length, which the node records in a `.synced`
/// file next to it (fail point `disk::synced`). A segment without that file keeps only its header.
///
/// # Errors
/// If there is no segment file, or one cannot be truncated.
pub fn power_loss(data: &Path) -> anyhow::Result<()> {
    /// Length of a segment file's header, which is synced before the file gets its final name.
    const HEADER: u64 = 32;
    let mut files = Vec::new();
    segments(data, &mut files)?;
    anyhow::ensure!(!files.is_empty(), "no file in {}", data.display());
    for path in files {
        let synced = fs::read_to_string(path.with_extension("synced"));
        let end = synced.ok().and_then(|text| text.parse().ok()).unwrap_or(HEADER);
        let file = OpenOptions::new().write(true).open(&path)?;
        if file.metadata()?.len() > end {
            file.set_len(end)?;
        }
    }
    Ok(())
}

/// A file with one corrupted byte, together with its original content.
pub(crate) struct Damaged {
    pub(crate) path: PathBuf,
    original: Vec<u8>,
}

impl Damaged {
    /// Restores the original content of the file, as from a backup.
    ///
    /// # Errors
    /// If the file has changed since it was corrupted, or cannot be written.
    pub(crate) fn repair(self) -> anyhow::Result<()> {
        let found = fs::read(&self.path)?;
        let changed = found.iter().zip(&self.original).filter(|(a, b)| a != b).count();
        anyhow::ensure!(
            changed == 1 && found.len() == self.original.len(),
            "{} was changed by the node that refused it",
            self.path.display()
        );
        Ok(fs::write(&self.path, self.original)?)
    }
}

/// Flips a byte in the first record of the oldest Raft log file, so the damage is not at the tail.
///
/// # Errors
/// If the Raft log has no file or no records.
pub(crate) fn in_the_raft_log(data: &Path) -> anyhow::Result<Damaged> {
    const OFFSET: usize = 60;
    let mut files = Vec::new();
    segments(&data.join("raft/raft/log"), &mut files)?;
    let path = files.into_iter().min().context("the Raft log has no file")?;
    let original = fs::read(&path)?;
    let mut damaged = original.clone();
    *damaged.get_mut(OFFSET).context("the Raft log has no records")? ^= 0xff;
    fs::write(&path, damaged)?;
    Ok(Damaged { path, original })
}

fn segments(dir: &Path, found: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            segments(&path, found)?;
        } else if path.extension().is_some_and(|ending| ending == "seg") {
            found.push(path);
        }
    }
    Ok(())
}
