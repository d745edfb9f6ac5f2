//! Lists the clients and subscriptions of this node, in pagination order.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use spanmq_api_model::{Client, ClientSort, DeniedAction, Departed, NewSubscription, Subscription};
use spanmq_mqtt::query::{
    self, ClientInfo, ClientQuery, Congestion, Ranking, SubscriptionInfo, SubscriptionQuery,
};
use spanmq_reason_code::ReasonCode;
use spanmq_session::{ProtocolVersion, QoS, RetainHandling, SubscriptionOptions, WindowLimit};
use spanmq_state::region::Departure;

use crate::ports::Node;
use crate::time::rfc3339_ms;

/// Selects clients of a node: at most `limit` whose client ID sorts after `after`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClientFilter {
    pub(crate) client_id: Option<String>,
    pub(crate) like_client_id: Option<String>,
    pub(crate) username: Option<String>,
    pub(crate) like_username: Option<String>,
    pub(crate) connected: Option<bool>,
    pub(crate) after: Option<String>,
    pub(crate) limit: usize,
    /// `true` selects only the connections of links, `false` only other clients.
    pub(crate) links: Option<bool>,
    pub(crate) congested: Option<bool>,
    /// The counter to rank clients by.
    pub(crate) sort: Option<ClientSort>,
    pub(crate) more: Option<MoreConditions>,
}

/// Further client filter conditions. The broker looks up the client IDs, and the others are applied
/// to its results.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MoreConditions {
    /// The client IDs to match. An empty list matches any client.
    pub(crate) client_ids: Vec<String>,
    pub(crate) usernames: Vec<String>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) version: Option<u8>,
    pub(crate) clean_start: Option<bool>,
    pub(crate) connected_from_ms: Option<u64>,
    pub(crate) connected_until_ms: Option<u64>,
}

impl MoreConditions {
    fn accepts(&self, info: &ClientInfo) -> bool {
        let is_among = |all: &[String], name: Option<&str>| {
            all.is_empty() || all.iter().any(|it| Some(&**it) == name)
        };
        let connected = |holds: &dyn Fn(u64) -> bool| info.connected_at_ms.is_some_and(holds);
        is_among(&self.usernames, info.username.as_deref())
            && self
                .address
                .is_none_or(|it| info.peer.is_some_and(|peer| peer.ip().to_canonical() == it))
            && self.version.is_none_or(|it| info.version.map(ProtocolVersion::level) == Some(it))
            && self.clean_start.is_none_or(|it| info.clean_start == Some(it))
            && self.connected_from_ms.is_none_or(|from| connected(&|at| at >= from))
            && self.connected_until_ms.is_none_or(|until| connected(&|at| at <= until))
    }
}

/// Number of rows fetched at a time when a filter may match only a few of them.
const SCAN_BATCH: usize = 10_000;

/// Selects subscriptions of a node: at most `limit` whose client ID and filter sort after `after`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubscriptionFilter {
    pub(crate) client_id: Option<String>,
    pub(crate) filter: Option<String>,
    pub(crate) matches: Option<String>,
    pub(crate) after: Option<(String, String)>,
    pub(crate) limit: usize,
    /// `true` selects only the subscriptions of links, `false` only those of other clients.
    pub(crate) links: Option<bool>,
    /// Only subscriptions with this QoS.
    pub(crate) qos: Option<u8>,
    pub(crate) group: Option<String>,
}

pub(super) async fn local_clients(node: &dyn Node, filter: &ClientFilter) -> Vec<Client> {
    let client_ids = filter.more.iter().flat_map(|more| &more.client_ids);
    let mut query = ClientQuery {
        client_id: filter.client_id.as_deref().map(Into::into),
        client_ids: client_ids.map(|id| id.as_str().into()).collect(),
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
        limit: if filter.more.is_some() { SCAN_BATCH } else { filter.limit },
    };
    let mut found = Vec::new();
    loop {
        let rows = node.broker().clients(query.clone()).await;
        let may_have_more =
            filter.more.is_some() && filter.sort.is_none() && rows.len() == SCAN_BATCH;
        query.after = rows.last().map(|last| last.client_id.clone());
        found.extend(
            rows.into_iter()
                .filter(|info| filter.more.as_ref().is_none_or(|more| more.accepts(info))),
        );
        if !may_have_more || found.len() >= filter.limit {
            break;
        }
    }
    found.truncate(filter.limit);
    if filter.client_id.is_none() {
        found.iter_mut().for_each(|info| info.denied.clear());
    }
    found.into_iter().map(|info| client(node, info)).collect()
}

pub(crate) fn departed(departure: &Departure) -> Departed {
    Departed { region: departure.region.to_string(), at: rfc3339_ms(departure.stamp) }
}

fn client(node: &dyn Node, info: ClientInfo) -> Client {
    let departure = || node.get(|it| it.sessions().departure(&info.client_id).map(departed));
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
        clean_start: info.clean_start,
        keepalive: info.keep_alive_s,
        expiry_interval: (info.session_expiry_s != u32::MAX).then_some(info.session_expiry_s),
        subscriptions_cnt: info.subscriptions,
        mqueue_len: info.inbox_messages,
        spilled_cnt: info.spilled_messages,
        inflight_cnt: info.in_flight,
        inflight_max: info.in_flight_max,
        inflight_limited_by: info.window_limit.map(|limit| match limit {
            WindowLimit::InFlightMax => "max_inflight".to_owned(),
            WindowLimit::ReceiveMaximum => "receive_maximum".to_owned(),
            WindowLimit::Bytes => "session_memory_bytes".to_owned(),
        }),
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
        departed: (!info.connected).then(departure).flatten(),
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
    let has_more = filter.qos.is_some() || filter.group.is_some();
    let mut query = SubscriptionQuery {
        links: filter.links,
        client_id: filter.client_id.as_deref().map(Into::into),
        filter: filter.filter.as_deref().map(Into::into),
        matches: filter.matches.as_deref().map(Into::into),
        after: filter
            .after
            .as_ref()
            .map(|(id, filter)| (id.as_str().into(), filter.as_str().into())),
        limit: if has_more { SCAN_BATCH } else { filter.limit },
    };
    let is_wanted = |info: &SubscriptionInfo| {
        filter.qos.is_none_or(|qos| qos == info.qos)
            && filter.group.as_deref().is_none_or(|it| group_of(&info.filter) == Some(it))
    };
    let mut found = Vec::new();
    loop {
        let rows = node.broker().subscriptions(query.clone()).await;
        let may_have_more = has_more && rows.len() == SCAN_BATCH;
        query.after = rows.last().map(|last| (last.client_id.clone(), last.filter.as_str().into()));
        found.extend(rows.into_iter().filter(is_wanted));
        if !may_have_more || found.len() >= filter.limit {
            break;
        }
    }
    found.truncate(filter.limit);
    found.into_iter().map(|info| subscription(node, info)).collect()
}

fn group_of(filter: &str) -> Option<&str> {
    match filter.split_once('/')? {
        ("$share", rest) => rest.split('/').next(),
        (first, _) => (first == "$queue").then_some(first),
    }
}

/// Subscribes a client and returns the SUBACK reason code, or `None` if the session is not on this
/// node.
pub(super) async fn subscribe(
    node: &dyn Node,
    client_id: &str,
    new: &NewSubscription,
) -> Option<ReasonCode> {
    let options = SubscriptionOptions {
        qos: QoS::from_u8(new.qos)?,
        no_local: new.nl == 1,
        retain_as_published: new.rap == 1,
        retain_handling: RetainHandling::from_u8(new.rh)?,
        id: None,
    };
    node.broker().subscribe_client(client_id, new.topic.clone(), options).await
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
        suspended: info.is_suspended,
        restored: info.is_restored,
    }
}
