//! Puts a stored link's secrets into a request that has them masked, and its limits into one that
//! omits them.

use serde_json::Value;

use super::redact::{keep_stored_secrets, renames_masked_header};
use super::{LinkConfig, Reveal, Servers, ValidationError, url};

const ADVICE: &str = "Replace each ****** in the URL with its value. A stored value is kept only under the same name, and only for the same scheme, host and port.";
const HEADER_ADVICE: &str = "Replace the ****** of a renamed header with its value. A stored value is kept only under the same name.";

/// Returns `body` with the secrets of `stored` in place of the masks. A masked field without a stored
/// value is dropped.
///
/// # Errors
/// A URL has a masked value that is not stored, or that would go to another server. Or a masked header
/// was renamed.
pub(super) fn with_secrets(
    body: &Value,
    stored: Option<&LinkConfig>,
) -> Result<Value, Vec<ValidationError>> {
    let mut body = body.clone();
    let old = stored.map(|link| link.to_json(Reveal::Stored)).unwrap_or_default();
    if renames_masked_header(&body["http"]["headers"], &old["http"]["headers"]) {
        let path = ["http", "headers"].map(str::to_owned);
        return Err(vec![ValidationError::advised("masked_header", HEADER_ADVICE).at(&path)]);
    }
    keep_stored_secrets(&mut body, &old);
    super::keep_ceiling(&mut body, &old);
    if stored.is_some_and(|link| link.send_limit.is_some()) {
        keep_send(&mut body, &old);
    }
    let text = body["server"].as_str().unwrap_or_default();
    let server = Servers::parse_url(text.trim()).or_else(|_| Servers::parse(text)).ok();
    let is_same_server = server.zip(stored).is_some_and(|(new, old)| new.is_within(&old.server));
    for pointer in ["/server", "/mqtt/websocket_path"] {
        let Some(Value::String(given)) = body.pointer_mut(pointer) else { continue };
        let known = old.pointer(pointer).and_then(Value::as_str).filter(|_| is_same_server);
        *given = url::restored(given, known).ok_or_else(|| {
            let path = Vec::from_iter(pointer.split('/').skip(1).map(str::to_owned));
            vec![ValidationError::advised("masked_url", ADVICE).at(&path)]
        })?;
    }
    Ok(body)
}

/// Gives a cluster link's `body` the stored `send`, and the login that it applies to, unless it has its
/// own or `null`. Otherwise an older program or backup would let the remote read any topic.
fn keep_send(body: &mut Value, stored: &Value) {
    let is_cluster_link = body["protocol"].as_str().is_none_or(|it| it == "link");
    let Some(fields) =
        body.as_object_mut().filter(|it| is_cluster_link && !it.contains_key("send"))
    else {
        return;
    };
    fields.insert("send".into(), stored["send"].clone());
    fields.entry("inbound").or_insert_with(|| stored["inbound"].clone());
}
