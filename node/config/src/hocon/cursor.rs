//! A text cursor that tracks line and column.

/// A line and column, both starting at 1. Columns count characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) line: u32,
    pub(crate) column: u32,
}

impl Place {
    pub(super) const START: Self = Self { line: 1, column: 1 };

    pub(super) fn error(self, message: impl Into<String>) -> SyntaxError {
        SyntaxError { place: self, message: message.into() }
    }
}

/// A syntax error and its position.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SyntaxError {
    pub(crate) place: Place,
    pub(crate) message: String,
}

/// Consumes a text while tracking the current position.
pub(super) struct Cursor<'a> {
    rest: &'a str,
    place: Place,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text, place: Place::START }
    }

    pub(super) fn rest(&self) -> &'a str {
        self.rest
    }

    pub(super) fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    pub(super) fn place(&self) -> Place {
        self.place
    }

    pub(super) fn error(&self, message: impl Into<String>) -> SyntaxError {
        self.place.error(message)
    }

    /// Whether a comment starts at the cursor.
    pub(super) fn at_comment(&self) -> bool {
        self.rest.starts_with('#') || self.rest.starts_with("//")
    }

    /// Consumes `expected` if it comes next, and returns whether it did.
    pub(super) fn take(&mut self, expected: &str) -> bool {
        let comes = self.rest.starts_with(expected);
        if comes {
            self.advance(expected.len());
        }
        comes
    }

    /// Consumes and returns characters while they satisfy `wanted`.
    pub(super) fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|c| !wanted(c)).unwrap_or(self.rest.len());
        self.advance(end)
    }

    /// Consumes and returns the next `bytes` bytes, which must end on a character boundary.
    pub(super) fn advance(&mut self, bytes: usize) -> &'a str {
        let (passed, rest) = self.rest.split_at_checked(bytes).unwrap_or((self.rest, ""));
        for c in passed.chars() {
            if c == '\n' {
                self.place.line = self.place.line.saturating_add(1);
                self.place.column = 1;
            } else {
                self.place.column = self.place.column.saturating_add(1);
            }
        }
        self.rest = rest;
        passed
    }

    /// Consumes and returns whitespace, except line breaks.
    pub(super) fn blanks(&mut self) -> &'a str {
        self.take_while(|c| c != '\n' && is_blank(c))
    }

    /// Skips whitespace, line breaks and comments. Returns whether a line break was skipped.
    pub(super) fn skip_lines(&mut self) -> bool {
        let line = self.place.line;
        loop {
            self.take_while(is_blank);
            if !self.at_comment() {
                return self.place.line > line;
            }
            self.take_while(|c| c != '\n');
        }
    }
}

/// Whether `c` is HOCON whitespace: Unicode whitespace, the ASCII separators 0x1C to 0x1F, or a
/// byte-order mark, which concatenated files may contain anywhere.
pub(super) fn is_blank(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{1C}'..='\u{1F}' | '\u{FEFF}')
}
