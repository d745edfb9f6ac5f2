//! Reads a Mnesia backup: a `disk_log` file of terms in Erlang's external format, one per row.
//!
//! The link protocol's decoder cannot be reused, because it accepts only a fixed list of atoms.

use std::fmt;
use std::net::IpAddr;

use super::draft::quoted;

const FILE_MAGIC: &[u8] = &[1, 2, 3, 4];
const ITEM_MAGIC: &[u8] = b"bWLA";
/// Items of at least this size are preceded by an MD5 digest of their size.
const LARGE_ITEM_BYTES: usize = 65_528;
const DEPTH_MAX: u8 = 16;

pub(super) enum Term {
    Int(usize),
    Atom(String),
    Binary(Vec<u8>),
    /// A list of byte-sized integers, which represents either text or QoS levels.
    Bytes(Vec<u8>),
    Tuple(Vec<Term>),
    List(Vec<Term>),
}

impl Term {
    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Self::Atom(text) => Some(text),
            Self::Binary(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        }
    }

    pub(super) fn number(&self) -> Option<usize> {
        if let Self::Int(number) = self { Some(*number) } else { None }
    }

    /// Parses an IP address from a tuple of four (IPv4) or eight (IPv6) integers.
    pub(super) fn address(&self) -> Option<IpAddr> {
        let parts = self
            .fields()
            .iter()
            .map(|part| part.number()?.try_into().ok())
            .collect::<Option<Vec<u16>>>()?;
        match parts[..] {
            [_, _, _, _] => Vec::from_iter(parts.iter().map(u16::to_string)).join(".").parse().ok(),
            _ => <[u16; 8]>::try_from(parts).ok().map(IpAddr::from),
        }
    }

    pub(super) fn fields(&self) -> &[Self] {
        if let Self::Tuple(fields) = self { fields } else { &[] }
    }
}

/// Formats the Erlang term as it would be written in an ACL rule file.
impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined =
            |terms: &[Self]| terms.iter().map(Self::to_string).collect::<Vec<_>>().join(", ");
        match self {
            Self::Int(number) => write!(f, "{number}"),
            Self::Atom(name) if name == "and" || name == "or" => write!(f, "'{name}'"),
            Self::Atom(name) => f.write_str(name),
            Self::Bytes(levels) if levels.iter().all(|level| *level <= 2) => {
                write!(f, "{levels:?}")
            }
            Self::Binary(text) | Self::Bytes(text) => {
                f.write_str(&quoted(&String::from_utf8_lossy(text)))
            }
            Self::Tuple(terms) => write!(f, "{{{}}}", joined(terms)),
            Self::List(terms) => write!(f, "[{}]", joined(terms)),
        }
    }
}

/// The fields of each row of `table`; `None` if the file or one of these rows cannot be read.
pub(super) fn rows(file: &[u8], table: &str) -> Option<Vec<Vec<Term>>> {
    let (mut file, mut rows) = (Input(file.strip_prefix(FILE_MAGIC)?.get(4..)?), Vec::new());
    while !file.0.is_empty() {
        let size = file.number(4)?;
        file.take(4).filter(|magic| *magic == ITEM_MAGIC)?;
        file.take(if size >= LARGE_ITEM_BYTES { 16 } else { 0 })?;
        // Each item is the format version (131), then a tuple (104) that starts with the table
        // name.
        let mut item = Input(file.take(size)?.strip_prefix(&[131, 104])?);
        let arity = item.number(1)?;
        if item.term(1)?.text() == Some(table) {
            rows.push(item.terms(arity.checked_sub(1)?, DEPTH_MAX)?);
        }
    }
    Some(rows)
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn number(&mut self, bytes: usize) -> Option<usize> {
        Some(self.take(bytes)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    fn sized(&mut self, length_bytes: usize) -> Option<Vec<u8>> {
        let length = self.number(length_bytes)?;
        self.take(length).map(<[u8]>::to_vec)
    }

    fn terms(&mut self, count: usize, depth: u8) -> Option<Vec<Term>> {
        (0..count).map(|_| self.term(depth.checked_sub(1)?)).collect()
    }

    fn term(&mut self, depth: u8) -> Option<Term> {
        Some(match self.number(1)? {
            97 => Term::Int(self.number(1)?),
            98 => Term::Int(self.number(4)?),
            110 => {
                let length = self.number(1).filter(|length| *length <= size_of::<usize>())?;
                let digits = self.take(1 + length)?.strip_prefix(&[0])?;
                Term::Int(digits.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
            }
            100 | 118 => Term::Atom(String::from_utf8(self.sized(2)?).ok()?),
            115 | 119 => Term::Atom(String::from_utf8(self.sized(1)?).ok()?),
            104 => Term::Tuple(self.number(1).and_then(|arity| self.terms(arity, depth))?),
            106 => Term::List(Vec::new()),
            107 => Term::Bytes(self.sized(2)?),
            108 => {
                let items = self.number(4).and_then(|length| self.terms(length, depth))?;
                self.number(1).filter(|tail| *tail == 106).map(|_| Term::List(items))?
            }
            109 => Term::Binary(self.sized(4)?),
            _ => return None,
        })
    }
}
