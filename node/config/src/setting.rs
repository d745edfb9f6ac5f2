//! Traits for reading a setting, displaying it and generating its JSON Schema.
//!
//! [`crate::declare`] combines settings into sections.

use std::collections::BTreeMap;
use std::path::Path;

use indexmap::IndexMap;
use serde_json::{Map, Value, json};

use crate::error::{ConfigError, Problem, Warning, closest, text};
use crate::origin::{KeyPath, Node, NodeValue, Origin};
use crate::variables::Variables;

/// Something that can be read from the configuration: a scalar, a list, a map or a section.
pub(crate) trait Setting: Sized {
    /// Reads `node`. A missing or invalid value falls back to `default`.
    fn read(node: Option<&Node>, default: Self, at: &KeyPath, reader: &mut Reader<'_>) -> Self;
    /// Returns the value for display, with secrets as `***`.
    fn show(&self) -> Value;
    /// JSON Schema of the setting.
    fn schema() -> Value;
    /// The default value where no field declares one: for an element of a list, or an entry in a
    /// map of named sections.
    fn blank() -> Self;
    /// Whether this is a scalar, so that a list of it may be written as the string `a, b`.
    const IS_SCALAR: bool = false;
}

/// A setting with a single value, as opposed to a list or section.
pub(crate) trait Scalar: Sized {
    /// Parses the setting from a configuration value.
    ///
    /// # Errors
    /// A description of the expected value, which completes the sentence "… is not".
    fn parse(value: &Value, hint: &Hint<'_, Self>) -> Result<Self, String>;
    fn show(&self) -> Value;
    fn schema() -> Value;
    /// A placeholder that replaces an invalid value, so that reading can go on and find more
    /// errors.
    fn blank() -> Self;
    /// Resolves a relative path against `base`. Returns `None` for types that are not paths.
    fn rebase(&self, _base: &Path) -> Option<Self> {
        None
    }
    /// Returns a warning if the value is valid but probably a mistake.
    fn likely_mistake(_value: &Value) -> Option<String> {
        None
    }
    /// Whether the value must be hidden in messages.
    const SECRET: bool = false;
}

/// Context for parsing a scalar.
pub(crate) struct Hint<'a, T> {
    pub(crate) default: &'a T,
    /// The folder against which relative paths are resolved; empty for the working directory.
    pub(crate) base: &'a Path,
}

/// One line of `config show --effective`.
#[derive(Debug, Clone, PartialEq)]
pub struct Effective {
    pub key: KeyPath,
    /// The value for display, with secrets as `***`.
    pub value: Value,
    pub origin: Origin,
}

/// Collects errors, warnings and effective values while the configuration is read.
pub(crate) struct Reader<'a> {
    /// Folder of the configuration file.
    pub(crate) base: &'a Path,
    pub(crate) errors: Vec<ConfigError>,
    pub(crate) warnings: Vec<Warning>,
    pub(crate) effective: Vec<Effective>,
    /// The keys that `${…}` substitutions in the file refer to. They are not reported as unknown.
    pub(crate) variables: &'a Variables,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(base: &'a Path, variables: &'a Variables) -> Self {
        Self { base, errors: vec![], warnings: vec![], effective: vec![], variables }
    }

    pub(crate) fn error(&mut self, origin: &Origin, problem: Problem) {
        self.errors.push(ConfigError { origin: origin.clone(), problem });
    }

    fn wrong_type(&mut self, node: &Node, at: &KeyPath, expected: &str) {
        // Text in place of a list or section may hold its secrets, as in `headers = "Bearer …"`.
        let is_text = matches!(node.value, NodeValue::Scalar(Value::String(_)));
        let found = if is_text { "the value".into() } else { shape(node) };
        let problem = Problem::BadValue { key: at.clone(), found, expected: expected.to_owned() };
        self.error(&node.origin, problem);
    }

    /// Returns the fields of a section, and reports keys that are not in `known`.
    pub(crate) fn section<'n>(
        &mut self,
        node: Option<&'n Node>,
        at: &KeyPath,
        known: &[&'static str],
    ) -> Option<&'n IndexMap<String, Node>> {
        let fields = self.map(node, at)?;
        for (key, child) in fields {
            let path = at.child(key.as_str());
            if known.contains(&key.as_str()) || is_null(child) {
                continue;
            }
            if self.variables.is_referenced(&path) {
                continue;
            }
            if crate::emqx_keys::explain(&path, child, &mut self.errors, &mut self.warnings) {
                continue;
            }
            let nearest = closest(key, known.iter().copied()).map(|near| at.child(near));
            let problem = Problem::UnknownKey { nearest, key: path };
            self.error(&child.origin, problem);
        }
        Some(fields)
    }

    pub(crate) fn map<'n>(
        &mut self,
        node: Option<&'n Node>,
        at: &KeyPath,
    ) -> Option<&'n IndexMap<String, Node>> {
        let node = node?;
        match &node.value {
            NodeValue::Map(fields) => Some(fields),
            _ if is_null(node) => None,
            _ => {
                self.wrong_type(node, at, "a section in braces");
                None
            }
        }
    }

    /// Returns the elements of a list, or reports an error if the node is not a list.
    pub(crate) fn list<'n>(&mut self, node: Option<&'n Node>, at: &KeyPath) -> Vec<&'n Node> {
        let Some(node) = node.filter(|node| !is_null(node)) else { return vec![] };
        let items = match &node.value {
            NodeValue::List(items) => Some(items.iter().collect()),
            NodeValue::Map(fields) => numbered(fields),
            NodeValue::Scalar(_) => None,
        };
        items.unwrap_or_else(|| {
            self.wrong_type(node, at, "a list in brackets");
            vec![]
        })
    }

    /// Returns `value` if it is in `range`. Otherwise reports an error and returns `default`.
    pub(crate) fn in_range<T: Setting + PartialOrd + Clone>(
        &mut self,
        node: Option<&Node>,
        at: &KeyPath,
        value: T,
        default: T,
        range: &std::ops::RangeInclusive<T>,
    ) -> T {
        // An optional key without a value has no range.
        let is_outside = !range.contains(&value) && !value.show().is_null();
        let Some(node) = node.filter(|_| is_outside) else { return value };
        let expected =
            format!("between {} and {}", text(&range.start().show()), text(&range.end().show()));
        let problem = Problem::BadValue { key: at.clone(), found: text(&value.show()), expected };
        self.error(&node.origin, problem);
        default
    }
}

pub(crate) fn is_null(node: &Node) -> bool {
    matches!(node.value, NodeValue::Scalar(Value::Null))
}

/// Whether `text` looks like the content of a file, and so may be a secret, rather than a path or a
/// word.
pub fn is_content(text: &str) -> bool {
    /// Maximum length of one path component, and of a whole path.
    const BYTES_MAX: (usize, usize) = (255, 1_024);
    text.contains(['\n', '\r'])
        || text.contains("-----BEGIN")
        || text.len() > BYTES_MAX.1
        || text.split('/').any(|name| name.len() > BYTES_MAX.0)
}

fn shape(node: &Node) -> String {
    match &node.value {
        NodeValue::Scalar(value) if is_content(&text(value)) => "the content of a file".into(),
        NodeValue::Scalar(value) => text(value),
        NodeValue::List(_) => "a list".into(),
        NodeValue::Map(_) => "a section".into(),
    }
}

impl<T: Scalar> Setting for T {
    const IS_SCALAR: bool = true;

    fn read(node: Option<&Node>, default: Self, at: &KeyPath, reader: &mut Reader<'_>) -> Self {
        let mut origin = Origin::Default;
        let parsed = match node.filter(|node| !is_null(node)) {
            None => match T::rebase(&default, reader.base) {
                Some(rebased) => rebased,
                None => default,
            },
            Some(node) => {
                origin = node.origin.clone();
                // Relative paths in flags are resolved against the working directory.
                let from_shell = matches!(node.origin, Origin::Flag(_));
                let base = if from_shell { Path::new("") } else { reader.base };
                let result = match &node.value {
                    NodeValue::Scalar(value) => T::parse(value, &Hint { default: &default, base }),
                    _ => T::parse(&node.to_json(), &Hint { default: &default, base }),
                };
                match result {
                    Ok(value) => {
                        let likely_mistake =
                            T::likely_mistake(&node.to_json()).filter(|_| !from_shell);
                        let warning = |message| Warning::Advice {
                            key: at.clone(),
                            message,
                            origin: origin.clone(),
                        };
                        reader.warnings.extend(likely_mistake.map(warning));
                        value
                    }
                    Err(expected) => {
                        let found = if T::SECRET { "the value".into() } else { shape(node) };
                        let problem = Problem::BadValue { key: at.clone(), found, expected };
                        reader.error(&node.origin, problem);
                        default
                    }
                }
            }
        };
        reader.effective.push(Effective { key: at.clone(), value: Scalar::show(&parsed), origin });
        parsed
    }

    fn show(&self) -> Value {
        Scalar::show(self)
    }

    fn schema() -> Value {
        <T as Scalar>::schema()
    }

    fn blank() -> Self {
        <T as Scalar>::blank()
    }
}

impl<T: Setting> Setting for Option<T> {
    const IS_SCALAR: bool = T::IS_SCALAR;

    fn read(node: Option<&Node>, default: Self, at: &KeyPath, reader: &mut Reader<'_>) -> Self {
        match (node.filter(|node| !is_null(node)), default) {
            (None, None) => None,
            (node, Some(default)) => Some(T::read(node, default, at, reader)),
            (node, None) => {
                let errors = reader.errors.len();
                let value = T::read(node, T::blank(), at, reader);
                // An invalid scalar becomes `None`, so that later checks do not mistake its
                // placeholder for a real value.
                (reader.errors.len() == errors || !T::IS_SCALAR).then_some(value)
            }
        }
    }

    fn show(&self) -> Value {
        self.as_ref().map_or(Value::Null, Setting::show)
    }

    fn schema() -> Value {
        T::schema()
    }

    fn blank() -> Self {
        None
    }
}

impl<T: Setting> Setting for Vec<T> {
    fn read(node: Option<&Node>, default: Self, at: &KeyPath, reader: &mut Reader<'_>) -> Self {
        let start = reader.effective.len();
        let origin = node.map_or(Origin::Default, |node| node.origin.clone());
        let split: Vec<Node>;
        let items: Option<Vec<&Node>> = match node.map(|node| &node.value) {
            None | Some(NodeValue::Scalar(Value::Null)) => None,
            Some(NodeValue::List(items)) => Some(items.iter().collect()),
            Some(NodeValue::Map(fields)) => numbered(fields),
            Some(NodeValue::Scalar(Value::String(text))) if T::IS_SCALAR => {
                split = text
                    .split(',')
                    .map(str::trim)
                    .filter(|item| !item.is_empty())
                    .map(|item| Node::scalar(item, origin.clone()))
                    .collect();
                Some(split.iter().collect())
            }
            Some(NodeValue::Scalar(_)) => None,
        };
        if let Some(node) = node.filter(|node| items.is_none() && !is_null(node)) {
            reader.wrong_type(node, at, "a list in brackets");
        }
        let values = match items {
            None => default,
            Some(items) => items
                .into_iter()
                .enumerate()
                .map(|(index, item)| {
                    T::read(Some(item), T::blank(), &at.child((index + 1).to_string()), reader)
                })
                .collect(),
        };
        if T::IS_SCALAR || values.is_empty() {
            reader.effective.truncate(start);
            reader.effective.push(Effective { key: at.clone(), value: values.show(), origin });
        }
        values
    }

    fn show(&self) -> Value {
        Value::Array(self.iter().map(Setting::show).collect())
    }

    fn schema() -> Value {
        with_part(json!({ "type": "array" }), "items", T::schema())
    }

    fn blank() -> Self {
        vec![]
    }
}

/// Returns the elements of `{ 1 = …, 2 = … }`, which HOCON allows as a list.
fn numbered(fields: &IndexMap<String, Node>) -> Option<Vec<&Node>> {
    (1..=fields.len()).map(|index| fields.get(&index.to_string())).collect()
}

impl<T: Setting> Setting for BTreeMap<String, T> {
    fn read(node: Option<&Node>, mut default: Self, at: &KeyPath, reader: &mut Reader<'_>) -> Self {
        let fields = reader.map(node, at);
        let mut values = BTreeMap::new();
        for (name, node) in fields.into_iter().flatten().filter(|(_, node)| !is_null(node)) {
            let base = default.remove(name).unwrap_or_else(T::blank);
            let value = T::read(Some(node), base, &at.child(name.as_str()), reader);
            values.insert(name.clone(), value);
        }
        for (name, base) in default {
            let value = T::read(None, base, &at.child(name.as_str()), reader);
            values.insert(name, value);
        }
        values
    }

    fn show(&self) -> Value {
        Value::Object(self.iter().map(|(name, value)| (name.clone(), value.show())).collect())
    }

    fn schema() -> Value {
        with_part(json!({ "type": "object" }), "additionalProperties", T::schema())
    }

    fn blank() -> Self {
        BTreeMap::new()
    }
}

/// Puts the doc comment, the default and the range of a field into its schema.
pub(crate) fn described(
    mut schema: Value,
    doc: &str,
    default: Value,
    range: Option<(Value, Value)>,
) -> Value {
    if let Some(fields) = schema.as_object_mut() {
        fields.insert("description".into(), doc.trim().replace("\n ", "\n").into());
        if !default.is_null() && !default.is_object() {
            fields.insert("default".into(), default);
        }
        if let Some((min, max)) = range {
            // Write bounds like `10s` as `x-minimum` and `x-maximum`: JSON Schema allows only
            // numbers.
            let prefix = if min.is_number() && max.is_number() { "" } else { "x-" };
            fields.insert(format!("{prefix}minimum"), min);
            fields.insert(format!("{prefix}maximum"), max);
        }
    }
    schema
}

/// Builds the schema of a section from the schemas of its fields.
pub(crate) fn object_schema(doc: &str, fields: Map<String, Value>) -> Value {
    let head = json!({
        "type": "object",
        "description": doc.trim().replace("\n ", "\n"),
        "additionalProperties": false,
    });
    with_part(head, "properties", fields.into())
}

/// Moves a nested schema into `schema`. `json!` would copy it, once for each level above it.
fn with_part(mut schema: Value, key: &str, part: Value) -> Value {
    schema[key] = part;
    schema
}
