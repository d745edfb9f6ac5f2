//! The backup file format: a sequence of JSON documents. The first holds links, users, keys and
//! rules. Sessions and retained messages follow in chunks, so that they need not all be in memory at
//! once. The last document holds the number of messages, which reveals a truncated file.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::Exit;
use crate::terminal::escape;
use crate::terminal::failure::Failure;
use crate::terminal::table::items;

/// The version of the backup format that this build writes and reads.
pub(crate) const VERSION: u64 = 1;

const EXISTS: &str = "the file exists; use --force to overwrite it";

fn failed(path: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, format!("{}: {error}", path.display()))
}

/// A backup that is being written. The file gets its final name only when it is complete.
pub(crate) struct Writer<'a> {
    path: &'a Path,
    /// The temporary file (mode 0600) being written, or `None` when writing to standard output.
    file: Option<BufWriter<NamedTempFile>>,
}

impl<'a> Writer<'a> {
    pub(crate) fn create(path: &'a Path, replace: bool) -> Result<Self, Failure> {
        if path.as_os_str() == "-" {
            return Ok(Self { path, file: None });
        }
        if !replace && path.exists() {
            return Err(failed(path, EXISTS));
        }
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let file = NamedTempFile::new_in(folder.unwrap_or(Path::new(".")));
        let file = file.map_err(|error| failed(path, error))?;
        Ok(Self { path, file: Some(BufWriter::new(file)) })
    }

    pub(crate) fn add(&mut self, document: &Value) -> Result<(), Failure> {
        // Pretty-print only the first document, which people may read. The others are too long.
        let text = match document.get("version") {
            Some(_) => format!("{document:#}\n"),
            None => format!("{document}\n"),
        };
        let written = match &mut self.file {
            Some(file) => file.write_all(text.as_bytes()),
            None => io::stdout().write_all(escape::json(&text).as_bytes()),
        };
        written.map_err(|error| failed(self.path, error))
    }

    pub(crate) fn finish(self, messages: usize, replace: bool) -> Result<(), Failure> {
        let path = self.path;
        let mut writer = self;
        writer.add(&json!({ "end": messages }))?;
        let Some(file) = writer.file else { return Ok(()) };
        let file = file.into_inner().map_err(|error| failed(path, error.error()))?;
        file.as_file().sync_all().map_err(|error| failed(path, error))?;
        let kept = if replace { file.persist(path) } else { file.persist_noclobber(path) };
        kept.map(drop).map_err(|error| match error.error.kind() {
            io::ErrorKind::AlreadyExists => failed(path, EXISTS),
            _ => failed(path, error.error),
        })
    }
}

/// A backup file that has been verified to be complete.
#[derive(Debug)]
pub(crate) struct Backup {
    path: PathBuf,
    /// The first document: links, users, keys and rules.
    pub(crate) first: Value,
    /// The number of retained messages.
    pub(crate) messages: usize,
    /// The number of sessions. `None` for a backup of 0.5.0 or earlier.
    pub(crate) sessions: Option<usize>,
}

impl Backup {
    /// Opens a backup file and reads it through, to verify that it is complete.
    ///
    /// # Errors
    /// The file is not a backup in the supported format version, or is truncated.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let mut documents = read(path)?;
        let first = documents.next().transpose()?.unwrap_or_default();
        checked(&first).map_err(|failure| failure.while_doing(path.display()))?;
        let (mut messages, mut sessions, mut end) = (0, None, None);
        for document in documents {
            let document = document?;
            messages += items(&document["retained"]).len();
            if let Some(more) = document["sessions"].as_array() {
                *sessions.get_or_insert(0) += more.len();
            }
            end = document["end"].as_u64();
        }
        if end != u64::try_from(messages).ok() {
            return Err(failed(path, "the file is cut off; nothing was changed"));
        }
        Ok(Self { path: path.to_owned(), first, messages, sessions })
    }

    /// The documents after the first one, in file order. They hold sessions and retained messages.
    pub(crate) fn parts(&self) -> Result<impl Iterator<Item = Result<Value, Failure>>, Failure> {
        Ok(read(&self.path)?.skip(1))
    }
}

fn read(path: &Path) -> Result<impl Iterator<Item = Result<Value, Failure>>, Failure> {
    let file = File::open(path).map_err(|error| failed(path, error))?;
    let documents = serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter();
    let path = path.to_owned();
    Ok(documents.map(move |document| {
        document.map_err(|error: serde_json::Error| {
            let place = format!("line {}, column {}", error.line(), error.column());
            failed(&path, format!("{place}: invalid JSON, or the file is cut off"))
        })
    }))
}

fn checked(document: &Value) -> Result<(), Failure> {
    match document["version"].as_u64() {
        Some(VERSION) if document["links"].is_array() && document["records"].is_array() => Ok(()),
        Some(other) if other != VERSION => {
            let what = format!("the backup has version {other}; this build reads {VERSION}");
            Err(Failure::new(Exit::Failed, what))
        }
        _ => Err(Failure::new(Exit::Failed, "this is not a SpanMQ backup")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_backup_versions_and_non_backup_files_are_refused() {
        assert!(checked(&json!({ "version": 1, "links": [], "records": [] })).is_ok());
        assert!(checked(&json!({ "version": 2 })).unwrap_err().to_string().contains("version 2"));
        assert!(checked(&json!([])).is_err());
    }

    #[test]
    fn file_appears_only_when_complete_and_truncation_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("b");
        let write = |replace| {
            let mut writer = Writer::create(&path, replace)?;
            writer.add(&json!({ "version": 1, "links": [], "records": [] }))?;
            writer.add(&json!({ "retained": [{ "topic": "a" }, { "topic": "b" }] }))?;
            assert!(!path.exists() || replace);
            writer.finish(2, replace)
        };
        write(false).unwrap();
        assert!(write(true).is_ok());
        let backup = Backup::open(&path).unwrap();
        assert_eq!((backup.messages, backup.parts().unwrap().count()), (2, 2));
        let text = std::fs::read_to_string(&path).unwrap();
        for cut in [text.find("{\"end\"").unwrap(), text.len() - 3, text.len() / 2] {
            std::fs::write(&path, &text[..cut]).unwrap();
            let refused = Backup::open(&path).unwrap_err().to_string();
            assert!(refused.contains("cut off"), "{refused}");
        }
    }
}
