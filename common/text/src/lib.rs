//! Decodes text files in the encodings that common editors and Windows tools produce.
//!
//! All user-written files are decoded here, so that a byte-order mark, UTF-16 or foreign line
//! endings never change their meaning.

#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::io::{self, Read};
use std::path::Path;

/// Why a file cannot be decoded as text. The message names the format found and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    #[error("this is {kind}; save it as plain text in UTF-8")]
    Document { kind: &'static str },
    #[error("this is binary data, not text")]
    Binary,
    #[error(
        "the file contains only zero bytes, which can happen after a power loss; restore it from a backup"
    )]
    Emptied,
    #[error(
        "line {line} contains zero bytes: it is damaged, or was appended in UTF-16, as `>>` in Windows \
         PowerShell does; retype that part and save the file as UTF-8"
    )]
    ZeroBytes { line: usize },
    #[error(
        "line {line} is neither UTF-8 nor UTF-16, but perhaps Windows-1252 (\"ANSI\") or GBK; save \
         the file as UTF-8"
    )]
    OtherEncoding { line: usize },
    #[error("line {line} is not valid UTF-16; save the file as UTF-8")]
    BrokenUtf16 { line: usize },
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Magic bytes of file formats that users mistake for plain text.
const DOCUMENTS: &[(&[u8], &str)] = &[
    (b"{\\rtf", "rich text (RTF)"),
    (b"%PDF", "a PDF"),
    (b"PK\x03\x04", "a zip archive or an Office document, such as .xlsx"),
    (b"\xD0\xCF\x11\xE0", "an Office document, such as .xls"),
    (b"\x1F\x8B", "compressed (gzip)"),
    (b"\xFF\xFE\0\0", "text in UTF-32"),
    (b"\0\0\xFE\xFF", "text in UTF-32"),
];

/// Reads the file at `path` and decodes it from UTF-8 or UTF-16.
///
/// # Errors
/// The file cannot be read, or is not text; in that case the error says how to save it.
pub fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?)?)
}

/// Reads at most `bytes_max` bytes from `source` and decodes them as text.
///
/// # Errors
/// As [`read`].
pub fn read_from(source: impl Read, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(decode(&bytes)?)
}

/// Decodes UTF-8 or UTF-16, with or without a byte-order mark, and converts the line endings `\r\n`
/// and `\r` to `\n`.
///
/// # Errors
/// The bytes are not text in these encodings; the error names their format and the fix.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    if let Some((_, kind)) = DOCUMENTS.iter().find(|(start, _)| bytes.starts_with(start)) {
        return Err(NotText::Document { kind });
    }
    if !bytes.is_empty() && bytes.iter().all(|byte| *byte == 0) {
        return Err(NotText::Emptied);
    }
    let text = match bytes {
        [0xEF, 0xBB, 0xBF, rest @ ..] => utf8(rest)?,
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // Without a byte-order mark, detect UTF-16 by the first character, which is ASCII in all
        // files that are read here.
        [1..=127, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0, 1..=127, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => utf8(bytes)?,
    };
    Ok(if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text })
}

fn utf8(bytes: &[u8]) -> Result<String, NotText> {
    let line_of = |offset: usize| line(bytes.iter().take(offset).map(|byte| char::from(*byte)));
    match str::from_utf8(bytes) {
        Ok(text) => match text.find('\0') {
            Some(offset) => Err(NotText::ZeroBytes { line: line_of(offset) }),
            None => Ok(text.to_owned()),
        },
        Err(_) if bytes.iter().any(|byte| matches!(byte, 0..=8 | 14..=26 | 28..=31)) => {
            Err(NotText::Binary)
        }
        Err(error) => Err(NotText::OtherEncoding { line: line_of(error.valid_up_to()) }),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => {
            let readable =
                char::decode_utf16(pairs.iter().copied().map(unit)).map_while(Result::ok);
            Err(NotText::BrokenUtf16 { line: line(readable) })
        }
    }
}

/// The 1-based line number of the position that follows the characters in `before`.
fn line(before: impl Iterator<Item = char>) -> usize {
    let mut line = 1;
    let mut last = ' ';
    for c in before {
        if c == '\r' || (c == '\n' && last != '\r') {
            line += 1;
        }
        last = c;
    }
    line
}

/// Cuts the middle out of a text that is longer than `bytes_max`. An error that quotes its input says
/// where at its start, and what is expected at its end.
pub fn abridged(text: String, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text;
    }
    let start = &text[..text.floor_char_boundary(bytes_max / 2)];
    let end = &text[text.ceil_char_boundary(text.len() - bytes_max / 2)..];
    format!("{start}…{end}")
}

/// Formats an error followed by its chain of causes, separated by colons.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Größe, 大小\nkey = 1\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_encodings_and_line_endings_decode_to_the_same_text() {
        let windows = TEXT.replace('\n', "\r\n");
        let marked = format!("\u{FEFF}{windows}");
        for (way, bytes) in [
            ("UTF-8", TEXT.as_bytes().to_vec()),
            ("CRLF", windows.clone().into_bytes()),
            ("CR", TEXT.replace('\n', "\r").into_bytes()),
            ("UTF-8 with a mark", marked.clone().into_bytes()),
            ("UTF-16LE", utf16(&marked, u16::to_le_bytes)),
            ("UTF-16BE", utf16(&marked, u16::to_be_bytes)),
            ("UTF-16LE without a mark", utf16(&windows, u16::to_le_bytes)),
            ("UTF-16BE without a mark", utf16(&windows, u16::to_be_bytes)),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{way}");
        }
        for empty in ["", "\u{FEFF}"] {
            assert_eq!(decode(empty.as_bytes()).as_deref(), Ok(""));
        }
        assert_eq!(decode(b"\xFF\xFE").as_deref(), Ok(""));
    }

    #[test]
    fn decode_error_names_the_format_or_the_line() {
        let broken = [&utf16("\u{FEFF}a\r\nb", u16::to_le_bytes)[..], b"c"].concat();
        let appended = [b"a = 1\n", &utf16("b = 2\r\n", u16::to_le_bytes)[..]].concat();
        for (bytes, expected) in [
            (&b"a = 1\r\nb = Gr\xF6\xDFe"[..], NotText::OtherEncoding { line: 2 }),
            (b"a\rb\r\xE9", NotText::OtherEncoding { line: 3 }),
            (&broken, NotText::BrokenUtf16 { line: 2 }),
            (&appended, NotText::ZeroBytes { line: 2 }),
            (&[0; 512], NotText::Emptied),
            (b"0\x82\x01\x0A\x02\x82", NotText::Binary),
            (b"{\\rtf1\\ansi a = 1}", NotText::Document { kind: "rich text (RTF)" }),
            (b"\xFF\xFE\0\0a\0\0\0", NotText::Document { kind: "text in UTF-32" }),
        ] {
            assert_eq!(decode(bytes), Err(expected));
        }
    }

    #[test]
    fn long_text_keeps_its_ends_and_whole_characters() {
        assert_eq!(abridged("short".into(), 5), "short");
        assert_eq!(abridged("aüüüüz".into(), 4), "a…z");
    }
}
