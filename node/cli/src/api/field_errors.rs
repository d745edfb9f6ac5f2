//! Turns the API's validation errors for link fields, which arrive as JSON text, into
//! readable text.

use serde_json::Value;

/// Formats an error message as one line. A message that is not a JSON array or object is returned
/// unchanged.
pub(crate) fn plain(message: &str) -> String {
    let faults = match serde_json::from_str(message) {
        Ok(Value::Array(faults)) => faults,
        Ok(fault @ Value::Object(_)) => vec![fault],
        _ => return message.to_owned(),
    };
    faults.iter().map(sentence).collect::<Vec<_>>().join("; ")
}

/// Formats one error: the field's path, the reason and any details. Omits the value, which may be a
/// secret.
fn sentence(fault: &Value) -> String {
    let place = fault["path"].as_str().map(|path| path.trim_start_matches("root"));
    let place = place.map(|path| path.trim_start_matches('.')).filter(|path| !path.is_empty());
    let place = place.map(|path| format!("{path}: ")).unwrap_or_default();
    let is_detail = |key: &str| !matches!(key, "kind" | "path" | "reason" | "value");
    let more = fault.as_object().into_iter().flatten().filter(|(key, _)| is_detail(key));
    let more = more.map(|(key, value)| named(key, value)).collect::<Vec<_>>().join("; ");
    match (&fault["reason"], more.as_str()) {
        (Value::Null, more) => format!("{place}{more}"),
        (reason, "") => format!("{place}{}", words(reason)),
        (reason, more) => format!("{place}{} ({more})", words(reason)),
    }
}

fn named(key: &str, value: &Value) -> String {
    match key {
        "reason" => words(value),
        "unknown" => format!("unknown: {}", list(value)),
        "unmatched" => format!("other valid fields: {}", list(value)),
        key => format!("{}: {}", key.replace('_', " "), text(value)),
    }
}

/// Reformats a list of names from `a,b` to `a, b`.
fn list(names: &Value) -> String {
    names.as_str().unwrap_or_default().replace(',', ", ")
}

/// Formats a reason, which is a sentence, a code such as `required_field`, or a JSON structure.
fn words(reason: &Value) -> String {
    match reason {
        Value::String(word) if !word.contains(' ') => word.replace('_', " "),
        other => text(other),
    }
}

/// Formats a JSON value. Strings stay unchanged, because they may be user input.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => {
            fields.iter().map(|(key, value)| named(key, value)).collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn field_errors_are_formatted_with_their_path() {
        for (fault, text) in [
            (
                json!({ "kind": "validation_error", "path": "cluster.links.2",
                        "reason": "unknown_fields", "unknown": "pass_word", "unmatched": "a,b_c" }),
                "cluster.links.2: unknown fields (unknown: pass_word; other valid fields: a, b_c)",
            ),
            (json!({ "path": "root.name", "reason": "required_field" }), "name: required field"),
            (
                json!({ "path": "root.topics", "expected_data_type": "array", "got": "string" }),
                "topics: expected data type: array; got: string",
            ),
            (
                json!({ "path": "topics", "value": ["t"],
                        "reason": { "reason": "redundant_topics", "topics": ["t", "u"] } }),
                "topics: redundant topics; topics: t, u",
            ),
        ] {
            assert_eq!(plain(&fault.to_string()), text);
        }
        assert_eq!(plain("no JSON"), "no JSON");
    }
}
