//! Merges the waiting messages of several nodes, and converts them to their REST form.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use spanmq_api_model::{PayloadFormat, WaitingMessage};

use crate::error::{ApiError, ApiResult};
use crate::question::waiting::source::{Excerpt, Found, Row};
use crate::time::{now_ms, rfc3339_ms};

/// Takes the oldest `limit` rows with the names of their nodes, and returns whether more follow. It
/// stops early where a node has more than it sent, because those could be the next oldest.
pub(super) fn merge(excerpts: Vec<(String, Excerpt)>, limit: usize) -> (Vec<(String, Row)>, bool) {
    let open = |(node, it): (String, Excerpt)| (node, it.rows.into_iter(), it.has_more);
    let (mut nodes, mut merged) = (Vec::from_iter(excerpts.into_iter().map(open)), Vec::new());
    while merged.len() < limit {
        let fronts = nodes
            .iter()
            .enumerate()
            .filter_map(|(at, (_, rows, _))| rows.as_slice().first().map(|row| (row.order_ms, at)));
        let Some((_, oldest)) = fronts.min() else { break };
        let (node, rows, has_more) = &mut nodes[oldest];
        merged.extend(rows.next().map(|row| (node.clone(), row)));
        if *has_more && rows.as_slice().is_empty() {
            break;
        }
    }
    (merged, nodes.iter().any(|(_, rows, has_more)| *has_more || !rows.as_slice().is_empty()))
}

/// The payload as text, if it is UTF-8. A character that the size limit has split is left out.
fn text(message: &Found) -> Option<String> {
    let bytes = BASE64_STANDARD.decode(&message.payload).ok()?;
    let is_cut = bytes.len() < message.payload_bytes;
    let end = match std::str::from_utf8(&bytes) {
        Ok(_) => bytes.len(),
        Err(error) if is_cut && error.error_len().is_none() => error.valid_up_to(),
        Err(_) => return None,
    };
    Some(String::from_utf8_lossy(&bytes[..end]).into_owned())
}

/// The payload in the requested format, and the name of its encoding.
pub(super) fn payload(
    message: &Found,
    format: PayloadFormat,
) -> ApiResult<Option<(String, &'static str)>> {
    let base64 = || (message.payload.clone(), "base64");
    let plain = || text(message).map(|text| (text, "plain"));
    let not_text = || ApiError::bad_request("payload: a message is not UTF-8 text; use base64");
    Ok(match format {
        PayloadFormat::None => None,
        PayloadFormat::Base64 => Some(base64()),
        PayloadFormat::Plain => Some(plain().ok_or_else(not_text)?),
        PayloadFormat::Auto => Some(plain().unwrap_or_else(base64)),
    })
}

pub(super) fn view(
    node: String,
    message: Found,
    format: PayloadFormat,
) -> ApiResult<WaitingMessage> {
    let (payload, encoding) = payload(&message, format)?.unzip();
    Ok(WaitingMessage {
        topic: message.topic,
        qos: message.qos,
        retain: message.retain,
        from_clientid: message.from,
        payload_bytes: message.payload_bytes,
        received_at: rfc3339_ms(now_ms().saturating_sub(message.age_ms)),
        age_ms: message.age_ms,
        expires_in_ms: message.expires_in_ms,
        state: if message.is_in_flight { "in_flight" } else { "queued" }.to_owned(),
        node,
        class: message.class,
        payload,
        payload_encoding: encoding.map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {
    use spanmq_linking::waiting::Bookmark;

    use super::*;

    fn merged(nodes: [(&[u64], bool); 2], limit: usize) -> (Vec<u64>, bool) {
        let bookmark = Bookmark(0, 0);
        let row = |at: &u64| Row { log: String::new(), bookmark, order_ms: *at, message: None };
        let excerpts = nodes.map(|(times, has_more)| {
            let rows = times.iter().map(row).collect();
            (String::new(), Excerpt { rows, has_more, ..Excerpt::default() })
        });
        let (rows, hasnext) = merge(excerpts.into(), limit);
        (rows.iter().map(|(_, row)| row.order_ms).collect(), hasnext)
    }

    #[test]
    fn waiting_rows_merge_by_age_until_a_node_has_sent_too_few() {
        assert_eq!(merged([(&[1, 4], false), (&[2, 3], false)], 9), (vec![1, 2, 3, 4], false));
        assert_eq!(merged([(&[1, 4], false), (&[2, 3], false)], 3), (vec![1, 2, 3], true));
        assert_eq!(merged([(&[1, 4], false), (&[2], true)], 9), (vec![1, 2], true));
    }

    #[test]
    fn waiting_payload_is_text_unless_it_has_invalid_bytes() {
        let shown = |bytes: &[u8], payload_bytes, format| {
            let encoded = BASE64_STANDARD.encode(bytes);
            payload(&Found { payload: encoded, payload_bytes, ..Found::default() }, format)
        };
        let split = &"aü".as_bytes()[..2];
        assert_eq!(shown(split, 3, PayloadFormat::Auto), Ok(Some(("a".into(), "plain"))));
        assert_eq!(shown(split, 2, PayloadFormat::Auto), Ok(Some(("YcM=".into(), "base64"))));
        assert_eq!(shown(split, 2, PayloadFormat::Plain).unwrap_err().status, 400);
        assert_eq!(shown(b"a", 1, PayloadFormat::None), Ok(None));
    }
}
