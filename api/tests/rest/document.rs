//! Checks that the OpenAPI document matches the checked-in file and the server's responses.

use std::path::Path;

use serde_json::Value;

use crate::refusals::operations;
use crate::rig::Rig;

/// Run `UPDATE=1 cargo test -p spanmq-api --test rest document` to regenerate the file.
#[test]
fn checked_in_openapi_document_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi.json");
    let document = spanmq_api::openapi_json();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &document).unwrap();
    }
    let kept = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(kept == document, "docs/openapi.json is outdated; run this test with UPDATE=1");
}

#[test]
fn openapi_document_is_served_and_all_references_resolve() {
    let rig = Rig::start();
    let served = rig.admin().get("/openapi.json").expect(200).text;
    assert_eq!(served, spanmq_api::openapi_json());
    let document: Value = serde_json::from_str(&served).unwrap();
    assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
    let mut references = Vec::new();
    collect(&document, &mut references);
    assert!(references.len() > 100);
    for reference in references {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(document.pointer(pointer).is_some(), "{reference} does not resolve");
    }
    let ids: Vec<_> =
        operations().into_iter().map(|(_, _, op)| op["operationId"].clone()).collect();
    let unique: std::collections::HashSet<_> = ids.iter().map(Value::to_string).collect();
    assert_eq!(ids.len(), unique.len());
}

fn collect(value: &Value, into: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            into.extend(fields.get("$ref").and_then(Value::as_str).map(str::to_owned));
            fields.values().for_each(|value| collect(value, into));
        }
        Value::Array(items) => items.iter().for_each(|value| collect(value, into)),
        _ => {}
    }
}

#[test]
fn every_get_returns_a_documented_status_and_content_type() {
    let rig = Rig::start();
    for (method, path, operation) in operations() {
        // Skip `/events`, which streams indefinitely, and the paths that API keys may not use.
        let skipped = ["/users", "/api_key", "/events"].iter().any(|start| path.starts_with(start));
        if method != "GET" || skipped {
            continue;
        }
        let answer = rig.admin().get(&path);
        let status = answer.status.to_string();
        let named = operation["responses"].as_object().unwrap();
        assert!(named.contains_key(&status), "{path} returned {status}");
        assert!(!status.starts_with('5'), "{path} returned {status}");
        let kind = answer.header("content-type").unwrap().split(';').next().unwrap().to_owned();
        assert!(named[&status]["content"].get(&kind).is_some(), "{path} returned {kind}");
    }
}
