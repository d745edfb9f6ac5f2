//! Requests between the nodes of this cluster, about one link.
//!
//! A request is its kind and then parts, each behind its length; the first names the link. Answers are
//! JSON, and empty for a kind that the node does not know.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use serde::de::DeserializeOwned;
use spanmq_state::NodeId;

use crate::context::Common;

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub(crate) enum Kind {
    Phase = 1,
    /// Version 0.2.0 offers one batch at a time, and waits for all its results.
    Batch = 2,
    Offer = 3,
    Confirm = 4,
    IsBehind = 5,
    RateDemand = 6,
    Backlog = 7,
    /// Names no link.
    SiteReports = 8,
}

pub(crate) fn request<'p>(
    kind: Kind,
    link: &'p str,
    parts: impl IntoIterator<Item = &'p [u8]>,
) -> Bytes {
    let mut out = vec![kind as u8];
    for part in [link.as_bytes()].into_iter().chain(parts) {
        out.put_u32(part.len() as u32);
        out.put_slice(part);
    }
    out.into()
}

/// The kind of a request, the name of its link, and its other parts.
pub(crate) fn split(mut request: Bytes) -> Option<(Kind, String, impl Iterator<Item = Bytes>)> {
    let kind = Kind::from_repr(request.try_get_u8().ok()?)?;
    let mut parts = std::iter::from_fn(move || {
        let length = request.try_get_u32().ok()? as usize;
        (length <= request.len()).then(|| request.split_to(length))
    });
    Some((kind, String::from_utf8(parts.next()?.into()).ok()?, parts))
}

pub(crate) fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes).ok()
}

/// The other members.
pub(crate) fn others(common: &Common) -> Vec<NodeId> {
    let is_other = |node: &NodeId| *node != common.node_id;
    common.ports.cluster.get(|it| it.cluster().members().map(|it| it.id).filter(is_other).collect())
}

/// The answer of each other member; none for one that has not answered within `limit`.
pub(crate) async fn ask_others<T: DeserializeOwned>(
    common: &Common,
    kind: Kind,
    link: &str,
    limit: Duration,
) -> Vec<Option<T>> {
    let ask = |node| common.ports.cluster.ask(node, request(kind, link, []), limit);
    let answers = futures_util::future::join_all(others(common).into_iter().map(ask)).await;
    answers.into_iter().map(|answer| parse(&answer?)).collect()
}
