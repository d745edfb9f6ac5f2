//! Violations of the configuration schema, and their JSON texts.

use serde_json::{Map, Value};

/// Maximum number of entries of a list that an error quotes.
pub(super) const LISTED_MAX: usize = 32;
/// Maximum length of a text that an error quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 1 << 10;

/// The start of a text, for an error.
pub(super) fn quoted(text: &str) -> String {
    let start = &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)];
    [start, if start.len() < text.len() { "…" } else { "" }].concat()
}

/// A copy of a value with only the start of each text and list.
fn shortened(value: &Value) -> Value {
    match value {
        Value::String(text) => quoted(text).into(),
        Value::Array(items) => items.iter().take(LISTED_MAX).map(shortened).collect(),
        Value::Object(fields) => {
            fields.iter().take(LISTED_MAX).map(|(key, it)| (quoted(key), shortened(it))).collect()
        }
        other => other.clone(),
    }
}

/// One schema violation: its path and its details, worded as EMQX words them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidationError {
    /// Field names leading from the link object to the error. Empty means the link object itself;
    /// with `None`, no path is shown.
    pub path: Option<Vec<String>>,
    /// The fields of the JSON error object other than `kind` and `path`.
    pub body: Map<String, Value>,
}

/// Selects the prefix of the path in a validation error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathBase {
    /// For a create request, paths have the form `root.<field>`.
    Create,
    /// For a request that updates a link, error paths have the form `<field>`. Errors about unknown
    /// fields instead use `cluster.links.<i>`, where `i` is the link's zero-based `position` plus
    /// 1.
    Update { position: usize },
    /// For a link in the list of links, paths have the form `cluster.links.<i>.<field>`, where `i`
    /// is the zero-based `position` plus 1.
    Saving { position: usize },
    /// For rules about the whole list of links, the path is `cluster.links`.
    List,
}

impl ValidationError {
    /// Creates an error without a path. `body` should be a JSON object.
    pub(crate) fn new(body: Value) -> ValidationError {
        let body = match body {
            Value::Object(map) => map,
            other => Map::from_iter([("reason".to_owned(), other)]),
        };
        ValidationError { path: None, body }
    }

    pub(crate) fn reason(reason: impl Into<Value>) -> ValidationError {
        ValidationError { path: None, body: Map::from_iter([("reason".to_owned(), reason.into())]) }
    }

    /// Creates an error from a machine-readable reason and advice for the user.
    pub(crate) fn advised(reason: &str, advice: &str) -> ValidationError {
        ValidationError::new(serde_json::json!({ "reason": reason, "advice": advice }))
    }

    pub(crate) fn at(mut self, path: &[String]) -> ValidationError {
        self.path = Some(path.to_vec());
        self
    }

    fn is_unknown_fields(&self) -> bool {
        self.body.get("reason").is_some_and(|reason| reason == "unknown_fields")
    }

    /// Renders the error as the JSON object that an API error message contains.
    pub fn to_json(&self, base: PathBase) -> Value {
        let mut object = Map::new();
        object.insert("kind".into(), "validation_error".into());
        if let Some(parts) = &self.path {
            let base = match base {
                PathBase::Update { position } if self.is_unknown_fields() => {
                    PathBase::Saving { position }
                }
                other => other,
            };
            object.insert("path".into(), join(base, parts).into());
        }
        object.extend(self.body.iter().map(|(key, value)| (key.clone(), shortened(value))));
        Value::Object(object)
    }
}

fn join(base: PathBase, parts: &[String]) -> String {
    let prefix = match base {
        PathBase::Create => "root".to_owned(),
        PathBase::Update { .. } => String::new(),
        PathBase::Saving { position } => format!("cluster.links.{}", position.saturating_add(1)),
        PathBase::List => "cluster.links".to_owned(),
    };
    let mut path = prefix;
    for part in parts {
        if !path.is_empty() {
            path.push('.');
        }
        path.push_str(part);
    }
    path
}

/// Builds the error `message` of a POST response: one JSON object, or an array for several errors.
pub fn all_errors_text(errors: &[ValidationError], base: PathBase) -> String {
    match errors {
        [one] => one.to_json(base).to_string(),
        all => Value::Array(all.iter().map(|error| error.to_json(base)).collect()).to_string(),
    }
}

/// Builds the error `message` of a PUT response, which reports only the first violation. Unknown
/// fields are reported only if there is no other violation, because EMQX detects them later, when
/// it saves the link.
pub fn first_error_text(errors: &[ValidationError], base: PathBase) -> String {
    let first = errors.iter().find(|error| !error.is_unknown_fields()).or(errors.first());
    first.map(|error| error.to_json(base).to_string()).unwrap_or_default()
}
