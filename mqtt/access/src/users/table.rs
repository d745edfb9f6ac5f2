//! Normalizes hand-written and spreadsheet CSV: spaces around values, and semicolons or tabs as
//! delimiters.
//!
//! Spaces around a value are ignored unless they are inside quotes.

/// The character that starts a comment line.
pub(super) const COMMENT: u8 = b'#';

/// The supported delimiters. The one in use is detected from the header.
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// Normalized CSV text for the `csv` crate, with the same line numbers as the original.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) text: String,
    pub(super) delimiter: u8,
}

impl Table {
    /// Normalizes the CSV `text`. The delimiter is the one that splits the header line into names
    /// that include all `columns`, or a comma if none does.
    pub(super) fn of(text: &str, columns: &[&str]) -> Self {
        let text = text.trim_start_matches('\u{feff}');
        // Turn Excel's `sep=` line into a comment.
        let text = if text.starts_with("sep=") { format!("#{text}") } else { text.to_owned() };
        let has_content = |line: &&str| !line.is_empty() && !line.starts_with(char::from(COMMENT));
        let header = text.split(['\n', '\r']).map(str::trim).find(has_content).unwrap_or_default();
        let finds_all = |delimiter: &char| {
            let names: Vec<&str> = header.split(*delimiter).map(bare).collect();
            columns.iter().all(|column| {
                names.iter().any(|name| {
                    [column, alias(column)].iter().any(|it| name.eq_ignore_ascii_case(it))
                })
            })
        };
        let delimiter = DELIMITERS.into_iter().find(finds_all).unwrap_or(',');
        Self { text: tidy(&text, delimiter), delimiter: delimiter as u8 }
    }
}

/// Returns the alternative name of a column, or the same name if it has none.
pub(super) fn alias(column: &str) -> &str {
    if column == "user_id" { "username" } else { column }
}

fn bare(name: &str) -> &str {
    name.trim().trim_matches('"').trim()
}

/// Removes whitespace around values.
fn tidy(text: &str, delimiter: char) -> String {
    let is_blank = |c: char| c.is_whitespace() && c != delimiter && !matches!(c, '\n' | '\r');
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while !rest.is_empty() {
        rest = rest.trim_start_matches(is_blank);
        if let Some(quoted) = rest.strip_prefix('"') {
            let end = end_of_quotes(quoted);
            let (value, tail) = rest.split_at(end + 1);
            out.push_str(value);
            rest = tail;
        }
        let end = rest.find([delimiter, '\n', '\r']).unwrap_or(rest.len());
        let (value, tail) = rest.split_at(end);
        out.push_str(value.trim_end_matches(is_blank));
        let mut tail = tail.chars();
        out.extend(tail.next());
        rest = tail.as_str();
    }
    out
}

/// Returns the offset after the closing quote of a quoted value. `""` is an escaped quote.
fn end_of_quotes(text: &str) -> usize {
    let mut quotes = text.match_indices('"').map(|(at, _)| at).peekable();
    while let Some(at) = quotes.next() {
        if quotes.next_if_eq(&(at + 1)).is_none() {
            return at + 1;
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unquoted_spaces_are_trimmed_and_line_breaks_kept() {
        for (text, tidied) in [
            ("a , b\n c,d \n", "a,b\nc,d\n"),
            ("a, \" b \" ,c", "a,\" b \",c"),
            ("\"a \"\" , b\" , c", "\"a \"\" , b\",c"),
            ("a b , \u{a0}c", "a b,c"),
            ("\r\n  # x, y\r\na,\"b\nc\" ", "\r\n# x,y\r\na,\"b\nc\""),
            ("a,\"open , \n", "a,\"open , \n"),
            (" ", ""),
        ] {
            assert_eq!(tidy(text, ','), tidied, "{text:?}");
        }
        assert_eq!(tidy("a \t b", '\t'), "a\tb");
    }

    #[test]
    fn delimiter_is_detected_from_the_header() {
        for (text, delimiter) in [
            ("# x;y\nid,pw", b','),
            ("\"id\";\"PW\"", b';'),
            ("id\tpw", b'\t'),
            ("id | pw | note, more", b'|'),
            ("nothing;of it", b','),
            ("", b','),
        ] {
            assert_eq!(Table::of(text, &["id", "pw"]).delimiter, delimiter, "{text}");
        }
    }
}
