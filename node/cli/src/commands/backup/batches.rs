//! Splits the items of a backup into requests.

use serde_json::Value;

/// Records per request. This stays far below the nodes' limit on the body size.
const BATCH_RECORDS_MAX: usize = 200;
/// Bytes of messages or records per request. This leaves space for the surrounding JSON.
const BATCH_BYTES_MAX: usize = 512 * 1_024;

/// Splits messages, sessions or records into groups that fit into one request. An oversized one goes alone.
pub(super) fn batches_by_size<'a>(
    rows: impl IntoIterator<Item = &'a Value>,
) -> Vec<Vec<&'a Value>> {
    let mut groups: Vec<Vec<&Value>> = Vec::new();
    let mut bytes = usize::MAX;
    for row in rows {
        // A record is JSON text, which grows when it is escaped.
        let length = row["secret_message"].as_str().map_or_else(|| row.to_string().len(), str::len);
        bytes = bytes.saturating_add(length);
        match groups.last_mut() {
            Some(group) if bytes <= BATCH_BYTES_MAX && group.len() < BATCH_RECORDS_MAX => {
                group.push(row);
            }
            _ => {
                groups.push(vec![row]);
                bytes = length;
            }
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn messages_are_batched_by_size_and_oversized_ones_sent_alone() {
        let message = |length: usize| json!({ "secret_message": "x".repeat(length) });
        let half = BATCH_BYTES_MAX / 2;
        let messages = [half, half, 1, 3 * half, 1].map(message);
        let groups: Vec<usize> = batches_by_size(&messages).iter().map(Vec::len).collect();
        assert_eq!(groups, [2, 1, 1, 1]);
        let many = vec![message(1); BATCH_RECORDS_MAX + 1];
        assert_eq!(batches_by_size(&many).len(), 2);
        assert!(batches_by_size(&[]).is_empty());
    }
}
