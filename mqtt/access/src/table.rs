//! Reads every CSV file, also as people and spreadsheets write it: with spaces around values,
//! other delimiters, comments and empty rows.
//!
//! Spaces around a value are ignored unless they are inside quotes. The case of a column's name
//! does not matter.

/// The character that starts a comment line.
const COMMENT: u8 = b'#';

/// The supported delimiters. The one in use is detected from the header.
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// A CSV file with a header line.
#[derive(Debug)]
pub struct Table {
    /// The text without the spaces around values. Its lines are those of the file.
    text: String,
    delimiter: u8,
    header: csv::StringRecord,
}

/// A line of a [`Table`] that has more values than the header, or an open quote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {_0}: the number of fields differs from the header, or a quote is not closed")]
pub struct BadLine(pub u64);

/// One row of a [`Table`].
#[derive(Debug)]
pub struct TableRow<'a> {
    /// The line on which it begins, counted from 1.
    pub line: u64,
    table: &'a Table,
    values: csv::StringRecord,
}

impl Table {
    /// Reads the header. The delimiter is the one that finds the most `known` columns in it.
    #[must_use]
    pub fn new(text: &str, known: &[&str]) -> Self {
        let text = text.trim_start_matches('\u{feff}');
        // Turn Excel's `sep=` line into a comment.
        let text = if text.starts_with("sep=") { format!("#{text}") } else { text.to_owned() };
        let has_content = |line: &&str| !line.is_empty() && !line.starts_with(char::from(COMMENT));
        let header = text.split(['\n', '\r']).map(str::trim).find(has_content).unwrap_or_default();
        let is_known = |name: &&str| known.iter().any(|it| bare(name).eq_ignore_ascii_case(it));
        let found = |delimiter: &char| header.split(*delimiter).filter(is_known).count();
        let delimiter = DELIMITERS.into_iter().rev().max_by_key(found).unwrap_or(',');
        let (text, delimiter) = (tidy(&text, delimiter), delimiter as u8);
        let header = reader(&text, delimiter).headers().cloned().unwrap_or_default();
        Self { text, delimiter, header }
    }

    /// The text as it is read. It equals that of a file without needless spaces.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The names of the columns, as they are written.
    pub fn columns(&self) -> impl Iterator<Item = &str> {
        self.header.iter()
    }

    /// The line of the header.
    #[must_use]
    pub fn header_line(&self) -> u64 {
        line_of(&self.text, self.header.position())
    }

    /// The position of a column.
    #[must_use]
    pub fn find(&self, column: &str) -> Option<usize> {
        self.columns().position(|name| name.eq_ignore_ascii_case(column))
    }

    /// The rows, without the empty ones that spreadsheets write for cleared cells.
    pub fn rows(&self) -> impl Iterator<Item = Result<TableRow<'_>, BadLine>> {
        let has_open_quote = self.text.matches('"').count() % 2 == 1;
        let records = reader(&self.text, self.delimiter).into_records();
        let is_empty = |record: &csv::StringRecord| record.iter().all(str::is_empty);
        records.filter(move |record| !record.as_ref().is_ok_and(is_empty)).map(move |record| {
            let values = record.map_err(|error| BadLine(line_of(&self.text, error.position())))?;
            let line = line_of(&self.text, values.position());
            let has_extra = values.iter().skip(self.header.len()).any(|value| !value.is_empty());
            // An open quote absorbs the following lines.
            if has_extra || has_open_quote && values.as_slice().contains('\n') {
                return Err(BadLine(line));
            }
            Ok(TableRow { line, table: self, values })
        })
    }
}

impl TableRow<'_> {
    /// The value in a column, if the table has that column and the row reaches it.
    #[must_use]
    pub fn get(&self, column: &str) -> Option<&str> {
        self.values.get(self.table.find(column)?)
    }

    /// Whether the row has a value, perhaps an empty one, for each column.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.values.len() >= self.table.header.len()
    }
}

fn reader(text: &str, delimiter: u8) -> csv::Reader<&[u8]> {
    csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .comment(Some(COMMENT))
        .flexible(true)
        .from_reader(text.as_bytes())
}

/// Returns the line number of a record. The reader reports where it started scanning, so blank
/// lines and comments must be skipped.
fn line_of(text: &str, position: Option<&csv::Position>) -> u64 {
    let Some(position) = position else { return 1 };
    let start = usize::try_from(position.byte()).unwrap_or(usize::MAX);
    let mut ahead = text.as_bytes().get(start..).unwrap_or(&[]);
    let mut line = position.line();
    loop {
        match ahead {
            [b'\n', rest @ ..] => (line, ahead) = (line + 1, rest),
            [b'\r', rest @ ..] => ahead = rest,
            [COMMENT, ..] => {
                let end = ahead.iter().position(|byte| *byte == b'\n').unwrap_or(ahead.len());
                ahead = ahead.get(end..).unwrap_or(&[]);
            }
            _ => return line,
        }
    }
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
            assert_eq!(Table::new(text, &["id", "pw"]).delimiter, delimiter, "{text}");
        }
    }
}
