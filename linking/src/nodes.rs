//! Requests between the nodes of this cluster, about one link.
//!
//! A request is a kind byte followed by length-prefixed parts, the first of which is the link name.
//! Responses are JSON, or empty if the node has no answer, as for a link that it has not started.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use serde::de::DeserializeOwned;
use spanmq_state::NodeId;

use crate::context::Common;

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub(crate) enum Kind {
    Phase = 1,
    Offer = 3,
    Confirm = 4,
    /// Asks whether a subscriber is behind. The request's link name may be a bridge's client ID.
    IsBehind = 5,
    RateDemand = 6,
    Backlog = 7,
    /// Requests the latest status report that the node has received from each named site. The
    /// request's link name is unused.
    SiteReports = 8,
    /// Asks how far the node has sent the class that the request names.
    Front = 9,
    /// At a hub, asks whether the sites connected to the node were told about some subscriptions.
    /// The request's link name is unused.
    ConfirmDemand = 10,
    /// At a site, passes on the hub's new demand.
    Demand = 11,
    /// At a site, passes a control message to the node that is connected to the hub.
    Control = 12,
    /// Passes on the topics that a stopping node has not compared with the store yet.
    Unchecked = 13,
    /// Has the runner of a link compare all retained messages with the remote.
    Compare = 14,
    /// Asks whether the node reaches the remote of a cluster link, and so could stand in for the leader.
    Reaches = 15,
    /// Has the node dial the remote of an MQTT link, to learn whether it could own that link.
    Dial = 16,
    /// Has the runner of an MQTT link send a query for retained messages.
    Fetch = 17,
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

/// Splits a request into its kind, its link name and its remaining parts.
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

/// The IDs of all cluster members except this node.
pub(crate) fn others(common: &Common) -> Vec<NodeId> {
    let is_other = |node: &NodeId| *node != common.node_id;
    common.ports.cluster.get(|it| it.cluster().members().map(|it| it.id).filter(is_other).collect())
}

/// Sends a request to every other member. A response is `None` if it does not arrive within
/// `limit`.
pub(crate) async fn ask_others<T: DeserializeOwned>(
    common: &Common,
    kind: Kind,
    link: &str,
    limit: Duration,
) -> Vec<Option<T>> {
    send_to_others(common, request(kind, link, []), limit).await
}

/// Like [`ask_others`], for a request that has further parts.
pub(crate) async fn send_to_others<T: DeserializeOwned>(
    common: &Common,
    request: Bytes,
    limit: Duration,
) -> Vec<Option<T>> {
    let ask = |node| common.ports.cluster.ask(node, request.clone(), limit);
    let answers = futures_util::future::join_all(others(common).into_iter().map(ask)).await;
    answers.into_iter().map(|answer| parse(&answer?)).collect()
}
