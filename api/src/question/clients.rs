//! Clients and subscriptions of one node, in the order of their pages.

use serde::{Deserialize, Serialize};
use spanmq_api_model::{Client, ClientSort, DeniedAction, Subscription};
use spanmq_mqtt::query::{
    self, ClientInfo, ClientQuery, Congestion, Ranking, SubscriptionInfo, SubscriptionQuery,
};
use spanmq_session::ProtocolVersion;

use crate::ports::Node;
use crate::time::rfc3339_ms;

/// Which clients of a node: at most `limit` after `after`, by client id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClientFilter {
    pub(crate) client_id: Option<String>,
    pub(crate) like_client_id: Option<String>,
    pub(crate) username: Option<String>,
    pub(crate) like_username: Option<String>,
    pub(crate) connected: Option<bool>,
    pub(crate) after: Option<String>,
    pub(crate) limit: usize,
    /// Version 0.1.0 ignores this and what follows.
    pub(crate) links: Option<bool>,
    pub(crate) congested: Option<bool>,
    /// Version 0.2.0 ignores this and what follows.
    pub(crate) sort: Option<ClientSort>,
}

/// Which subscriptions of a node: at most `limit` after `after`, by client id and filter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubscriptionFilter {
    pub(crate) client_id: Option<String>,
    pub(crate) filter: Option<String>,
    pub(crate) matches: Option<String>,
    pub(crate) after: Option<(String, String)>,
    pub(crate) limit: usize,
    /// Version 0.1.0 ignores this.
    pub(crate) links: Option<bool>,
}

pub(super) async fn local_clients(node: &dyn Node, filter: &ClientFilter) -> Vec<Client> {
    let query = ClientQuery {
        client_id: filter.client_id.as_deref().map(Into::into),
        like_client_id: filter.like_client_id.clone(),
        username: filter.username.as_deref().map(Into::into),
        like_username: filter.like_username.clone(),
        connected: filter.connected,
        links: filter.links,
        congested: filter.congested,
        ranking: filter.sort.map(|sort| match sort {
            ClientSort::Messages => Ranking::Messages,
            ClientSort::Bytes => Ranking::Bytes,
            ClientSort::Drops => Ranking::Drops,
            ClientSort::Reconnects => Ranking::Reconnects,
        }),
        after: filter.after.as_deref().map(Into::into),
        limit: filter.limit,
    };
    let mut found = node.broker().clients(query).await;
    if filter.client_id.is_none() {
        found.iter_mut().for_each(|info| info.denied.clear());
    }
    found.into_iter().map(|info| client(node, info)).collect()
}

fn client(node: &dyn Node, info: ClientInfo) -> Client {
    Client {
        clientid: info.client_id.to_string(),
        username: info.username.map(|name| name.to_string()),
        node: node.name().to_string(),
        via: info.via.map(|name| name.to_string()),
        connected: info.connected,
        ip_address: info.peer.map(|peer| peer.ip().to_string()),
        port: info.peer.map(|peer| peer.port()),
        listener: info.listener.map(|name| name.to_string()),
        proto_ver: info.version.map(ProtocolVersion::level),
        connected_at: info.connected_at_ms.map(rfc3339_ms),
        keepalive: info.keep_alive_s,
        expiry_interval: (info.session_expiry_s != u32::MAX).then_some(info.session_expiry_s),
        subscriptions_cnt: info.subscriptions,
        mqueue_len: info.inbox_messages,
        spilled_cnt: info.spilled_messages,
        inflight_cnt: info.in_flight,
        recv_msg: info.activity.messages_received,
        send_msg: info.activity.messages_sent,
        recv_oct: info.activity.bytes_received,
        send_oct: info.activity.bytes_sent,
        mqueue_dropped: info.activity.dropped,
        reconnects: info.activity.reconnects,
        epoch: info.epoch,
        is_link: query::is_link_id(&info.client_id),
        congestion: info.congestion.map(|congestion| match congestion {
            Congestion::Slow => "slow".to_owned(),
            Congestion::Full => "full".to_owned(),
        }),
        denied: info.denied.into_iter().map(denied).collect(),
    }
}

fn denied(action: query::DeniedAction) -> DeniedAction {
    DeniedAction {
        action: if action.is_publish { "publish" } else { "subscribe" }.to_owned(),
        topic: action.topic,
        reason: action.reason,
        count: action.count,
        at: rfc3339_ms(action.at_ms),
    }
}

pub(super) async fn local_subscriptions(
    node: &dyn Node,
    filter: &SubscriptionFilter,
) -> Vec<Subscription> {
    let query = SubscriptionQuery {
        links: filter.links,
        client_id: filter.client_id.as_deref().map(Into::into),
        filter: filter.filter.as_deref().map(Into::into),
        matches: filter.matches.as_deref().map(Into::into),
        after: filter
            .after
            .as_ref()
            .map(|(id, filter)| (id.as_str().into(), filter.as_str().into())),
        limit: filter.limit,
    };
    let found = node.broker().subscriptions(query).await;
    found.into_iter().map(|info| subscription(node, info)).collect()
}

fn subscription(node: &dyn Node, info: SubscriptionInfo) -> Subscription {
    Subscription {
        clientid: info.client_id.to_string(),
        node: node.name().to_string(),
        topic: info.filter,
        qos: info.qos,
        nl: u8::from(info.no_local),
        rap: u8::from(info.retain_as_published),
        subid: info.id,
    }
}
