//! Parses one HOCON file into keys, values and includes with their positions. [`super::tree`]
//! merges them.
//!
//! As an extension from EMQX, unquoted text may contain `@`: `node.name = emqx@10.0.0.1`.

use super::cursor::{Cursor, Place, SyntaxError, is_blank};
use super::quoted::quoted;

/// Maximum nesting depth, counting brackets and key segments.
pub(super) const DEPTH_MAX: usize = 48;
/// Parsing stops after this many recoverable errors.
const RECOVERED_ERRORS_MAX: usize = 1_000;

const ELLIPSIS_ERROR: &str =
    "`...` is a placeholder from an example; remove it or replace it with real content";
const NO_VALUE: &str = "this key has no value";

/// The entries of an object, in source order.
pub(super) type Section = Vec<Entry>;

pub(super) enum Entry {
    Field { path: Vec<String>, place: Place, value: Value, adds: bool },
    Include { name: String, required: bool, place: Place },
}

/// A value, made of one or more concatenated parts.
pub(super) struct Value {
    pub(super) place: Place,
    pub(super) parts: Vec<Part>,
}

pub(super) struct Part {
    /// The whitespace before this part, which is preserved in string concatenation.
    pub(super) gap: String,
    pub(super) kind: PartKind,
}

pub(super) enum PartKind {
    /// Unquoted text, which may also be a number, `true`, `false` or `null`.
    Bare {
        text: String,
        /// Whether a comment follows without a space, and so may have truncated the value.
        cut: bool,
    },
    Quoted(String),
    Reference(Reference),
    List(Vec<Value>),
    Section(Section),
}

/// `${path}` or `${?path}`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Reference {
    pub(super) path: Vec<String>,
    pub(super) optional: bool,
    pub(super) place: Place,
}

/// The result of parsing a file to its end.
pub(super) struct Parsed {
    pub(super) section: Section,
    /// Recoverable errors inside single values.
    pub(super) recovered: Vec<SyntaxError>,
}

struct Parser<'a> {
    cursor: Cursor<'a>,
    recovered: Vec<SyntaxError>,
    depth: usize,
}

/// Parses a file. The outermost braces are optional.
///
/// # Errors
/// The first unrecoverable syntax error.
pub(super) fn parse(text: &str) -> Result<Parsed, SyntaxError> {
    let mut parser = Parser { cursor: Cursor::new(text), recovered: vec![], depth: 0 };
    let cursor = &mut parser.cursor;
    cursor.skip_lines();
    let open = cursor.place();
    if cursor.peek() == Some('[') {
        return Err(open.error("a configuration must consist of keys and values, not a list"));
    }
    let braced = cursor.take("{");
    let section = parser.section(braced.then_some(open))?;
    parser.cursor.skip_lines();
    if parser.cursor.peek().is_some() {
        return Err(parser.cursor.error("text after the brace that closes the file"));
    }
    Ok(Parsed { section, recovered: parser.recovered })
}

impl<'a> Parser<'a> {
    /// Parses entries up to the brace that closes the one at `open`, or to the end of the file if
    /// `open` is `None`.
    fn section(&mut self, open: Option<Place>) -> Result<Section, SyntaxError> {
        let mut entries = vec![];
        loop {
            self.cursor.skip_lines();
            match (self.cursor.peek(), open) {
                (None, None) => return Ok(entries),
                (None, Some(open)) => return Err(open.error("this `{` is never closed")),
                (Some('}'), Some(_)) => {
                    self.cursor.advance(1);
                    return Ok(entries);
                }
                (Some(c @ (']' | '}')), _) => return Err(self.unmatched(c, '{', open)),
                (Some(','), _) => return Err(self.cursor.error("a comma with nothing before it")),
                (Some(_), _) => entries.push(self.entry()?),
            }
            self.comma();
            if self.recovered.len() > RECOVERED_ERRORS_MAX {
                return Err(self.recovered.swap_remove(0));
            }
        }
    }

    fn unmatched(&self, found: char, opened: char, open: Option<Place>) -> SyntaxError {
        self.cursor.error(match open {
            None => format!("this `{found}` has no opening bracket"),
            Some(open) => {
                format!("this `{found}` does not match the `{opened}` on line {}", open.line)
            }
        })
    }

    /// Skips the separator after a value: a line break, a comma or both.
    fn comma(&mut self) {
        self.cursor.skip_lines();
        self.cursor.take(",");
    }

    fn entry(&mut self) -> Result<Entry, SyntaxError> {
        let place = self.cursor.place();
        if self.cursor.rest().starts_with("...") {
            return Err(place.error(ELLIPSIS_ERROR));
        }
        let rest = self.cursor.rest();
        if rest.strip_prefix("include").is_some_and(|rest| !rest.starts_with(is_bare)) {
            return self.include();
        }
        let path = self.path()?;
        self.cursor.skip_lines();
        let adds = self.cursor.take("+=");
        if !adds && !self.cursor.take("=") && !self.cursor.take(":") {
            match self.cursor.peek() {
                Some('{') => {}
                Some(c) if self.cursor.place().line == place.line && !is_end(c) => {
                    return Err(self
                        .cursor
                        .error(format!("a key with `{c}` must be in double quotes")));
                }
                _ => {
                    let text = format!("`{}` is followed by neither `=` nor `{{`", shown(&path));
                    return Err(place.error(text));
                }
            }
        }
        let line = self.cursor.place().line;
        self.cursor.skip_lines();
        if self.cursor.peek().is_none_or(is_end) {
            return Err(place.error(NO_VALUE));
        }
        self.deeper(path.len())?;
        let begins = self.cursor.place().line;
        let value = self.value()?;
        self.depth -= path.len();
        if let Some(c @ ('=' | ':')) = self.cursor.peek() {
            // A `=` or `:` follows the value. If that value began on a later line than its key, it
            // is really the next key, so report that this key has no value.
            return Err(if begins > line {
                place.error(NO_VALUE)
            } else {
                let text = format!("`{c}` follows a value; is a line end or a comma missing?");
                self.cursor.error(text)
            });
        }
        Ok(Entry::Field { path, place, value, adds })
    }

    fn deeper(&mut self, levels: usize) -> Result<(), SyntaxError> {
        self.depth += levels;
        match self.depth > DEPTH_MAX {
            true => Err(self.cursor.error(format!("nested deeper than {DEPTH_MAX} levels"))),
            false => Ok(()),
        }
    }

    /// Parses an include, such as `include "x"` or `include required(file("x"))`.
    fn include(&mut self) -> Result<Entry, SyntaxError> {
        let place = self.cursor.place();
        self.cursor.advance("include".len());
        let mut open = vec![];
        let name = loop {
            self.cursor.skip_lines();
            if self.cursor.peek() == Some('"') {
                break quoted(&mut self.cursor, &mut self.recovered)?;
            }
            let word = self.cursor.take_while(|c| c.is_ascii_alphabetic());
            if !matches!(word, "required" | "file" | "url" | "classpath") || !self.cursor.take("(")
            {
                return Err(place.error(
                    "`include` needs a file name in double quotes; a key of that name needs quotes too",
                ));
            }
            open.push(word);
        };
        for word in &open {
            self.cursor.skip_lines();
            if !self.cursor.take(")") {
                return Err(place.error(format!("the bracket of `{word}(` is never closed")));
            }
        }
        if open.iter().any(|word| matches!(*word, "url" | "classpath")) || name.contains("://") {
            return Err(place.error("only files can be included, not url(…) or classpath(…)"));
        }
        Ok(Entry::Include { name, required: open.contains(&"required"), place })
    }

    /// Parses the dotted path of a key or substitution. Whitespace is kept inside a segment and
    /// trimmed around it.
    fn path(&mut self) -> Result<Vec<String>, SyntaxError> {
        let start = self.cursor.place();
        let mut path = vec![];
        let mut segment = String::new();
        let mut is_quoted = false;
        loop {
            let gap = self.cursor.blanks();
            match self.cursor.peek() {
                Some('"') => {
                    segment.push_str(if segment.is_empty() { "" } else { gap });
                    segment.push_str(&quoted(&mut self.cursor, &mut self.recovered)?);
                    is_quoted = true;
                    continue;
                }
                Some(c) if is_bare(c) && c != '.' && !self.cursor.at_comment() => {
                    segment.push_str(if segment.is_empty() { "" } else { gap });
                    segment.push_str(self.bare(|c| c != '.'));
                    continue;
                }
                _ => {}
            }
            if segment.is_empty() && !is_quoted {
                return Err(match self.cursor.peek() {
                    Some(c) if c != '.' && path.is_empty() => {
                        self.cursor.error(format!("expected a key, found `{c}`"))
                    }
                    _ => start.error("a part of this key between dots is empty"),
                });
            }
            path.push(std::mem::take(&mut segment));
            is_quoted = false;
            if !self.cursor.take(".") {
                return Ok(path);
            }
            if path.len() > DEPTH_MAX {
                return Err(start.error(format!("nested deeper than {DEPTH_MAX} levels")));
            }
        }
    }

    /// Consumes unquoted text up to whitespace, a comment or a character that HOCON allows only in
    /// quotes.
    fn bare(&mut self, more: impl Fn(char) -> bool) -> &'a str {
        let rest = self.cursor.rest();
        let end = rest
            .char_indices()
            .find(|(at, c)| {
                !is_bare(*c)
                    || !more(*c)
                    || *c == '/' && rest.get(*at..).is_some_and(|tail| tail.starts_with("//"))
            })
            .map_or(rest.len(), |(at, _)| at);
        self.cursor.advance(end)
    }

    /// Parses a value up to the end of the line, a comma or a closing bracket.
    fn value(&mut self) -> Result<Value, SyntaxError> {
        let place = self.cursor.place();
        let mut parts: Vec<Part> = vec![];
        let errors_before = self.recovered.len();
        loop {
            let gap = self.cursor.blanks();
            let Some(c) = self.cursor.peek() else { break };
            if is_end(c) || c == '\n' || self.cursor.at_comment() || matches!(c, '=' | ':') {
                // Treat `a:b` as a string with missing quotes, but `a : b` as the next key.
                if c != ':' || !gap.is_empty() || !self.ends_in_text(&parts) {
                    break;
                }
            }
            let kind = match c {
                '"' => PartKind::Quoted(quoted(&mut self.cursor, &mut self.recovered)?),
                '$' if self.cursor.rest().starts_with("${") => {
                    PartKind::Reference(self.reference()?)
                }
                '[' => PartKind::List(self.list()?),
                '{' => {
                    let open = self.cursor.place();
                    self.cursor.advance(1);
                    self.deeper(1)?;
                    let section = self.section(Some(open))?;
                    self.depth -= 1;
                    PartKind::Section(section)
                }
                _ => {
                    self.text(gap, &mut parts, errors_before)?;
                    continue;
                }
            };
            parts.push(Part { gap: gap.to_owned(), kind });
        }
        Ok(Value { place, parts })
    }

    fn ends_in_text(&self, parts: &[Part]) -> bool {
        let next = self.cursor.rest().chars().nth(1);
        matches!(parts.last(), Some(Part { kind: PartKind::Bare { .. }, .. }))
            && next.is_some_and(|c| !is_blank(c) && !is_end(c))
    }

    /// Parses a piece of unquoted text, and appends it to the preceding unquoted part, if any.
    /// `errors_before` is the error count before this value, used to report at most one error per
    /// value.
    fn text(
        &mut self,
        gap: &str,
        parts: &mut Vec<Part>,
        errors_before: usize,
    ) -> Result<(), SyntaxError> {
        let place = self.cursor.place();
        if self.cursor.rest().starts_with("...") {
            return Err(place.error(ELLIPSIS_ERROR));
        }
        let mut piece = self.bare(|_| true).to_owned();
        if is_exponent_prefix(&piece) && self.cursor.take("+") {
            piece.push('+');
        }
        if piece.is_empty() {
            piece = self.cursor.advance(self.cursor.peek().map_or(0, char::len_utf8)).to_owned();
            if self.recovered.len() == errors_before {
                self.recovered
                    .push(place.error(format!("text with `{piece}` must be in double quotes")));
            }
        }
        let ends_in_comment = self.cursor.at_comment();
        if let Some(Part { kind: PartKind::Bare { text, cut }, .. }) = parts.last_mut() {
            text.push_str(gap);
            text.push_str(&piece);
            *cut = ends_in_comment;
        } else {
            let kind = PartKind::Bare { text: piece, cut: ends_in_comment };
            parts.push(Part { gap: gap.to_owned(), kind });
        }
        Ok(())
    }

    fn list(&mut self) -> Result<Vec<Value>, SyntaxError> {
        let open = self.cursor.place();
        self.cursor.advance(1);
        self.deeper(1)?;
        let mut items = vec![];
        loop {
            self.cursor.skip_lines();
            match self.cursor.peek() {
                None => return Err(open.error("this `[` is never closed")),
                Some(']') => break,
                Some('}') => return Err(self.unmatched('}', '[', Some(open))),
                Some(',') => return Err(self.cursor.error("a comma with nothing before it")),
                Some(':') => {
                    return Err(self.cursor.error("text with `:` must be in double quotes"));
                }
                Some('=') => return Err(self.cursor.error("`=` in a list, which has no keys")),
                Some(_) => items.push(self.value()?),
            }
            self.comma();
        }
        self.cursor.advance(1);
        self.depth -= 1;
        Ok(items)
    }

    fn reference(&mut self) -> Result<Reference, SyntaxError> {
        let place = self.cursor.place();
        self.cursor.advance(2);
        let optional = self.cursor.take("?");
        let path = self.path()?;
        match self.cursor.take("}") {
            true => Ok(Reference { path, optional, place }),
            false => Err(place.error("this `${` is never closed")),
        }
    }
}

/// Whether a character is allowed in unquoted text.
fn is_bare(c: char) -> bool {
    !is_blank(c)
        && !matches!(
            c,
            '$' | '"' | '{' | '}' | '[' | ']' | ':' | '=' | ',' | '+' | '#' | '`' | '^' | '?' | '!'
        )
        && !matches!(c, '*' | '&' | '\\')
}

/// Whether `text` is the part of a number such as `1e+6` before the `+`.
fn is_exponent_prefix(text: &str) -> bool {
    text.strip_suffix(['e', 'E']).is_some_and(|digits| digits.parse::<f64>().is_ok())
}

/// Whether a character terminates a value.
fn is_end(c: char) -> bool {
    matches!(c, ',' | '}' | ']')
}

/// Formats a key for error messages, truncated to 60 characters.
fn shown(path: &[String]) -> String {
    path.join(".").chars().take(60).collect()
}
