//! Reads HOCON into values with source positions: [`parse`] parses one file, [`tree`] merges files,
//! and [`resolve`] expands substitutions. Follows the HOCON specification, plus EMQX's extensions.

mod cursor;
mod flat;
mod parse;
mod quoted;
mod resolve;
#[cfg(test)]
mod tests;
mod tree;

use std::io;
use std::path::Path;

use crate::error::{ConfigError, Warning};
use crate::origin::{KeyPath, Node, Origin};
use crate::variables::Variables;

pub(crate) use resolve::bare;

/// A parsed configuration file, with the source position of each value.
pub(crate) struct Document {
    pub(crate) value: Node,
    pub(crate) variables: Variables,
    /// Recoverable errors, after which parsing continued.
    pub(crate) errors: Vec<ConfigError>,
    pub(crate) warnings: Vec<Warning>,
}

impl Default for Document {
    fn default() -> Self {
        let value = Node::empty_map(Origin::Default);
        Self { value, variables: Variables::default(), errors: vec![], warnings: vec![] }
    }
}

/// Parses `text`, the content of `file`, and the files that it includes. A `${NAME}` that matches
/// no key is looked up in `env`.
///
/// # Errors
/// An unrecoverable error in any of the files, together with the recoverable errors before it.
pub(crate) fn load_document(
    file: &Path,
    text: &str,
    env: &[(String, String)],
    read: &dyn Fn(&Path) -> io::Result<String>,
) -> Result<Document, Vec<ConfigError>> {
    let mut builder = tree::Builder::new(read);
    let mut root = tree::Slot::default();
    let built = builder.file(file, text, &KeyPath::root(), &mut root);
    let tree::Tree { mut errors, warnings, variables } = builder.tree;
    let value = built.and_then(|()| resolve::resolve(&root, env));
    match value {
        Ok(value) => Ok(Document { value, variables, errors, warnings }),
        Err(error) => {
            errors.push(error);
            Err(errors)
        }
    }
}
