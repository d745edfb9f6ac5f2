//! Errors in a rule file. An invalid file fails the start or the reload; it never results in "allow
//! all" (A8).

use std::sync::Arc;

use spanmq_topic::BadFilter;

/// A position in a rule file. Line and column start at 1; columns count characters.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{file}:{line}:{column}")]
pub struct Place {
    pub file: Arc<str>,
    pub line: u32,
    pub column: u32,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum AclError {
    #[error("{at}: found {found}, expected {expected}")]
    Unexpected { at: Place, found: String, expected: String },
    #[error("{at}: {filter:?} is not a topic filter")]
    BadFilter {
        at: Place,
        filter: String,
        #[source]
        source: BadFilter,
    },
    #[error(
        "{at}: the pattern {pattern:?} uses look-around, a back-reference or another feature that needs backtracking; rewrite it without that feature"
    )]
    UnsupportedPattern {
        at: Place,
        pattern: String,
        #[source]
        source: regex::Error,
    },
    #[error("{at}: {pattern:?} is not a regular expression; correct it")]
    BadPattern {
        at: Place,
        pattern: String,
        #[source]
        source: regex::Error,
    },
    #[error("{file}: the file has no rules; write at least {{deny, all}}.")]
    Empty { file: Arc<str> },
    #[error(
        "{file}: the file has {bytes} bytes, but the limit is {bytes_max}; move rules for individual clients to the built-in database (docs/provisioning.md)"
    )]
    TooLarge { file: Arc<str>, bytes: usize, bytes_max: usize },
}

impl AclError {
    /// The position of the error, or `None` if it concerns the whole file.
    #[cfg(test)]
    pub fn place(&self) -> Option<&Place> {
        match self {
            Self::Unexpected { at, .. }
            | Self::BadFilter { at, .. }
            | Self::UnsupportedPattern { at, .. }
            | Self::BadPattern { at, .. } => Some(at),
            Self::Empty { .. } | Self::TooLarge { .. } => None,
        }
    }
}
