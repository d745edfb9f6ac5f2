//! Lenient readers for the JSON values that services and tokens send.

use serde_json::Value;

/// A boolean in the spellings that database-backed services produce.
pub(crate) fn boolean(value: &Value) -> Option<bool> {
    match plain(value).as_str() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

/// Unix seconds, also fractional or quoted, as milliseconds.
pub(crate) fn timestamp_ms(value: &Value) -> Option<u64> {
    let seconds = plain(value).parse::<f64>().ok().filter(|seconds| seconds.is_finite())?;
    Some((seconds * 1_000.0) as u64)
}

/// A string without its quotes; anything else as JSON.
pub(crate) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
