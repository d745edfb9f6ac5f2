//! Topic names, as used in PUBLISH. A name never contains a wildcard.

use crate::limits::TEXT_BYTES_MAX;
use crate::scan::any_byte;
use crate::text::shared_text;

/// Why a text is not a valid topic name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadTopic {
    #[error("a topic name must not be empty; give at least one character")]
    Empty,
    #[error("a topic name is limited to 65535 bytes; shorten it")]
    TooLong,
    #[error("a topic name must not contain `+`, `#` or U+0000; remove them, or use a topic filter")]
    InvalidChar,
}

/// Validates a topic name without allocating.
///
/// # Errors
/// [`BadTopic`] when the text is empty, above 65,535 bytes, or holds `+`, `#` or U+0000.
#[inline]
pub fn check_name(text: &str) -> Result<(), BadTopic> {
    if text.is_empty() {
        return Err(BadTopic::Empty);
    }
    if text.len() > TEXT_BYTES_MAX {
        return Err(BadTopic::TooLong);
    }
    if any_byte(text.as_bytes(), |byte| (byte == b'+') | (byte == b'#') | (byte == 0)) {
        return Err(BadTopic::InvalidChar);
    }
    Ok(())
}

shared_text! {
    /// A validated topic name. Cloning only increments a reference count.
    TopicName, BadTopic, check_name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_name_with_wildcard_or_nul_is_rejected() {
        assert_eq!(TopicName::new("").unwrap_err(), BadTopic::Empty);
        assert_eq!(TopicName::new("a/+").unwrap_err(), BadTopic::InvalidChar);
        assert_eq!(TopicName::new("a#").unwrap_err(), BadTopic::InvalidChar);
        assert_eq!(TopicName::new("a\0").unwrap_err(), BadTopic::InvalidChar);
        assert_eq!(&*TopicName::new("/").unwrap(), "/");
    }

    #[test]
    fn topic_name_is_limited_to_65535_bytes() {
        assert!(TopicName::new("x".repeat(65_535)).is_ok());
        assert_eq!(TopicName::new("x".repeat(65_536)).unwrap_err(), BadTopic::TooLong);
    }

    #[test]
    fn topic_name_serializes_as_a_validated_string() {
        let name: TopicName = serde_json::from_str("\"a/b\"").unwrap();
        assert_eq!(serde_json::to_string(&name).unwrap(), "\"a/b\"");
        assert!(serde_json::from_str::<TopicName>("\"a/#\"").is_err());
    }
}
