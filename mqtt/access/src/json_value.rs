//! Lenient readers for the JSON values that services and tokens send.

use serde_json::Value;

/// Reads `true`, `false`, `1` or `0`, quoted or not, as database-backed services send them.
pub(crate) fn boolean(value: &Value) -> Option<bool> {
    match plain(value).as_str() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

/// Converts Unix seconds, which may be fractional or quoted, to milliseconds.
pub(crate) fn timestamp_ms(value: &Value) -> Option<u64> {
    let seconds = plain(value).parse::<f64>().ok().filter(|seconds| seconds.is_finite())?;
    Some((seconds * 1_000.0) as u64)
}

/// Returns a JSON string without its quotes, and any other value as JSON text.
pub(crate) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
