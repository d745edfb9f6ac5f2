//! The regular expression of a rule.
//!
//! `\w` and `\d` cover all of Unicode, so `\w{12}` compiles to 230 kB. That is too much to keep for
//! each device. Nearly all names are ASCII, and an expression for those alone takes a few kB.

use std::sync::OnceLock;

use regex::{Regex, RegexBuilder, bytes};

/// Maximum memory of one compiled regular expression.
const BYTES_MAX: usize = 1 << 20;

/// A regular expression, which may match anywhere in a name.
#[derive(Debug, Clone)]
pub(super) enum Expression {
    Full(Regex),
    /// The full form is compiled for the first name that is not ASCII.
    Compact {
        ascii: bytes::Regex,
        full: Box<OnceLock<Regex>>,
    },
}

impl Expression {
    pub(super) fn new(text: &str) -> Result<Self, regex::Error> {
        compile(text).map(Self::Full)
    }

    /// Accepts the same texts as [`Self::new`] and matches the same names, with less memory.
    pub(super) fn compact(text: &str) -> Result<Self, regex::Error> {
        let full = Self::new(text)?;
        // A character outside ASCII can fold to one inside, as the Kelvin sign does to `k`.
        let is_ascii = text.is_ascii() && !["\\x", "\\u", "\\U"].iter().any(|it| text.contains(it));
        // This fails for an expression that needs Unicode, such as `\p{L}`.
        let ascii = is_ascii.then(|| bytes::RegexBuilder::new(text).unicode(false).build());
        Ok(match ascii {
            Some(Ok(ascii)) => Self::Compact { ascii, full: Box::default() },
            _ => full,
        })
    }

    pub(super) fn is_match(&self, name: &str) -> bool {
        match self {
            Self::Full(regex) => regex.is_match(name),
            Self::Compact { ascii, .. } if name.is_ascii() => ascii.is_match(name.as_bytes()),
            Self::Compact { ascii, full } => full
                .get_or_init(|| compile(ascii.as_str()).expect("the same text has compiled before"))
                .is_match(name),
        }
    }
}

fn compile(text: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(text).size_limit(BYTES_MAX).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_form_matches_the_same_names_as_the_full_one() {
        let texts = r"^\w$ \W ^\d$ \D \s \S ^.$ ^..$ [^a] \bk\b \B \<k\> ^$ x* (?i)k (?i)[^s]
            (?i)\W (?i)\D (?i)[[:^alpha:]] (?i)[[:^ascii:]] (?i)[\w--k] (?i)[^\W] (?i)\x{212A}
            (?i)\u017F (?i)\U0000212A (?i)ſ \p{Lu} (?u)\w (?-u)\w [ä-ü]";
        let others = ["", "ä", "٣", "\u{212a}", "ſ", "\u{a0}", "äk", "a k", "kk", "卡车"];
        let ascii = (0..128_u8).map(|byte| char::from(byte).to_string());
        let names = Vec::from_iter(ascii.chain(others.map(String::from)));
        for text in texts.split_whitespace() {
            let (full, compact) = (compile(text).unwrap(), Expression::compact(text).unwrap());
            for name in &names {
                assert_eq!(compact.is_match(name), full.is_match(name), "{text} {name:?}");
            }
        }
    }

    #[test]
    fn unicode_form_is_kept_only_after_a_name_outside_ascii() {
        let expression = Expression::compact(r"^truck-\w{2}$").unwrap();
        let Expression::Compact { full, .. } = &expression else { panic!("not compact") };
        assert!(expression.is_match("truck-a7") && full.get().is_none());
        assert!(expression.is_match("truck-ä7") && full.get().is_some());
    }

    #[test]
    fn expression_that_is_too_large_in_its_full_form_is_refused() {
        assert!(Expression::compact(r"\w{200}").is_err());
    }
}
