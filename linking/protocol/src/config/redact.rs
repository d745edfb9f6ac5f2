//! Redacts secrets in JSON, and restores them when a client sends redacted JSON back.

use super::ssl::{is_pem, is_pem_path};
use super::{REDACTED, url};
use serde_json::Value;

/// Fields that hold secrets, at any depth.
const SECRET_FIELDS: [&str; 3] = ["password", "keyfile", "hmac_secret"];
/// Fields that hold a URL or a part of one. A link has no `url`, but a refused request may.
const URL_FIELDS: [&str; 3] = ["server", "websocket_path", "url"];
/// The section whose fields are HTTP headers.
const HEADERS: &str = "headers";

/// Whether the name of an HTTP header suggests a secret.
pub(super) fn is_secret_header(name: &str) -> bool {
    let words =
        ["auth", "cookie", "credential", "key", "pass", "secret", "session", "sign", "token"];
    words.iter().any(|word| name.to_ascii_lowercase().contains(word))
}

/// Returns the JSON with everything redacted that may be a secret, for audit records and for those who
/// may not change the link. `file://` references are kept, and `keyfile` is kept only if it is a path.
pub fn redact(value: &Value) -> Value {
    redact_in("", value)
}

fn redact_in(section: &str, value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(name, field)| {
                match is_secret(section, name, field) || is_free_text(section, name, field) {
                    true => (name.clone(), REDACTED.into()),
                    false => (name.clone(), redact_in(name, field)),
                }
            })
            .collect(),
        Value::Array(elements) => elements.iter().map(|it| redact_in(section, it)).collect(),
        Value::String(text) if URL_FIELDS.contains(&section) => url::masked_with_path(text).into(),
        other => other.clone(),
    }
}

/// Whether the field is a body or a header with text of the user's, which may include a token.
fn is_free_text(section: &str, name: &str, value: &Value) -> bool {
    let is_template = match section {
        HEADERS => !name.eq_ignore_ascii_case("content-type"),
        _ => (section, name) == ("http", "body"),
    };
    let is_harmless = |text: &str| url::is_placeholder(text) || text.starts_with("file://");
    is_template && !value.is_null() && !value.as_str().is_some_and(is_harmless)
}

fn may_be_secret(section: &str, name: &str) -> bool {
    SECRET_FIELDS.contains(&name) || (section == HEADERS && is_secret_header(name))
}

fn is_secret(section: &str, name: &str, value: &Value) -> bool {
    match (name, value) {
        _ if value.is_null() || !may_be_secret(section, name) => false,
        ("keyfile", value) => value.as_str().is_some_and(is_pem),
        (_, value) => !value.as_str().is_some_and(|text| text.starts_with("file://")),
    }
}

/// Whether `value` is the file path that the API shows in place of a stored inline PEM text (C-10).
fn is_path_of_inline_pem(name: &str, value: &Value, stored: Option<&Value>) -> bool {
    let was_text = stored.and_then(Value::as_str).is_some_and(is_pem);
    was_text && value.as_str().is_some_and(|shown| is_pem_path(name, shown))
}

/// Restores the stored value wherever `body`, at any depth, has the redaction placeholder or the
/// path shown for an inline certificate. A placeholder without a stored value is removed.
pub(super) fn keep_stored_secrets(body: &mut Value, stored: &Value) {
    keep_in("", body, stored);
}

/// The value of a header. Names do not depend on case, but an exact match comes first.
fn header<'a>(headers: &'a Value, name: &str) -> Option<&'a Value> {
    let mut all = headers.as_object()?.iter();
    headers.get(name).or_else(|| Some(all.find(|(it, _)| it.eq_ignore_ascii_case(name))?.1))
}

/// Whether `given` has a masked header under a new name, and lacks a secret one of `stored`. Keeping the
/// value under any name would show it to those who may not read it.
pub(super) fn renames_masked_header(given: &Value, stored: &Value) -> bool {
    let (Some(new), Some(old)) = (given.as_object(), stored.as_object()) else { return false };
    new.iter().any(|(name, value)| *value == REDACTED && header(stored, name).is_none())
        && old.keys().any(|name| is_secret_header(name) && header(given, name).is_none())
}

fn keep_in(section: &str, body: &mut Value, stored: &Value) {
    match body {
        Value::Object(fields) => {
            fields.retain(|name, field| {
                let old = if section == HEADERS { header(stored, name) } else { stored.get(name) };
                let is_redacted = may_be_secret(section, name) && *field == REDACTED;
                if is_redacted || is_path_of_inline_pem(name, field, old) {
                    let Some(old) = old else { return false };
                    *field = old.clone();
                } else {
                    keep_in(name, field, stored.get(name).unwrap_or(&Value::Null));
                }
                true
            });
        }
        Value::Array(elements) => {
            for (index, element) in elements.iter_mut().enumerate() {
                keep_stored_secrets(element, stored.get(index).unwrap_or(&Value::Null));
            }
        }
        _ => {}
    }
}
