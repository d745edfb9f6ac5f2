//! Computes the final value of each key by expanding substitutions.
//!
//! A substitution yields the last value assigned to its key. A self-reference, as in `path =
//! ${path}":/opt"`, yields the previous value instead. An undefined optional substitution leaves
//! the key unchanged.

use indexmap::IndexMap;
use serde_json::Value;

use super::tree::{Joined, Layer, Piece, Slot, Target};
use crate::error::{ConfigError, Problem};
use crate::origin::{KeyPath, Node, NodeValue, Origin};
use crate::overlay::merge;

const NO_SECTION: &str =
    "a section can be joined only with another section; is a value missing before it?";

/// Maximum combined nesting depth of substitutions and brackets.
const DEPTH_MAX: usize = 128;
/// Budget for expansion: the bytes copied, plus a fixed cost per value and substitution. Without
/// it, forty lines of `b = ${a}${a}`, `c = ${b}${b}`, … would expand to a terabyte.
const COST_MAX: usize = 64 << 20;
const COST_OF_REFERENCE: usize = 512;
/// The memory of a value that a substitution copies, without its text.
const COST_OF_COPY: usize = 256;

/// The result of resolving a value. The error is boxed to keep stack frames small, because
/// resolution recurses deeply.
type Resolved<T = Option<Node>> = Result<T, Box<ConfigError>>;

struct Resolver<'a> {
    root: &'a Slot,
    env: &'a [(String, String)],
    /// The assignments that are being resolved, each as its slot and layer index.
    active: Vec<(&'a Slot, usize)>,
    /// Whether a lookup skipped an assignment in `active`, which indicates a circular reference.
    has_cycle: bool,
    depth: usize,
    /// The number of substitutions that are being expanded.
    references: usize,
    cost: usize,
}

/// Resolves all values under `root`. A `${NAME}` that matches no key is looked up in `env`.
///
/// # Errors
/// A substitution is undefined, circular or too large, or values cannot be concatenated.
pub(super) fn resolve(root: &Slot, env: &[(String, String)]) -> Result<Node, ConfigError> {
    let mut resolver =
        Resolver { root, env, active: vec![], has_cycle: false, depth: 0, references: 0, cost: 0 };
    let node = resolver.value(root, &[]).map_err(|error| *error)?;
    Ok(node.unwrap_or_else(|| Node::empty_map(Origin::Default)))
}

fn fail(origin: &Origin, message: impl Into<String>) -> Box<ConfigError> {
    let problem = Problem::Syntax { message: message.into() };
    Box::new(ConfigError { origin: origin.clone(), problem })
}

impl<'a> Resolver<'a> {
    fn spend(&mut self, cost: usize, origin: &Origin) -> Resolved<()> {
        self.cost += cost + 1;
        match self.cost > COST_MAX || self.depth > DEPTH_MAX {
            true => Err(fail(origin, "substitutions expand too much or are nested too deeply")),
            false => Ok(()),
        }
    }

    /// Resolves the value at `path` below the key `slot`. Merges the key's assignments from newest
    /// to oldest, and stops at one that replaces all earlier ones.
    fn value(&mut self, slot: &'a Slot, path: &[String]) -> Resolved {
        self.depth += 1;
        let is_copy = self.references > 0 && path.is_empty();
        self.spend(if is_copy { COST_OF_COPY } else { 0 }, &slot.origin)?;
        let active = self.active.iter().rev().find(|(active, _)| std::ptr::eq(*active, slot));
        let visible = active.map_or(slot.layers.len(), |(_, number)| *number);
        self.has_cycle |= active.is_some();
        let mut value: Option<Node> = None;
        for (number, layer) in slot.layers.iter().enumerate().take(visible).rev() {
            let (below, overrides) = match layer {
                Layer::Section(fields) => (self.section(slot, fields, path)?, false),
                Layer::Joined(joined) => {
                    self.active.push((slot, number));
                    let found = self.joined(joined, slot, path)?;
                    self.active.pop();
                    found
                }
            };
            value = match (value, below) {
                (Some(above), Some(mut below)) if is_map(&below) => {
                    let origin = above.origin.clone();
                    merge(&mut below, above);
                    below.origin = origin;
                    Some(below)
                }
                (Some(above), Some(_)) => {
                    value = Some(above);
                    break;
                }
                (above, below) => above.or(below),
            };
            if overrides || value.as_ref().is_some_and(|value| !is_map(value)) {
                break;
            }
        }
        self.depth -= 1;
        Ok(value)
    }

    fn section(
        &mut self,
        slot: &'a Slot,
        fields: &'a IndexMap<String, Slot>,
        path: &[String],
    ) -> Resolved {
        if let Some((first, rest)) = path.split_first() {
            return fields.get(first).map_or(Ok(None), |field| self.value(field, rest));
        }
        let mut values = IndexMap::with_capacity(fields.len());
        for (name, field) in fields {
            self.spend(name.len(), &field.origin)?;
            if let Some(value) = self.value(field, &[])? {
                values.insert(name.clone(), value);
            }
        }
        Ok(Some(Node { origin: slot.origin.clone(), value: NodeValue::Map(values) }))
    }

    /// Resolves `path` within one assignment. Also returns whether the assignment overrides all
    /// earlier ones.
    fn joined(
        &mut self,
        joined: &'a Joined,
        slot: &'a Slot,
        path: &[String],
    ) -> Resolved<(Option<Node>, bool)> {
        let whole = match joined.parts.as_slice() {
            [(_, Piece::Reference(target))] if !path.is_empty() => {
                // Resolve only `path` within the section that `${…}` refers to, because the
                // section's other fields may refer back to this key and look like a cycle.
                return Ok((self.reference(target, path)?, false));
            }
            [(_, piece)] => self.piece(piece, joined, slot)?,
            parts => self.join(parts, joined, slot)?,
        };
        let Some(mut whole) = whole else { return Ok((None, false)) };
        whole.origin = joined.origin.clone();
        if joined.is_section && !is_map(&whole) {
            return Err(fail(&joined.origin, NO_SECTION));
        }
        let overrides = !is_map(&whole);
        Ok((if path.is_empty() { Some(whole) } else { whole.get(path).cloned() }, overrides))
    }

    fn piece(&mut self, piece: &'a Piece, joined: &Joined, slot: &'a Slot) -> Resolved {
        let scalar = |value: Value| Some(Node::scalar(value, joined.origin.clone()));
        Ok(match piece {
            Piece::Bare(text) => {
                self.spend(text.len(), &joined.origin)?;
                scalar(bare(text))
            }
            Piece::Quoted(text) => {
                self.spend(text.len(), &joined.origin)?;
                scalar(text.as_str().into())
            }
            Piece::Reference(target) => self.reference(target, &[])?,
            Piece::Earlier => self.value(slot, &[])?,
            Piece::List(items) => {
                let mut values = Vec::with_capacity(items.len());
                for item in items {
                    values.extend(self.value(item, &[])?);
                }
                Some(Node { origin: joined.origin.clone(), value: NodeValue::List(values) })
            }
        })
    }

    /// Concatenates parts: lists into a list, sections into a section, and anything else into a
    /// string. Undefined parts count as empty.
    fn join(&mut self, parts: &'a [(String, Piece)], joined: &Joined, slot: &'a Slot) -> Resolved {
        let mut values = vec![];
        for (gap, piece) in parts {
            values.push((gap, self.piece(piece, joined, slot)?));
        }
        let known = || values.iter().filter_map(|(_, value)| value.as_ref());
        if known().next().is_none() {
            return Ok(None);
        }
        let is_list = |node: &Node| matches!(node.value, NodeValue::List(_));
        let is_null = |node: &Node| matches!(node.value, NodeValue::Scalar(Value::Null));
        let lists = known().filter(|value| is_list(value)).count();
        let maps = known().filter(|value| is_map(value)).count();
        let value = if lists > 0 {
            let mut items = vec![];
            for node in values.into_iter().filter_map(|(_, value)| value) {
                match node.value {
                    NodeValue::List(more) => items.extend(more),
                    _ if is_null(&node) => {}
                    _ => return Err(fail(&joined.origin, "a list can be joined only with a list")),
                }
            }
            NodeValue::List(items)
        } else if maps > 0 {
            let mut whole = Node::empty_map(joined.origin.clone());
            for node in values.into_iter().filter_map(|(_, value)| value) {
                if !is_map(&node) {
                    return Err(fail(&joined.origin, NO_SECTION));
                }
                merge(&mut whole, node);
            }
            whole.value
        } else {
            let mut text = String::new();
            for ((gap, value), (_, piece)) in values.iter().zip(parts) {
                text.push_str(if text.is_empty() && value.is_none() { "" } else { gap });
                match (piece, value) {
                    // Use the original spelling of unquoted numbers, as in `0x10${a}` or
                    // `1.10${a}`.
                    (Piece::Bare(bare), _) => text.push_str(bare),
                    (_, Some(Node { value: NodeValue::Scalar(value), .. })) => {
                        text.push_str(&crate::error::text(value));
                    }
                    _ => {}
                }
            }
            self.spend(text.len(), &joined.origin)?;
            NodeValue::Scalar(text.into())
        };
        Ok(Some(Node { origin: joined.origin.clone(), value }))
    }

    fn reference(&mut self, target: &'a Target, below: &[String]) -> Resolved {
        self.spend(COST_OF_REFERENCE, &target.origin)?;
        let has_cycle = std::mem::take(&mut self.has_cycle);
        for path in &target.paths {
            let path: Vec<String> = path.segments().iter().chain(below).cloned().collect();
            self.references += 1;
            let found = self.value(self.root, &path)?;
            self.references -= 1;
            if let Some(value) = found {
                self.has_cycle |= has_cycle;
                return Ok(Some(value));
            }
        }
        let key = target.paths.last().cloned().unwrap_or_default();
        let name = key.segments().join(".");
        if let Some((_, text)) = self.env.iter().find(|(known, _)| *known == name) {
            self.spend(text.len(), &target.origin)?;
            return Ok(Some(Node::scalar(text.as_str(), target.origin.clone())));
        }
        if target.optional || !below.is_empty() {
            return Ok(None);
        }
        Err(fail(&target.origin, unknown(&key, self.has_cycle)))
    }
}

fn unknown(key: &KeyPath, has_cycle: bool) -> String {
    if has_cycle {
        return format!("`${{{key}}}` is a circular reference");
    }
    format!(
        "`${{{key}}}` is neither a key of this file nor an environment variable; write `${{?{key}}}` if it is optional"
    )
}

fn is_map(node: &Node) -> bool {
    matches!(node.value, NodeValue::Map(_))
}

/// Converts unquoted text to a value. It becomes a number only if formatting that number gives the
/// same text: `007`, `1.10`, `12e3` and 23-digit numbers are more often passwords or names. Numeric
/// settings also accept strings.
pub(crate) fn bare(text: &str) -> Value {
    match text {
        "true" => true.into(),
        "false" => false.into(),
        "null" => Value::Null,
        _ => match text.parse::<serde_json::Number>() {
            Ok(number) if number.to_string() == text => number.into(),
            _ => text.into(),
        },
    }
}
