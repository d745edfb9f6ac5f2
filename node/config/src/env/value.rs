//! Reads the text of a variable by the type of its key. No error quotes the text, which may hold a
//! secret.

use std::net::Ipv6Addr;
use std::path::Path;

use serde_json::Value;

use crate::error::Problem;
use crate::hocon::{bare, load_document};
use crate::origin::{KeyPath, Origin};

/// Keys without a schema are text if they have one of these names, or end in one of these words.
const TEXT_NAMES: [&str; 6] = ["name", "username", "clientid", "topic", "body", "value"];
const SECRET_WORDS: [&str; 5] = ["password", "secret", "token", "key", "cookie"];

/// How the text of a variable is read. For every kind, text that is one quoted string loses its
/// quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// As it is written.
    Text,
    /// Like an unquoted word in the file: a boolean, a number, or else text.
    Word,
    /// A list or section, in HOCON.
    Structure,
    /// A key of unknown type, such as a link's: a list or section if it is one, otherwise `Text`.
    StructureOrText,
    /// A key that only EMQX has: a list or section if it is one, otherwise a `Word`.
    StructureOrWord,
}

impl Kind {
    /// The kind of a key of SpanMQ.
    pub(super) fn of(key: &KeyPath, schema: Option<&Value>) -> Self {
        match schema {
            None if is_text(key) => Self::Text,
            None => Self::StructureOrText,
            Some(schema) if has_type(schema, "array") || has_type(schema, "object") => {
                Self::Structure
            }
            Some(schema) if schema["type"] == "string" => Self::Text,
            Some(_) => Self::Word,
        }
    }

    /// The kind of a key that only EMQX has.
    pub(super) fn of_emqx(key: &KeyPath) -> Self {
        if is_text(key) { Self::Text } else { Self::StructureOrWord }
    }

    pub(super) fn read(self, text: &str) -> Result<Value, Problem> {
        let trimmed = text.trim();
        if let Some(text) = unquoted(trimmed) {
            return Ok(text);
        }
        let structure = || {
            (trimmed.starts_with(['{', '[']) && !starts_with_address(trimmed))
                .then(|| hocon(trimmed))
        };
        match self {
            Self::Text => Ok(text.into()),
            Self::Word => Ok(bare(trimmed)),
            Self::Structure => structure().unwrap_or_else(|| Ok(text.into())),
            Self::StructureOrText => structure().filter(Result::is_ok).unwrap_or(Ok(text.into())),
            Self::StructureOrWord => structure().filter(Result::is_ok).unwrap_or(Ok(bare(trimmed))),
        }
    }
}

pub(super) fn has_type(schema: &Value, name: &str) -> bool {
    let types = &schema["type"];
    types == name || types.as_array().is_some_and(|all| all.iter().any(|it| it == name))
}

fn is_text(key: &KeyPath) -> bool {
    let [.., section, name] = key.segments() else { return false };
    section == "headers"
        || TEXT_NAMES.contains(&name.as_str())
        || name.rsplit('_').next().is_some_and(|word| SECRET_WORDS.contains(&word))
}

/// The string that `text` spells, if it is exactly one string in quotes.
fn unquoted(text: &str) -> Option<Value> {
    if text.starts_with("\"\"\"") && text.ends_with("\"\"\"") {
        return hocon(text).ok();
    }
    serde_json::from_str::<String>(text).ok().map(Value::String)
}

/// Whether the bracket that begins `text` is that of an address, as in `[::1]:5370,[::2]:5370`.
fn starts_with_address(text: &str) -> bool {
    let host = text.strip_prefix('[').and_then(|rest| rest.split_once("]:"));
    host.is_some_and(|(host, _)| host.parse::<Ipv6Addr>().is_ok())
}

fn hocon(text: &str) -> Result<Value, Problem> {
    let none = |_: &Path| Err(std::io::ErrorKind::NotFound.into());
    // Put the value on its own line, so that error columns match the variable's text.
    let errors = match load_document(Path::new(""), &format!("value =\n{text}"), &[], &none) {
        Ok(document) if document.errors.is_empty() => {
            return Ok(document.value.to_json()["value"].take());
        }
        Ok(document) => document.errors,
        Err(errors) => errors,
    };
    // The parser's own message may quote a part of the text.
    let (line, column) = match errors.first().map(|error| &error.origin) {
        Some(Origin::File { line, column, .. }) => (line.saturating_sub(1).max(1), *column),
        _ => (1, 1),
    };
    let message = format!(
        "the value is not a valid list or section at line {line}, column {column}; close each \
         bracket, and put text with special characters in double quotes"
    );
    Err(Problem::Syntax { message })
}
