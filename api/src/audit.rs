//! The audit log of successful and attempted changes (O-5), and of reads of payloads. Each node keeps
//! its last 1,000 records of each kind in its data folder and also logs them. Records never contain secrets or payloads.

mod record_store;

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;
use spanmq_api_model::AuditEntry;
use spanmq_link_protocol::config::REDACTED;
use spanmq_segment::SegmentError;

use record_store::RecordStore;

/// Maximum number of records of authenticated callers per node. The oldest is dropped.
const RECORDS_MAX: usize = 1_000;
/// Maximum number of records of reads. They are stored separately, so that a program that polls a
/// payload cannot evict the changes.
const READ_RECORDS_MAX: usize = 1_000;
/// Maximum number of records of unauthenticated callers. They are stored separately, so that failed
/// logins cannot evict the other records.
const UNAUTHENTICATED_RECORDS_MAX: usize = 100;
/// Maximum size of a request body in an audit record. Longer bodies are omitted.
const BODY_BYTES_MAX: usize = 16 << 10;
/// Up to this size, a body may fit once its payload and secrets are redacted.
const COPIED_BYTES_MAX: usize = 2 << 20;
/// A JSON field is redacted if its name contains one of these words.
const SECRET_WORDS: [&str; 9] = [
    "password",
    "secret",
    "pwd",
    "token",
    "payload",
    "user_properties",
    "correlation_data",
    "authorization_code",
    "code_verifier",
];

/// The audit records of one node.
#[derive(Debug)]
pub struct AuditLog {
    authenticated: RecordStore,
    reads: RecordStore,
    unauthenticated: RecordStore,
}

impl Default for AuditLog {
    /// Creates an audit log that keeps its records in memory only.
    fn default() -> Self {
        Self {
            authenticated: RecordStore::in_memory(RECORDS_MAX),
            reads: RecordStore::in_memory(READ_RECORDS_MAX),
            unauthenticated: RecordStore::in_memory(UNAUTHENTICATED_RECORDS_MAX),
        }
    }
}

impl AuditLog {
    /// Opens an audit log that persists its records in `dir`, and loads the existing ones.
    ///
    /// # Errors
    /// Fails if the folder cannot be used. Damaged files are moved aside and cause no error.
    pub fn open(dir: &Path) -> Result<Self, SegmentError> {
        let authenticated = RecordStore::open(&dir.join("known"), RECORDS_MAX)?;
        Ok(Self {
            authenticated,
            reads: RecordStore::open(&dir.join("reads"), READ_RECORDS_MAX)?,
            unauthenticated: RecordStore::open(
                &dir.join("strangers"),
                UNAUTHENTICATED_RECORDS_MAX,
            )?,
        })
    }

    /// Adds a record and logs it. Returns a blocking closure that writes the record to disk, which
    /// the caller must run. Returns `None` if the log is in memory only, or if the maximum number
    /// of writers already wait for the disk; one of them then writes this record too.
    pub fn record(self: &Arc<Self>, entry: AuditEntry) -> Option<impl FnOnce() + Send + use<>> {
        tracing::info!(
            source = entry.source,
            from = entry.from,
            address = entry.source_ip,
            method = entry.http_method,
            operation = entry.operation,
            status = entry.http_status_code,
            "audit"
        );
        let (log, entry) = (self.clone(), Arc::new(entry));
        let must_store = self.of(&entry).add(entry.clone());
        must_store.then_some(move || log.of(&entry).store())
    }

    /// Closes the files when the node stops. Blocks on disk I/O.
    pub fn close(&self) {
        self.authenticated.close();
        self.reads.close();
        self.unauthenticated.close();
    }

    fn of(&self, entry: &AuditEntry) -> &RecordStore {
        match (entry.source.is_empty(), entry.is_read()) {
            (true, _) => &self.unauthenticated,
            (false, true) => &self.reads,
            (false, false) => &self.authenticated,
        }
    }

    /// The newest `limit` records for which `wanted` returns true, newest first.
    #[must_use]
    pub fn newest(&self, limit: usize, wanted: impl Fn(&AuditEntry) -> bool) -> Vec<AuditEntry> {
        let mut found = self.authenticated.newest(limit, &wanted);
        found.extend(self.reads.newest(limit, &wanted));
        found.extend(self.unauthenticated.newest(limit, &wanted));
        // Sort newest first by comparing strings, which is chronological for RFC 3339 in UTC.
        found.sort_by(|a, b| b.created_at.cmp(&a.created_at));
        found.truncate(limit);
        // Earlier releases stored parts of links that are redacted now.
        let redact = |entry: &AuditEntry| AuditEntry {
            body: entry.body.as_ref().map(spanmq_link_protocol::config::redact),
            ..entry.clone()
        };
        found.iter().map(|entry| redact(entry)).collect()
    }
}

/// A request body with its secrets redacted.
#[derive(Debug, Clone)]
pub(crate) struct AuditBody(pub(crate) Value);

impl AuditBody {
    /// Like [`Self::of`], but does not copy a body that is far too large to be kept.
    pub(crate) fn of_sized(body: &Value, bytes: usize, values: usize) -> Self {
        match bytes > COPIED_BYTES_MAX || values > BODY_BYTES_MAX / 2 {
            true => Self::too_long(),
            false => Self::of(body),
        }
    }

    fn too_long() -> Self {
        Self(Value::String("(too long to be kept)".to_owned()))
    }

    pub(crate) fn of(body: &Value) -> Self {
        // Apply the link configuration's redaction first: it knows which HTTP headers are secret.
        let redacted = redacted(&spanmq_link_protocol::config::redact(body));
        if redacted.to_string().len() > BODY_BYTES_MAX {
            return Self::too_long();
        }
        Self(redacted)
    }
}

/// Redacts fields with a secret name, and strings that contain a PEM private key.
fn redacted(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let field = |(name, value): (&String, &Value)| {
                let lower = name.to_ascii_lowercase();
                let is_text = !value.is_null() && !value.is_boolean();
                let hide = is_text && SECRET_WORDS.iter().any(|word| lower.contains(word));
                (name.clone(), if hide { REDACTED.into() } else { redacted(value) })
            };
            Value::Object(fields.iter().map(field).collect())
        }
        Value::Array(items) => items.iter().map(redacted).collect(),
        Value::String(text) if text.contains("PRIVATE KEY") => REDACTED.into(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_in_a_body_are_redacted_o5_a9() {
        let body = json!({
            "name": "l", "password": "hunter2", "ssl": { "password": "x", "key": "-----BEGIN PRIVATE KEY" },
            "list": [{ "api_secret": "y", "new_pwd": "z" }],
            "properties": { "user_properties": { "a": "hunter2" }, "correlation_data": "hunter2" },
        });
        let kept = AuditBody::of(&body).0.to_string();
        for secret in ["hunter2", "\"x\"", "\"y\"", "\"z\"", "BEGIN"] {
            assert!(!kept.contains(secret), "{kept}");
        }
        assert!(kept.contains("\"name\":\"l\""));
    }

    #[test]
    fn unauthenticated_records_and_reads_do_not_evict_changes() {
        let log = Arc::new(AuditLog::default());
        let record = |source: &str, second: u32| AuditEntry {
            created_at: format!("2026-01-01T00:00:{second:02}.000Z"),
            node: "n".into(),
            source: source.into(),
            from: "rest_api".into(),
            source_ip: String::new(),
            http_method: "PUT".into(),
            operation: "/x".into(),
            body: None,
            http_status_code: 200,
            operation_result: "success".into(),
            duration_ms: 0,
        };
        assert!(log.record(record("ann", 0)).is_none(), "an in-memory log needs no write");
        (0..2 * RECORDS_MAX).for_each(|_| assert!(log.record(record("", 1)).is_none()));
        assert!(log.record(record("ann", 2)).is_none());
        let newest = log.newest(RECORDS_MAX, |_| true);
        assert_eq!(newest.len(), UNAUTHENTICATED_RECORDS_MAX + 2);
        assert_eq!((newest[0].source.as_str(), newest[1].source.as_str()), ("ann", ""));
        assert_eq!(newest.last().unwrap().source, "ann");
        assert_eq!(log.newest(1, |entry| entry.source.is_empty()).len(), 1);
        let read = AuditEntry { http_method: "GET".into(), ..record("bob", 3) };
        (0..2 * RECORDS_MAX).for_each(|_| assert!(log.record(read.clone()).is_none()));
        assert_eq!(log.newest(RECORDS_MAX, |entry| entry.source == "ann").len(), 2);
    }

    #[test]
    fn oversized_body_is_replaced_by_a_placeholder() {
        let kept = AuditBody::of(&json!({ "x": "y".repeat(BODY_BYTES_MAX) })).0;
        assert_eq!(kept, json!("(too long to be kept)"));
    }
}
