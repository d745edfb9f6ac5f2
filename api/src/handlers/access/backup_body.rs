//! Writes the JSON document of a backup in chunks. With many users and rules, the whole document
//! would take more memory than the node has free.

use std::sync::Arc;

use actix_web::body::{MessageBody, SizedStream};
use actix_web::web;
use bytes::Bytes;
use futures_util::stream;
use serde::{Deserialize, Serialize};
use spanmq_state::backup::Coverage;
use spanmq_state::{Access, AccessKind};
use utoipa::ToSchema;

use super::blocking;
use crate::error::{ApiError, ApiResult};

/// A chunk ends with the record that reaches this size.
const CHUNK_BYTES: usize = 64 << 10;
/// Closes the list of records and the document.
const END: &[u8] = b"]}";

/// A user, an API key, access rules or the records of join tokens, in stored form.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupRecord {
    /// `user`, `api_key`, `acl` or `cluster`.
    pub(super) kind: String,
    /// The record's name in its table: `mqtt/…`, `dashboard/…`, `site/…`, `ban/…`, the API key,
    /// `rules`, `built_in_database/…`, `join_tokens`, `login_source` or `former_login_sources`.
    pub(super) name: String,
    /// The stored record, including the hash of its secret. It never appears in the audit log.
    pub(super) secret_record: String,
}

/// The remaining text of a document. All records come from one snapshot of the state.
#[derive(Clone)]
pub(super) struct Chunks {
    /// The text before the first access record, until it is returned.
    start: Vec<u8>,
    /// `None` after the last chunk.
    access: Option<Access>,
    last: Option<(AccessKind, Arc<str>)>,
    needs_comma: bool,
}

impl Chunks {
    /// The text of `document`, with the records of `access` appended to the list in its last field.
    pub(super) fn new(document: &impl Serialize, access: Access) -> ApiResult<Self> {
        let text = serde_json::to_vec(document).unwrap_or_default();
        let broken = || ApiError::internal("The backup cannot be written as JSON");
        let start = text.strip_suffix(END).ok_or_else(broken)?.to_vec();
        Ok(Self { needs_comma: !start.ends_with(b"["), start, access: Some(access), last: None })
    }

    /// A response body that writes each chunk when the client is ready for it. A first pass finds
    /// its length, so that a client notices a truncated backup even behind an HTTP/1.0 proxy.
    pub(super) async fn into_body(self) -> ApiResult<impl MessageBody> {
        let counted = self.clone();
        let length = blocking(move || Ok(counted.map(|it| it.len() as u64).sum::<u64>())).await?;
        let chunks = stream::try_unfold(self, |mut rest| {
            web::block(move || rest.next().map(|chunk| (Bytes::from(chunk), rest)))
        });
        Ok(SizedStream::new(length, chunks))
    }
}

impl Iterator for Chunks {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let access = self.access.take()?;
        let mut chunk = std::mem::take(&mut self.start);
        for ((kind, name), stored) in access.iter_after(self.last.take()) {
            if Coverage::of_record(*kind, name) != Some(Coverage::Record) {
                continue;
            }
            if std::mem::replace(&mut self.needs_comma, true) {
                chunk.push(b',');
            }
            let record = BackupRecord {
                kind: kind_name(*kind).to_owned(),
                name: name.to_string(),
                secret_record: stored.record.reveal().to_owned(),
            };
            serde_json::to_writer(&mut chunk, &record).expect("strings always serialise");
            if chunk.len() >= CHUNK_BYTES {
                (self.access, self.last) = (Some(access.clone()), Some((*kind, name.clone())));
                return Some(chunk);
            }
        }
        chunk.extend_from_slice(END);
        Some(chunk)
    }
}

fn kind_name(kind: AccessKind) -> &'static str {
    match kind {
        AccessKind::User => "user",
        AccessKind::ApiKey => "api_key",
        AccessKind::Acl => "acl",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use spanmq_state::{Batch, Changes, Command, State};

    use super::*;
    use crate::records::put_command;

    #[test]
    fn small_chunks_add_up_to_the_document_as_of_its_start() {
        let text = "\"".repeat(CHUNK_BYTES / 4);
        let put = |kind, name: &str| {
            Command::Access(put_command(kind, name.to_owned(), text.clone(), true, None))
        };
        let users = ["mqtt/a", "mqtt/b", "mqtt/c", "mqtt/d"];
        let mut commands = Vec::from(users.map(|name| put(AccessKind::User, name)));
        commands.extend([put(AccessKind::User, "token/a"), put(AccessKind::ApiKey, "k")]);
        let mut state = State::default();
        state.apply(1, &Batch::new(commands), &mut Changes::default());
        let chunks = Chunks::new(&json!({ "records": [] }), state.access().clone()).unwrap();
        let later = Batch::new(vec![put(AccessKind::User, "mqtt/later")]);
        state.apply(2, &later, &mut Changes::default());

        let chunks = Vec::from_iter(chunks);
        assert!(chunks.iter().all(|chunk| chunk.len() < 2 * CHUNK_BYTES));
        let document: Value = serde_json::from_slice(&chunks.concat()).unwrap();
        let records = document["records"].as_array().unwrap();
        assert!(records.iter().all(|record| record["secret_record"] == text));
        let mut names = Vec::from_iter(records.iter().filter_map(|it| it["name"].as_str()));
        names.sort_unstable();
        assert_eq!(names, ["k", "mqtt/a", "mqtt/b", "mqtt/c", "mqtt/d"]);
    }

    #[test]
    fn document_without_access_records_is_unchanged() {
        for document in [json!({ "records": [] }), json!({ "records": [{}] })] {
            let text = Vec::from_iter(Chunks::new(&document, Access::default()).unwrap().flatten());
            assert_eq!(text, document.to_string().into_bytes());
        }
    }
}
