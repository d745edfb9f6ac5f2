//! Answers questions about this node's access rules.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use spanmq_access::{Action, Cause, ClientInfo, Decision};
use spanmq_api_model::{AccessCheckQuery, AccessDecision, CheckedConnection, NarrowingRule};
use spanmq_mqtt::ports::Client;
use spanmq_topic::Subscription;

use crate::error::{ApiError, ApiResult};
use crate::ports::Node;

/// Returns false if this node cannot catch up with the leader.
pub(super) async fn enforce_rule_sets(node: &dyn Node) -> bool {
    let is_current = node.barrier().await.is_ok();
    if is_current {
        node.enforce_rule_sets().await;
    }
    is_current
}

/// Always returns true: the request has no way to fail.
pub(super) fn clear_cache(node: &dyn Node) -> bool {
    node.clear_authorization_cache();
    true
}

/// Returns `None` if the client is not connected here, or the query is about another user.
pub(super) async fn check_connected(
    node: &dyn Node,
    query: &AccessCheckQuery,
) -> Option<AccessDecision> {
    let client = node.broker().connected_client(&query.clientid).await?;
    let is_same =
        query.username.is_none() || query.username.as_deref() == client.username.as_deref();
    is_same.then(|| check(node, query, Some(&client)).ok())?
}

/// Evaluates this node's rules. `connected` supplies the details that the query leaves out.
///
/// # Errors
/// 400 if the query is invalid.
pub(crate) fn check(
    node: &dyn Node,
    query: &AccessCheckQuery,
    connected: Option<&Client>,
) -> ApiResult<AccessDecision> {
    let (action, client) = (action(query)?, client(query, connected)?);
    let granted =
        connected.and_then(|it| it.grant.as_ref()?.check(&client.subject(), action, &query.topic));
    let decision = granted
        .map_or_else(|| node.check_access(&client, action, &query.topic), Decision::into_owned);
    let cause: &str = (&decision.cause).into();
    let (file, line) = match &decision.cause {
        Cause::Rule { file, line } => (Some(file.to_string()), Some(*line)),
        _ => (None, None),
    };
    let result = if decision.is_allowed() { "allow" } else { "deny" };
    let connection = connected.map(|it| CheckedConnection {
        node: node.name().to_string(),
        username: it.username.as_deref().map(str::to_owned),
    });
    Ok(AccessDecision {
        result: result.to_owned(),
        cause: cause.to_owned(),
        file,
        line,
        narrowed_by: narrowing(node, (&client, connected), action, &query.topic)
            .filter(|_| decision.is_allowed()),
        connection,
    })
}

fn narrowing(
    node: &dyn Node,
    (client, connected): (&ClientInfo, Option<&Client>),
    action: Action,
    topic: &str,
) -> Option<NarrowingRule> {
    let Action::Subscribe { qos } = action else { return None };
    let (grant, filter) =
        (connected.and_then(|it| it.grant.as_deref()), Subscription::parse(topic));
    match node.narrowing((client, grant), qos, filter.ok()?.filter())?.cause {
        Cause::Rule { file, line } => Some(NarrowingRule { file: file.to_string(), line }),
        _ => None,
    }
}

fn client(query: &AccessCheckQuery, connected: Option<&Client>) -> ApiResult<ClientInfo> {
    let address = query.ip_address.as_deref().map(str::parse::<IpAddr>).transpose();
    let address = address.map_err(|_| ApiError::bad_request("ip_address: not an IP address"))?;
    let address = address.or_else(|| Some(connected?.peer?.ip()));
    let text = |text: &Option<String>| text.as_deref().map(Arc::<str>::from);
    let listener = text(&query.listener).or_else(|| Some(connected?.listener.clone()));
    let grant = connected.and_then(|it| it.grant.as_ref());
    Ok(ClientInfo {
        client_id: query.clientid.as_str().into(),
        username: text(&query.username).or_else(|| connected?.username.clone()),
        peer_ip: address.unwrap_or(Ipv4Addr::LOCALHOST.into()),
        cert_common_name: text(&query.cert_common_name).or_else(|| connected?.cert_cn.clone()),
        client_attrs: grant.map(|grant| grant.client_attrs().clone()).unwrap_or_default(),
        listener: listener.unwrap_or_else(|| "tcp:default".into()),
        zone: connected.map_or_else(|| "default".into(), |it| it.zone.clone()),
        is_superuser: connected.is_some_and(|it| it.is_superuser),
    })
}

fn action(query: &AccessCheckQuery) -> ApiResult<Action> {
    let qos = query.qos.unwrap_or(0);
    if qos > 2 {
        return Err(ApiError::bad_request("qos: use 0, 1 or 2"));
    }
    match query.action.as_str() {
        "publish" => Ok(Action::Publish { qos, retain: query.retain.unwrap_or(false) }),
        "subscribe" => Ok(Action::Subscribe { qos }),
        _ => Err(ApiError::bad_request("action: use publish or subscribe")),
    }
}
