//! Finds all validation errors in a request body, not only the first. Each error is recorded, the
//! invalid value is patched in a copy of the body, and deserialization is retried. The errors come
//! from the type's own `Deserialize`, so they always agree with it.

use std::fmt::Write as _;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use serde_path_to_error::{Path, Segment};

/// Maximum number of validation errors in one response.
const FAULTS_MAX: usize = 16;
/// Maximum size of one of them, which may quote a value or a key.
const FAULT_BYTES_MAX: usize = 2 << 10;

/// The errors from deserializing `value` as a `T`, each with its field path. Empty if `value` is
/// valid.
pub(crate) fn faults<T: DeserializeOwned>(mut value: Value) -> Vec<String> {
    let mut faults = Vec::new();
    // The path of the last invalid field, and the dummy values not yet tried in its place.
    let mut place = None;
    let mut untried: Vec<Value> = Vec::new();
    while let Err(error) = serde_path_to_error::deserialize::<_, T>(&value) {
        let text = error.inner().to_string();
        let fault = Fault::of(error.path(), &text);
        if place.as_ref() != Some(&fault.pointer) {
            if faults.len() == FAULTS_MAX {
                break;
            }
            faults.push(spanmq_text::abridged(fault.message, FAULT_BYTES_MAX));
            // Stop if the error is about the body as a whole: it then has no fields to check.
            if fault.pointer.is_empty() {
                break;
            }
            untried = placeholders();
        }
        // An "unknown variant" error lists the valid variants; use the first as the placeholder.
        let word = first_expected(&text).map(Value::from);
        if text.starts_with("unknown variant") && value.pointer(&fault.pointer) != word.as_ref() {
            untried.extend(word);
        }
        let put = match (fault.is_unknown, untried.pop()) {
            (true, _) => remove(&mut value, &fault.pointer),
            (false, Some(placeholder)) => put(&mut value, &fault.pointer, placeholder),
            // Stop: no dummy value fits this field, so deserialization cannot reach later fields.
            (false, None) => false,
        };
        if !put {
            break;
        }
        place = Some(fault.pointer);
    }
    faults
}

struct Fault {
    message: String,
    /// JSON pointer (RFC 6901) to the invalid or missing value.
    pointer: String,
    /// Whether the error is about an unknown field.
    is_unknown: bool,
}

impl Fault {
    fn of(path: &Path, text: &str) -> Self {
        let (mut shown, mut pointer) = (path.to_string(), pointer(path));
        let is_unknown = text.starts_with("unknown field");
        let is_missing = text.starts_with("missing field");
        if is_unknown || is_missing {
            let name = text.split('`').nth(1).unwrap_or_default();
            let key = format!("/{}", escaped(name));
            // Append the field's name, unless the deserializer already put it in the error path.
            if !pointer.ends_with(&key) {
                pointer += &key;
                shown = if shown == "." { name.to_owned() } else { format!("{shown}.{name}") };
            }
        }
        let text = if is_missing { "it is missing" } else { text };
        Self { message: format!("{}: {text}", field(&shown)), pointer, is_unknown }
    }
}

fn field(path: &str) -> String {
    if path == "." { "The body".to_owned() } else { format!("Field {path}") }
}

fn pointer(path: &Path) -> String {
    let mut text = String::new();
    for segment in path.iter() {
        let _ = match segment {
            Segment::Seq { index } => write!(text, "/{index}"),
            Segment::Map { key } => write!(text, "/{}", escaped(key)),
            Segment::Enum { .. } | Segment::Unknown => Ok(()),
        };
    }
    text
}

fn escaped(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

/// Dummy values of different JSON types. They replace an invalid field, last one first, so that
/// deserialization can continue and find further errors.
fn placeholders() -> Vec<Value> {
    vec![json!({}), json!([]), json!(false), json!(0), json!(""), Value::Null]
}

/// The first expected value that a serde error message lists.
fn first_expected(text: &str) -> Option<&str> {
    text.split_once("expected")?.1.split('`').nth(1)
}

fn remove(value: &mut Value, pointer: &str) -> bool {
    let Some((parent, key)) = pointer.rsplit_once('/') else { return false };
    let parent = value.pointer_mut(parent).and_then(Value::as_object_mut);
    parent.and_then(|object| object.remove(&unescaped(key))).is_some()
}

fn put(value: &mut Value, pointer: &str, placeholder: Value) -> bool {
    if let Some(place) = value.pointer_mut(pointer) {
        *place = placeholder;
        return true;
    }
    let Some((parent, key)) = pointer.rsplit_once('/') else { return false };
    let parent = value.pointer_mut(parent).and_then(Value::as_object_mut);
    parent.map(|object| object.insert(unescaped(key), placeholder)).is_some()
}

fn unescaped(key: &str) -> String {
    key.replace("~1", "/").replace("~0", "~")
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Role {
        Viewer,
        Publisher,
    }

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only read")]
    struct User {
        name: String,
        role: Role,
        age: Option<u8>,
        tags: Vec<String>,
        next: Option<Box<User>>,
    }

    fn found(value: Value) -> Vec<String> {
        faults::<User>(value)
    }

    #[test]
    fn valid_body_has_no_errors() {
        assert_eq!(found(json!({ "name": "a", "role": "viewer", "tags": [] })), [""; 0]);
    }

    #[test]
    fn all_errors_are_reported_with_their_field_paths() {
        let value = json!({
            "name": 7, "role": "king", "age": "x", "a/b~c": 1,
            "next": { "name": "b", "role": "viewer", "tags": [1, "t", {}], "x": 1 },
        });
        let faults = found(value);
        for (place, what) in [
            ("Field name:", "integer `7`"),
            ("Field role:", "`viewer`"),
            ("Field age:", "expected u8"),
            ("Field a/b~c: unknown field", "expected one of"),
            ("Field next.tags[0]:", "string"),
            ("Field next.tags[2]:", "string"),
            ("Field next.x: unknown field", "`tags`"),
            ("Field tags:", "missing"),
        ] {
            let reported = faults.iter().filter(|f| f.contains(place) && f.contains(what)).count();
            assert_eq!(reported, 1, "{place} {what}: {faults:#?}");
        }
        assert_eq!(faults.len(), 8, "{faults:#?}");
    }

    #[test]
    fn all_missing_fields_are_reported_together() {
        let faults = found(json!({}));
        let missing = |name: &str| format!("Field {name}: it is missing");
        assert_eq!(faults, ["name", "role", "tags"].map(missing));
    }

    #[test]
    fn number_of_reported_errors_is_limited() {
        let value: serde_json::Map<_, _> = (0..100).map(|n| (format!("f{n}"), json!(n))).collect();
        assert_eq!(found(value.into()).len(), FAULTS_MAX);
        assert_eq!(found(json!("text")).len(), 1);
    }

    #[test]
    fn error_quotes_only_the_ends_of_a_long_value() {
        let faults = found(json!({ "name": "a", "role": "x".repeat(100_000), "tags": [] }));
        assert!(faults[0].len() < 2 * FAULT_BYTES_MAX && faults[0].contains("`viewer`"));
    }
}
