//! Lists, retries and discards the stuck messages of a link on this node.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use spanmq_api_model::{StuckList, StuckMessages};
use spanmq_link_protocol::send::Discard;
use spanmq_linking::Linking;

use crate::ports::Node;
use crate::time::rfc3339;

const LISTED_MAX: usize = 100;
const PAYLOAD_BYTES_MAX: usize = 4_096;

/// Runs `work` on a thread that may wait for the disk.
async fn blocking<T: Default + Send + 'static>(
    node: &dyn Node,
    link: &str,
    work: impl FnOnce(&Linking, &str) -> T + Send + 'static,
) -> T {
    let (linking, link) = (node.linking(), link.to_owned());
    tokio::task::spawn_blocking(move || work(&linking, &link)).await.unwrap_or_default()
}

/// Converts an ID of this node to one for the cluster, and back. Two nodes have the same ID if a
/// publisher has moved between them.
fn other_id(node: &dyn Node, id: u64) -> u64 {
    id ^ node.id()
}

pub(super) async fn list(node: &dyn Node, link: &str) -> StuckList {
    let (found, total) =
        blocking(node, link, |linking, link| linking.stuck(link, LISTED_MAX)).await;
    let view = |stuck: spanmq_linking::StuckMessages| {
        let oldest = &stuck.oldest;
        let (payload, encoding) = match std::str::from_utf8(&oldest.payload) {
            Ok(text) => (text[..text.floor_char_boundary(PAYLOAD_BYTES_MAX)].to_owned(), "plain"),
            Err(_) => {
                let start = oldest.payload.get(..PAYLOAD_BYTES_MAX).unwrap_or(&oldest.payload);
                (BASE64_STANDARD.encode(start), "base64")
            }
        };
        StuckMessages {
            id: format!("{:016x}", other_id(node, stuck.id)),
            node: node.name().to_string(),
            clientid: oldest.from.as_str().to_owned(),
            topic: oldest.topic.to_string(),
            qos: oldest.qos.as_u8(),
            payload,
            payload_encoding: encoding.to_owned(),
            payload_bytes: oldest.payload.len(),
            messages: stuck.messages,
            last: format!("{:x}", stuck.last),
            since: rfc3339(stuck.since),
            attempts: stuck.attempts,
            reason: stuck.reason.word.as_str().to_owned(),
            message: stuck.reason.to_string(),
        }
    };
    StuckList { data: found.into_iter().map(view).collect(), total, unreachable: Vec::new() }
}

pub(super) async fn retry(node: &dyn Node, link: &str) -> bool {
    blocking(node, link, Linking::retry_now).await
}

pub(super) async fn discard(node: &dyn Node, link: &str, id: u64, which: Discard) -> usize {
    let id = other_id(node, id);
    blocking(node, link, move |linking, link| linking.discard_stuck(link, id, which)).await
}
