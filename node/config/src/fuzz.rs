//! Body of the fuzz target `config_file`, which loads arbitrary text as a configuration.

use std::io;
use std::path::{Path, PathBuf};

use crate::{Flags, Inputs, load, render};

const CONFIG: &str = "/etc/spanmq/spanmq.conf";
const INCLUDED: &str = "/etc/spanmq/more.conf";
/// The line that separates the main file from `more.conf` in the fuzz input.
const SEPARATOR: &str = "\n----\n";

/// Loads `data` as a configuration file. The part after a `----` line is available for inclusion as
/// `more.conf`. Checks that errors have a message and that a valid configuration can be rendered.
///
/// # Panics
/// If an error message is empty, or loading twice gives different results.
pub fn config_file(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let (main, more) = text.split_once(SEPARATOR).unwrap_or((text, ""));
    let read = |path: &Path| -> io::Result<String> {
        match path.to_str() {
            Some(CONFIG) => Ok(main.to_owned()),
            Some(INCLUDED) => Ok(more.to_owned()),
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    };
    let inputs = Inputs { file: Some(PathBuf::from(CONFIG)), ..Inputs::default() };
    let first = load(&inputs, read);
    match &first {
        Ok(loaded) => assert!(!render(&loaded.effective, true).is_empty()),
        Err(errors) => {
            assert!(!errors.errors.is_empty());
            for error in &errors.errors {
                assert!(!error.to_string().trim().is_empty(), "{error:?}");
            }
        }
    }
    assert_eq!(load(&inputs, read).ok(), first.ok());
    // Also load the text as the value of an environment variable, which is parsed separately.
    let env = vec![("SPANMQ_CLUSTER__LINKS".to_owned(), main.to_owned())];
    let _ = load(&Inputs { file: None, env, flags: Flags::default() }, read);
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzz_corpus_passes() {
        let corpus =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/config_file");
        for entry in std::fs::read_dir(corpus).unwrap() {
            super::config_file(&std::fs::read(entry.unwrap().path()).unwrap());
        }
    }
}
