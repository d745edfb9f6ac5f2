//! The reasons why a link does not work: one catalogue of codes, messages and advice.
//!
//! This module defines the reasons; the code that does the I/O chooses which one applies. Text from
//! the remote is truncated and escaped before it is stored (K7).

mod advice;
mod catalogue;

pub use advice::AdviceContext;
pub use catalogue::ReasonWord;

use std::fmt;

/// The detail of a [`ReasonWord::ConnectionLost`] if the connection closed before CONNACK.
pub const CLOSED_EARLY: &str = "closed before CONNACK";

/// Part of the detail of a [`ReasonWord::ConnectTimeout`] if only the CONNACK is missing.
pub const NO_CONNACK: &str = "accepts the connection, but sends no CONNACK";

/// The end of the detail of a failure to reach the remote, if another node has made the attempt.
pub const OWNS_LINK: &str = "which owns this link";

/// Maximum length of a detail text from the remote, in characters (K7).
pub const REMOTE_TEXT_CHARS_MAX: usize = 256;

/// Maximum length of a detail text written by this node, in characters.
const OWN_TEXT_CHARS_MAX: usize = 1_024;

/// A reason code with optional details about this occurrence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reason {
    pub word: ReasonWord,
    /// The cause as reported by the operating system, the TLS library or the remote; escaped.
    pub detail: Option<String>,
}

impl Reason {
    pub fn new(word: ReasonWord) -> Reason {
        Reason { word, detail: None }
    }

    /// Creates a reason with an untrusted detail text, which is truncated and escaped.
    pub fn with_detail(word: ReasonWord, detail: &str) -> Reason {
        Reason { word, detail: Some(bounded(detail)) }
    }

    /// Creates a reason with a detail written by this node. The higher length limit keeps paths and
    /// commands intact.
    pub fn of_this_node(word: ReasonWord, detail: &str) -> Reason {
        Reason { word, detail: Some(escaped(detail, OWN_TEXT_CHARS_MAX)) }
    }

    /// Maps the refusal code in a remote's handshake response (W-21) to a reason.
    pub fn from_refusal(text: &str) -> Reason {
        match text {
            "unknown_cluster" => Reason::new(ReasonWord::UnknownCluster),
            "bad_remote_cluster_link_name" => Reason::new(ReasonWord::BadRemoteClusterName),
            "cluster_link_disabled" => Reason::new(ReasonWord::LinkDisabledAtRemote),
            other => Reason::with_detail(ReasonWord::Refused, other),
        }
    }
}

impl From<ReasonWord> for Reason {
    fn from(word: ReasonWord) -> Self {
        Reason::new(word)
    }
}

/// Formats the reason's message, followed by the detail in parentheses.
impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word.sentence())?;
        match &self.detail {
            Some(detail) => write!(f, " ({detail})"),
            None => Ok(()),
        }
    }
}

/// Truncates and escapes untrusted text for logs and API responses (K7). Control characters, and
/// invisible characters that reorder or hide text, become `\u{…}`.
pub fn bounded(text: &str) -> String {
    escaped(text, REMOTE_TEXT_CHARS_MAX)
}

fn escaped(text: &str, chars_max: usize) -> String {
    let mut out = String::with_capacity(text.len().min(chars_max));
    let mut chars = text.chars();
    for character in chars.by_ref().take(chars_max) {
        if character.is_control() || is_invisible(character) {
            out.extend(character.escape_unicode());
        } else {
            out.push(character);
        }
    }
    if chars.next().is_some() {
        out.push('…');
    }
    out
}

fn is_invisible(character: char) -> bool {
    matches!(character, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

#[cfg(test)]
mod tests;
