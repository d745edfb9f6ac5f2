//! Copies and damages the data folder of a node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The folders with the copies of session journals.
const JOURNALS: [&str; 2] = ["sessions", "homes"];
/// A journal file keeps at least this much, which covers its header.
const KEPT_BYTES: u64 = 64;

/// The entries of a folder by name, because the order of the file system would change the run.
fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let listed = fs::read_dir(folder).into_iter().flatten();
    let mut paths = listed.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    spanmq_segment::create_private_dir(to).map_err(io::Error::other)?;
    for path in entries(from)? {
        let target = to.join(path.file_name().unwrap_or_default());
        if path.is_dir() {
            copy(&path, &target)?;
        } else {
            fs::copy(&path, &target)?;
        }
    }
    Ok(())
}

/// Replaces the journals in a data folder by those in `backup`, which need not exist.
pub(crate) fn restore_journals(data: &Path, backup: &Path) -> io::Result<()> {
    for name in JOURNALS {
        if data.join(name).exists() {
            fs::remove_dir_all(data.join(name))?;
        }
        if backup.join(name).exists() {
            copy(&backup.join(name), &data.join(name))?;
        }
    }
    Ok(())
}

/// The folders with the logs of all link buffers.
fn link_logs(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut logs = Vec::new();
    for link in entries(&data.join("links"))? {
        logs.extend(entries(&link.join("classes"))?);
        logs.extend(Some(link.join("buffer")).filter(|it| it.exists()));
    }
    Ok(logs)
}

pub(crate) fn remove_link_buffers(data: &Path) -> io::Result<()> {
    link_logs(data)?.iter().try_for_each(fs::remove_dir_all)
}

/// Makes the node believe that its machine has rebooted, by changing the boot ID that it has saved.
pub(crate) fn reboot(data: &Path) -> io::Result<()> {
    let file = data.join("clock");
    fs::read_to_string(&file).map_or(Ok(()), |text| fs::write(file, text.replacen(' ', " old-", 1)))
}

/// The sizes of files, by their paths within a data folder.
pub(crate) type Sizes = BTreeMap<PathBuf, u64>;

/// The newest file of each journal and link buffer in a data folder.
pub(crate) fn newest_files(data: &Path) -> io::Result<Sizes> {
    let ([first, others], mut sizes) = (JOURNALS.map(|name| data.join(name)), Sizes::new());
    for journal in &[entries(&others)?, vec![first], link_logs(data)?].concat() {
        let is_segment = |path: &PathBuf| path.extension().is_some_and(|it| it == "seg");
        if let Some(newest) = entries(journal)?.into_iter().rfind(is_segment) {
            let name = newest.strip_prefix(data).map_err(io::Error::other)?;
            sizes.insert(name.to_owned(), newest.metadata()?.len());
        }
    }
    Ok(sizes)
}

/// Cuts each of the [`newest_files`] at a random place, behind what a clean stop has `synced`.
pub(crate) fn cut_logs(data: &Path, synced: &Sizes) -> io::Result<()> {
    for (name, bytes) in newest_files(data)? {
        let least = synced.get(&name).map_or(KEPT_BYTES, |it| KEPT_BYTES.max(*it));
        let file = fs::OpenOptions::new().write(true).open(data.join(name))?;
        file.set_len(rand::random_range(bytes.min(least)..=bytes))?;
    }
    Ok(())
}
