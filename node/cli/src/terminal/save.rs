//! Saves a download as a file.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;

use tempfile::NamedTempFile;

use super::failure::Failure;
use crate::Exit;

/// A file that appears only when it is complete, or standard output. Create it before the download,
/// so that a wrong path fails early.
pub(crate) struct Destination<'a> {
    path: &'a Path,
    /// The temporary file (mode 0600), or `None` for standard output.
    file: Option<NamedTempFile>,
}

impl<'a> Destination<'a> {
    /// The path `-` is standard output, unless that is a terminal.
    pub(crate) fn create(path: &'a Path) -> Result<Self, Failure> {
        if path.as_os_str() == "-" {
            return match io::stdout().is_terminal() {
                true => Err(Failure::new(Exit::Usage, "give a file, or redirect standard output")),
                false => Ok(Self { path, file: None }),
            };
        }
        if path.exists() {
            return Err(failed(path, "it exists; give the name of a new file"));
        }
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let file = NamedTempFile::new_in(folder.unwrap_or(Path::new(".")));
        let file = file.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => failed(path, "its folder does not exist"),
            kind => failed(path, format!("cannot write to its folder: {kind}")),
        })?;
        Ok(Self { path, file: Some(file) })
    }

    pub(crate) fn is_stdout(&self) -> bool {
        self.file.is_none()
    }

    pub(crate) fn write(self, content: &[u8]) -> Result<(), Failure> {
        let path = self.path;
        let written = match self.file {
            None => io::stdout().write_all(content).and_then(|()| io::stdout().flush()),
            Some(mut file) => file
                .write_all(content)
                .and_then(|()| file.persist_noclobber(path).map(drop).map_err(|it| it.error)),
        };
        written.map_err(|error| failed(path, error))
    }
}

fn failed(path: &Path, what: impl Display) -> Failure {
    Failure::new(Exit::Failed, format!("{}: {what}", path.display()))
}
