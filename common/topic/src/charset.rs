//! Decides whether the topic and the properties of a message can be sent in MQTT (5.0 §1.5.4).
//!
//! A subscriber may close its connection if they cannot, and then gets the same message again. So
//! every way into the broker applies these checks.

use crate::limits::TEXT_BYTES_MAX;
use crate::name::{BadTopic, check_name};
use crate::scan::any_byte;

/// The characters that a string may contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Charset {
    /// All but U+0000 [MQTT-1.5.4-2].
    Standard,
    /// Only those that are not [discouraged](is_discouraged).
    Strict,
}

/// Why a topic or the value of a property cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadText {
    #[error("it is limited to 65535 bytes; shorten it")]
    TooLong,
    #[error("it must not contain U+0000; remove that")]
    Nul,
    #[error("it has a control character, such as a line break, or a non-character; remove that")]
    Discouraged,
    #[error(transparent)]
    Topic(#[from] BadTopic),
}

/// Whether this is a control character or a non-character. MQTT lets a receiver treat a packet with
/// one as malformed, as libmosquitto does.
#[must_use]
pub fn is_discouraged(letter: char) -> bool {
    letter.is_control()
        || matches!(u32::from(letter), 0xFDD0..=0xFDEF)
        || u32::from(letter) & 0xFFFE == 0xFFFE
}

/// Checks the length of binary data or a string.
///
/// # Errors
/// [`BadText::TooLong`].
pub fn check_binary(bytes: &[u8]) -> Result<(), BadText> {
    if bytes.len() > TEXT_BYTES_MAX { Err(BadText::TooLong) } else { Ok(()) }
}

impl Charset {
    /// Checks the length and the characters of a string.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn check(self, text: &str) -> Result<(), BadText> {
        check_binary(text.as_bytes())?;
        let is_unusual = |byte: u8| !(b' '..=b'~').contains(&byte);
        if !any_byte(text.as_bytes(), is_unusual) {
            Ok(())
        } else if any_byte(text.as_bytes(), |byte| byte == 0) {
            Err(BadText::Nul)
        } else if self == Self::Strict && text.contains(is_discouraged) {
            Err(BadText::Discouraged)
        } else {
            Ok(())
        }
    }

    /// Checks a topic name or a Response Topic [MQTT-3.3.2-14].
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn check_topic(self, topic: &str) -> Result<(), BadText> {
        check_name(topic)?;
        if self == Self::Strict { self.check(topic) } else { Ok(()) }
    }

    /// Checks the properties of a message.
    ///
    /// # Errors
    /// The name of the first invalid property, and the rule that it breaks.
    pub fn check_properties<'a>(
        self,
        content_type: Option<&str>,
        response_topic: Option<&str>,
        correlation_data: Option<&[u8]>,
        user: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<(), (&'static str, BadText)> {
        content_type.map_or(Ok(()), |it| self.check(it)).map_err(|bad| ("content_type", bad))?;
        response_topic
            .map_or(Ok(()), |it| self.check_topic(it))
            .map_err(|bad| ("response_topic", bad))?;
        correlation_data.map_or(Ok(()), check_binary).map_err(|bad| ("correlation_data", bad))?;
        user.into_iter()
            .try_for_each(|(name, value)| self.check(name).and(self.check(value)))
            .map_err(|bad| ("user_properties", bad))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_strict_charset_refuses_control_characters_and_non_characters() {
        for text in ["a\r\n", "\u{1f}", "\u{7f}", "\u{9f}", "\u{fdd0}", "\u{fffe}", "\u{1ffff}"] {
            assert_eq!(Charset::Standard.check_topic(text), Ok(()), "{text:?}");
            assert_eq!(Charset::Strict.check_topic(text), Err(BadText::Discouraged), "{text:?}");
        }
        assert_eq!(Charset::Strict.check_topic("a ~/\u{a0}温度/\u{fffd}\u{feff}🌡"), Ok(()));
    }

    #[test]
    fn string_with_a_nul_or_above_65535_bytes_is_always_refused() {
        for charset in [Charset::Standard, Charset::Strict] {
            assert_eq!(charset.check("a\0"), Err(BadText::Nul));
            assert_eq!(charset.check(&"x".repeat(65_535)), Ok(()));
            assert_eq!(charset.check(&"x".repeat(65_536)), Err(BadText::TooLong));
        }
    }
}
