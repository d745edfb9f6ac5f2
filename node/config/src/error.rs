//! Configuration errors and warnings. Their messages say what is wrong, where, and what to do.

use std::path::PathBuf;

use serde_json::Value;

use crate::origin::{KeyPath, Origin};

/// An error that prevents the node from starting. Displayed as `file:line:column: problem`.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{origin}: {problem}")]
pub struct ConfigError {
    pub origin: Origin,
    #[source]
    pub problem: Problem,
}

/// The description of a configuration error, without its location.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Problem {
    #[error("cannot read {}: {reason}", path.display())]
    Unreadable { path: PathBuf, reason: String },
    #[error("{message}")]
    Syntax { message: String },
    #[error("unknown key `{key}`{}", did_you_mean(nearest))]
    UnknownKey { key: KeyPath, nearest: Option<KeyPath> },
    #[error(
        "{} here: {reason}; remove {}",
        verb(keys, "does not exist", "do not exist"),
        it_or_them(keys)
    )]
    Absent { keys: Vec<KeyPath>, reason: &'static str },
    #[error("`{key}` is called `{ours}` here")]
    Moved { key: KeyPath, ours: &'static str },
    #[error("`{key}`: {found} is not {expected}")]
    BadValue { key: KeyPath, found: String, expected: String },
    #[error("`{key}` is missing: {why}")]
    Missing { key: KeyPath, why: String },
    #[error("{message}")]
    Conflict { message: String },
    #[error("`{key}`: cannot read {}: {reason}", path.display())]
    File { key: KeyPath, path: PathBuf, reason: String },
    #[error("`{key}`: {reason}")]
    Unusable { key: KeyPath, reason: String },
}

fn did_you_mean(nearest: &Option<KeyPath>) -> String {
    nearest.as_ref().map(|near| format!("; did you mean `{near}`?")).unwrap_or_default()
}

/// Maximum number of keys listed in one message; the rest are only counted.
const KEYS_SHOWN: usize = 5;

/// Lists the keys, followed by the singular or plural verb: "`a`, `b` and 3 more are ignored".
fn verb(keys: &[KeyPath], one: &str, many: &str) -> String {
    let names: Vec<_> = keys.iter().take(KEYS_SHOWN).map(|key| format!("`{key}`")).collect();
    let more = match keys.len() - names.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("{}{more} {}", names.join(", "), if keys.len() == 1 { one } else { many })
}

fn it_or_them(keys: &[KeyPath]) -> &'static str {
    if keys.len() == 1 { "it" } else { "them" }
}

/// A configuration issue that does not prevent the node from starting.
#[derive(Debug, Clone, PartialEq)]
pub enum Warning {
    /// EMQX keys that have no effect in SpanMQ. `origin` is the location of the first key.
    Ignored { keys: Vec<KeyPath>, reason: &'static str, origin: Origin },
    /// A `SPANMQ_` or `EMQX_` environment variable that matches no configuration key.
    UnknownEnvironment { name: String, nearest: Option<String> },
    /// `EMQX_A__B` was used as an alias of `SPANMQ_A__B`. Logged at `info` level.
    EnvironmentAlias { name: String, ours: String },
    /// Any other warning about a key, with a free-form message.
    Advice { key: KeyPath, message: String, origin: Origin },
}

impl Warning {
    /// Whether this is logged at `info` level rather than `warn`.
    pub fn is_notice(&self) -> bool {
        matches!(self, Self::EnvironmentAlias { .. })
    }
}

impl std::fmt::Display for Warning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ignored { keys, reason, origin } => {
                write!(f, "{origin}: {}: {reason}", verb(keys, "is ignored", "are ignored"))
            }
            Self::UnknownEnvironment { name, nearest } => {
                write!(f, "environment variable {name} names no key and is ignored")?;
                match nearest {
                    Some(near) => write!(f, "; did you mean {near}?"),
                    None => Ok(()),
                }
            }
            Self::EnvironmentAlias { name, ours } => {
                write!(f, "environment variable {name} is read as {ours}")
            }
            Self::Advice { key, message, origin } => write!(f, "{origin}: `{key}`: {message}"),
        }
    }
}

/// All errors and warnings of an invalid configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigErrors {
    /// The errors, in file order.
    pub errors: Vec<ConfigError>,
    pub warnings: Vec<Warning>,
}

impl std::fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (index, error) in self.errors.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            write!(f, "{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

/// Returns the known word that is most similar to the misspelled `word`, if any is close enough.
pub(crate) fn closest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    known
        .into_iter()
        .map(|candidate| (strsim::damerau_levenshtein(word, candidate), candidate))
        .filter(|(distance, candidate)| *distance <= 1 + candidate.len().max(word.len()) / 4)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Formats a value for messages; strings are not quoted.
pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
