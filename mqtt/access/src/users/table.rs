//! CSV as people type it and spreadsheets save it: blanks around values, semicolons or tabs, empty rows.
//!
//! Blanks around a value do not count, unless it stands in quotes.

/// How a line begins that says nothing.
pub(super) const COMMENT: u8 = b'#';

/// What may stand between the values; the header tells which one does.
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// A text that the library reads as it is meant. It has the lines of the original.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) text: String,
    pub(super) delimiter: u8,
}

impl Table {
    /// `columns` must be in the header; where no delimiter finds them, it is a comma.
    pub(super) fn of(text: &str, columns: &[&str]) -> Self {
        let text = text.trim_start_matches('\u{feff}');
        // Excel reads such a first line, and some write it for Excel.
        let text = if text.starts_with("sep=") { format!("#{text}") } else { text.to_owned() };
        let is_said = |line: &&str| !line.is_empty() && !line.starts_with(char::from(COMMENT));
        let header = text.split(['\n', '\r']).map(str::trim).find(is_said).unwrap_or_default();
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

/// The other name that a column may have.
pub(super) fn alias(column: &str) -> &str {
    if column == "user_id" { "username" } else { column }
}

fn bare(name: &str) -> &str {
    name.trim().trim_matches('"').trim()
}

/// Leaves out the blanks around values.
fn tidy(text: &str, delimiter: char) -> String {
    let is_blank = |c: char| c.is_whitespace() && c != delimiter && !matches!(c, '\n' | '\r');
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while !rest.is_empty() {
        rest = rest.trim_start_matches(is_blank);
        if let Some(quoted) = rest.strip_prefix('"') {
            let end = end_of_quotes(quoted);
            let (value, behind) = rest.split_at(end + 1);
            out.push_str(value);
            rest = behind;
        }
        let end = rest.find([delimiter, '\n', '\r']).unwrap_or(rest.len());
        let (value, behind) = rest.split_at(end);
        out.push_str(value.trim_end_matches(is_blank));
        let mut behind = behind.chars();
        out.extend(behind.next());
        rest = behind.as_str();
    }
    out
}

/// Where a value in quotes ends, behind its last quote; two quotes are one of the value.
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
    fn blanks_count_in_quotes_only_and_lines_stay() {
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
    fn the_header_tells_what_stands_between_values() {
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
