//! Parses quoted strings.

use super::cursor::{Cursor, SyntaxError};

const TRIPLE_QUOTE: &str = "\"\"\"";

/// Parses the quoted or triple-quoted string at the cursor. An invalid escape is added to
/// `recovered`, and parsing continues.
///
/// # Errors
/// The closing quote is missing.
pub(super) fn quoted(
    cursor: &mut Cursor<'_>,
    recovered: &mut Vec<SyntaxError>,
) -> Result<String, SyntaxError> {
    if cursor.rest().starts_with(TRIPLE_QUOTE) {
        return triple_quoted(cursor);
    }
    let start = cursor.place();
    cursor.advance(1);
    let mut text = String::new();
    loop {
        text.push_str(cursor.take_while(|c| !matches!(c, '"' | '\\' | '\n')));
        if cursor.take("\"") {
            return Ok(text);
        }
        let at = cursor.place();
        if !cursor.take("\\") {
            return Err(start.error("the text that begins here has no closing quote"));
        }
        match escape(cursor) {
            Some(c) => text.push(c),
            None => recovered
                .push(at.error("a backslash must be followed by one of \" \\ / b f n r t uXXXX")),
        }
    }
}

/// Parses the JSON escape sequence after a backslash.
fn escape(cursor: &mut Cursor<'_>) -> Option<char> {
    let c = match cursor.peek()? {
        c @ ('"' | '\\' | '/') => c,
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'u' => return unicode(cursor),
        _ => return None,
    };
    cursor.advance(1);
    Some(c)
}

/// Parses `uXXXX`, or a surrogate pair of two such escapes.
fn unicode(cursor: &mut Cursor<'_>) -> Option<char> {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix('u')?.get(..4)?, 16).ok();
    let rest = cursor.rest();
    let first = unit(rest)?;
    let second = rest.get(5..).and_then(|rest| unit(rest.strip_prefix('\\')?));
    let pair = [first, second.unwrap_or_default()];
    let (bytes, units) = match first {
        0xD800..=0xDBFF => (11, &pair[..]),
        _ => (5, &pair[..1]),
    };
    let c = char::decode_utf16(units.iter().copied()).next()?.ok()?;
    cursor.advance(bytes);
    Some(c)
}

/// Parses a triple-quoted string, which has no escapes. Extra quotes at its end are part of the
/// string.
fn triple_quoted(cursor: &mut Cursor<'_>) -> Result<String, SyntaxError> {
    let start = cursor.place();
    cursor.advance(TRIPLE_QUOTE.len());
    let rest = cursor.rest();
    let Some(end) = rest.find(TRIPLE_QUOTE) else {
        return Err(start.error("the text that begins here has no closing `\"\"\"`"));
    };
    let tail = rest.get(end + TRIPLE_QUOTE.len()..).unwrap_or_default();
    let more = tail.len() - tail.trim_start_matches('"').len();
    let text = cursor.advance(end + more);
    cursor.advance(TRIPLE_QUOTE.len());
    Ok(text.strip_prefix("~\n").map_or_else(|| text.to_owned(), unindented))
}

/// Processes EMQX's `"""~` strings: removes the common indentation and the `~` before the closing
/// quotes.
fn unindented(text: &str) -> String {
    let text = text.strip_suffix('~').unwrap_or(text);
    let indent = |line: &str| line.len() - line.trim_start_matches(' ').len();
    let (body, last) = text.rsplit_once('\n').unwrap_or(("", text));
    let last_counts = !last.trim_start_matches(' ').is_empty();
    let lines = body.lines().filter(|line| !line.is_empty());
    let shared = lines.chain(last_counts.then_some(last)).map(indent).min().unwrap_or(0);
    let cut = |line: &str| line.get(shared.min(indent(line))..).unwrap_or_default().to_owned();
    text.split('\n').map(cut).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (String, String, usize) {
        let (mut cursor, mut recovered) = (Cursor::new(text), vec![]);
        let read = quoted(&mut cursor, &mut recovered).unwrap();
        (read, cursor.rest().to_owned(), recovered.len())
    }

    #[test]
    fn quoted_strings_use_json_escapes_and_triple_quoted_are_raw() {
        for (text, expected, rest) in [
            (r#""a\"b\\c\/ \u00e9\ud83d\ude00\n" x"#, "a\"b\\c/ é😀\n", " x"),
            (r#""" x"#, "", " x"),
            ("\"\"\"a\\n\n\"b\"\"\"\"\" x", "a\\n\n\"b\"\"", " x"),
            ("\"\"\"~\n    a\n\n      b\n  ~\"\"\" x", "a\n\n  b\n", " x"),
            ("\"\"\"~\n  a\n  \"b\"~\"\"\"", "a\n\"b\"", ""),
        ] {
            assert_eq!(read(text), (expected.into(), rest.into(), 0), "{text}");
        }
        assert_eq!(read(r#""\d+\ud800" x"#), ("d+ud800".into(), " x".into(), 2));
    }
}
