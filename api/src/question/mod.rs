//! Node-to-node requests ("questions") for data that only the target node has. Any node's API can
//! send them, and the target's API replies.

pub(crate) mod access;
pub(crate) mod clients;
mod diagnostics;
pub(crate) mod drain;
pub(crate) mod links;
mod listeners;
mod logins;
pub(crate) mod numbers;
mod stuck;
pub(crate) mod top;
pub(crate) mod traces;
pub(crate) mod waiting;

use std::time::Duration;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::partial::note_missing;
use crate::ports::{LocalAlarm, Node, RuleFileView};
use crate::time::{now_ms, rfc3339_ms};
use clients::{ClientFilter, SubscriptionFilter};
use spanmq_api_model::{AccessRules, AlarmView, RuleFile};

/// A node that has not replied within this time counts as unreachable.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Version of the wire format of questions and replies.
const VERSION: u8 = 1;
const QUESTION_BYTES_MAX: usize = 1 << 20;
const REPLY_BYTES_MAX: usize = 16 << 20;

/// A request to one node. Add new variants only at the end, because the variant index is part of
/// the wire format.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Get the state of these links.
    LinkStates(Vec<String>),
    /// Get the metrics of one link.
    LinkMetrics(String),
    /// Reset the metrics of one link.
    ResetLinkMetrics(String),
    /// List clients, sorted by client ID.
    Clients(ClientFilter),
    /// List subscriptions, sorted by client ID and filter.
    Subscriptions(SubscriptionFilter),
    /// Disconnect a client, and end its session if `purge` is set.
    Kick { client_id: String, purge: bool },
    /// Get the node's counters and gauges.
    Numbers,
    /// Get the newest audit records.
    Audit { limit: usize, source: Option<String>, reads: Option<bool> },
    /// Get the recent state changes of one link.
    LinkEvents(String),
    /// Get the node's version, Raft position, load and clock.
    Facts,
    /// Get the access rules in force on the node.
    Rules,
    /// Check whether the node can use a link's certificate files. The argument is the link's stored
    /// JSON.
    LinkFiles(String),
    /// Get the progress of the node's drain.
    DrainState,
    /// Start a drain: redirect clients and transfer leadership.
    Drain(spanmq_api_model::DrainNode),
    /// End a drain, and accept clients again.
    EndDrain,
    /// Get the node's alarms that are not in the replicated state.
    LocalAlarms,
    /// Get the node's metric history, in total or for one link.
    History { minutes: u64, link: Option<String> },
    /// List the certificates that the node presents or trusts.
    Certificates,
    /// Wait until the node has applied all committed Raft entries.
    CatchUp,
    /// Catch up with the leader, then enforce the named ban, or all bans.
    UpdateBans(Option<String>),
    /// List the node's MQTT listeners.
    Listeners,
    /// Subscribe a client.
    Subscribe(String, spanmq_api_model::NewSubscription),
    /// Unsubscribe a client from a filter.
    Unsubscribe(String, String),
    /// Disconnect clients, and end their sessions. The reply lists those that the node had.
    KickAll(Vec<String>),
    /// Catch up with the leader, then enforce the rule sets.
    EnforceRuleSets,
    /// Check the access of a client that is connected to the node.
    CheckConnected(spanmq_api_model::AccessCheckQuery),
    /// List the stuck messages of a link.
    Stuck(String),
    /// Discard the oldest messages of a stuck entry.
    DiscardStuck { link: String, id: u64, through: u64, limit: usize },
    /// End a link's pauses after failures.
    RetryLink(String),
    /// Get a trace's events, after the number that the reader has of each node.
    Trace(String, std::collections::BTreeMap<String, usize>),
    /// Get what uses the node's memory and disk.
    Usage,
    /// Get the node's settings, recent warnings and link events.
    Diagnostics,
    /// Forget the cached decisions of HTTP rule sources.
    ClearAuthorizationCache,
    /// Start, read or discard the sample of topics with this ID.
    TopicSample(String, top::Action),
    /// List or summarise the messages of a session or a link.
    Waiting(waiting::Ask),
    /// List the logins that the node has granted without a quorum.
    LocalLogins,
    /// End a user's local logins. The reply says whether there were any.
    EndLocalLogins(String),
    /// Add sessions of a backup to the node's homes. The reply has the outcome of each.
    RestoreSessions(Vec<spanmq_mqtt::SavedSession>),
}

/// The version, Raft position, load and clock that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Facts {
    pub(crate) version: String,
    /// The commit that the node was built from.
    pub(crate) commit: String,
    pub(crate) term: u64,
    pub(crate) applied: u64,
    pub(crate) connections: u64,
    pub(crate) memory_used: Option<u64>,
    pub(crate) uptime_ms: u64,
    /// The node's wall clock.
    unix_ms: u64,
    /// How far the node's expiry clock, used for sessions, wills and retained messages, is ahead of
    /// its wall clock.
    pub(crate) expiry_offset_ms: i64,
    /// How far the node's clock is ahead of the requesting node's. The requesting node computes it.
    #[serde(skip)]
    pub(crate) clock_offset_ms: i64,
}

impl Facts {
    fn of(node: &dyn Node) -> Self {
        let view = node.cluster();
        let broker = node.broker();
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: node.commit().to_owned(),
            term: view.term,
            applied: view.applied,
            connections: u64::try_from(broker.metrics().clients.get()).unwrap_or(0),
            memory_used: node.resident_memory(),
            uptime_ms: u64::try_from(broker.uptime().as_millis()).unwrap_or(u64::MAX),
            unix_ms: now_ms(),
            expiry_offset_ms: spanmq_mqtt::ahead_of_wall_ms(),
            clock_offset_ms: 0,
        }
    }

    /// Computes `clock_offset_ms`, assuming that the node read its clock halfway between request
    /// and reply.
    fn with_clock_offset(mut self, asked_ms: u64, answered_ms: u64) -> Self {
        let middle = asked_ms / 2 + answered_ms / 2;
        self.clock_offset_ms = self.unix_ms.wrapping_sub(middle).cast_signed();
        self
    }
}

/// Collects the `Facts` of the members whose name passes `wanted`. Members that do not respond are
/// omitted.
pub(crate) async fn facts(
    node: &dyn Node,
    wanted: impl Fn(&str) -> bool,
) -> std::collections::BTreeMap<String, Facts> {
    let known = |(name, reply, [asked_ms, answered_ms]): Timed| {
        let facts: Facts = reply?.into_rows()?;
        Some((name, facts.with_clock_offset(asked_ms, answered_ms)))
    };
    let replies = ask_timed(node, &Question::Facts, wanted).await;
    replies.into_iter().filter_map(known).collect()
}

/// A node's reply to a `Question`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// One `NodeReport` per requested link, in request order; `None` for a link that the node does
    /// not have yet. Reports are JSON, because bincode cannot handle their omitted empty fields.
    LinkStates(Vec<Option<String>>),
    /// A `LinkMetrics` as JSON.
    LinkMetrics(Option<String>),
    /// The result of an action: false if there was nothing to act on (such as an unknown client or
    /// link), or if the node could not catch up with the leader.
    Done(bool),
    /// Any other result as JSON, usually a list of rows.
    Rows(String),
}

impl Reply {
    fn rows<T: Serialize>(rows: &T) -> Self {
        Self::Rows(serde_json::to_string(rows).unwrap_or_else(|_| "[]".to_owned()))
    }

    pub(crate) fn into_rows<T: DeserializeOwned>(self) -> Option<T> {
        match self {
            Self::Rows(text) => serde_json::from_str(&text).ok(),
            _ => None,
        }
    }
}

/// Handles an encoded question from a peer. Returns `None` if it is malformed or has another
/// version.
pub async fn answer(node: &dyn Node, question: &[u8]) -> Option<Vec<u8>> {
    pack(&local(node, &unpack::<_, QUESTION_BYTES_MAX>(question)?).await)
}

fn pack<T: Serialize>(value: &T) -> Option<Vec<u8>> {
    let mut out = vec![VERSION];
    bincode::serde::encode_into_std_write(value, &mut out, bincode::config::standard()).ok()?;
    Some(out)
}

fn unpack<T: DeserializeOwned, const BYTES_MAX: usize>(bytes: &[u8]) -> Option<T> {
    let body = bytes.strip_prefix(&[VERSION])?;
    let config = bincode::config::standard().with_limit::<BYTES_MAX>();
    let (value, _) = bincode::serde::decode_from_slice(body, config).ok()?;
    Some(value)
}

async fn local(node: &dyn Node, question: &Question) -> Reply {
    match question {
        Question::LinkStates(names) => links::local_states(node, names),
        Question::LinkMetrics(link) => links::local_metrics(node, link),
        Question::ResetLinkMetrics(link) => links::local_reset(node, link),
        Question::RetryLink(link) => Reply::Done(stuck::retry(node, link).await),
        Question::Trace(id, seen) => Reply::rows(&traces::local(node, id, seen).await),
        Question::TopicSample(id, action) => Reply::rows(&top::local(id, action)),
        Question::Facts => Reply::rows(&Facts::of(node)),
        Question::DrainState => Reply::rows(&drain::state(node)),
        Question::Drain(wanted) => Reply::rows(&drain::drain(node, wanted)),
        Question::LocalAlarms => Reply::rows(&local_alarms(node)),
        Question::EndDrain => Reply::rows(&drain::end_drain(node)),
        Question::Rules => Reply::rows(&rules(node)),
        Question::LinkEvents(link) => links::local_events(node, link),
        Question::Waiting(ask) => waiting::answer(node, ask).await,
        Question::Stuck(link) => Reply::rows(&stuck::list(node, link).await),
        Question::DiscardStuck { link, id, through, limit } => {
            let which = spanmq_link_protocol::send::Discard { through: *through, limit: *limit };
            Reply::rows(&stuck::discard(node, link, *id, which).await)
        }
        Question::LinkFiles(link) => links::local_files(node, link),
        Question::Clients(filter) => Reply::rows(&clients::local_clients(node, filter).await),
        Question::Subscriptions(filter) => {
            Reply::rows(&clients::local_subscriptions(node, filter).await)
        }
        Question::Kick { client_id, purge } => {
            Reply::Done(node.broker().kick(client_id.as_str().into(), *purge).await)
        }
        Question::Numbers => Reply::rows(&numbers::local(node).await),
        Question::History { minutes, link } => {
            Reply::rows(&node.history().points(*minutes, link.as_deref()))
        }
        Question::Certificates => Reply::rows(&node.certificates().await),
        Question::Diagnostics => Reply::rows(&diagnostics::local(node)),
        Question::Usage => Reply::rows(&node.usage().await),
        Question::Listeners => Reply::rows(&listeners::local(node)),
        Question::Subscribe(client_id, new) => {
            Reply::rows(&clients::subscribe(node, client_id, new).await)
        }
        Question::Unsubscribe(client_id, filter) => {
            Reply::rows(&node.broker().unsubscribe_client(client_id, filter.clone()).await)
        }
        Question::LocalLogins => Reply::rows(&logins::local(node)),
        Question::EndLocalLogins(name) => Reply::rows(&node.local_logins().remove_user(name)),
        Question::RestoreSessions(all) => Reply::rows(&node.broker().restore_sessions(all).await),
        Question::KickAll(ids) => kick_all(node, ids).await,
        Question::CatchUp => Reply::Done(node.barrier().await.is_ok()),
        Question::UpdateBans(name) => update_bans(node, name.clone()).await,
        Question::EnforceRuleSets => Reply::Done(access::enforce_rule_sets(node).await),
        Question::ClearAuthorizationCache => Reply::Done(access::clear_cache(node)),
        Question::CheckConnected(query) => Reply::rows(&access::check_connected(node, query).await),
        Question::Audit { limit, source, reads } => audit(node, *limit, source.as_deref(), *reads),
    }
}

fn audit(node: &dyn Node, limit: usize, source: Option<&str>, reads: Option<bool>) -> Reply {
    let wanted = |entry: &spanmq_api_model::AuditEntry| {
        source.is_none_or(|source| source == entry.source)
            && reads.is_none_or(|reads| reads == entry.is_read())
    };
    Reply::rows(&node.audit().newest(limit, wanted))
}

/// Applies the present bans. Replies whether this node could catch up with the leader first.
async fn update_bans(node: &dyn Node, name: Option<String>) -> Reply {
    let is_current = node.barrier().await.is_ok();
    node.update_bans(name).await;
    Reply::Done(is_current)
}

/// Ends the sessions of these clients. Replies with those that were here.
async fn kick_all(node: &dyn Node, ids: &[String]) -> Reply {
    let broker = node.broker();
    let were_here = join_all(ids.iter().map(|id| broker.kick(id.as_str().into(), true))).await;
    let ended = Vec::from_iter(ids.iter().zip(were_here).filter_map(|(id, it)| it.then_some(id)));
    Reply::rows(&ended)
}

/// Sends `question` to all running members in parallel. The reply is `None` for members that are
/// known to be down or do not respond in time.
pub(crate) async fn ask_all(node: &dyn Node, question: &Question) -> Vec<(String, Option<Reply>)> {
    ask_some(node, question, |_| true).await
}

/// Like `ask_all`, but only for the members whose name passes `wanted`.
pub(crate) async fn ask_some(
    node: &dyn Node,
    question: &Question,
    wanted: impl Fn(&str) -> bool,
) -> Vec<(String, Option<Reply>)> {
    let replies = ask_timed(node, question, wanted).await;
    replies.into_iter().map(|(name, reply, _)| (name, reply)).collect()
}

/// A node's name, its reply, and the local times at which the request was sent and the reply
/// arrived.
type Timed = (String, Option<Reply>, [u64; 2]);

async fn ask_timed(
    node: &dyn Node,
    question: &Question,
    wanted: impl Fn(&str) -> bool,
) -> Vec<Timed> {
    let Some(bytes) = pack(question) else { return Vec::new() };
    let members = node.cluster().members.into_iter().filter(|member| wanted(&member.name));
    let asked = members.map(|member| {
        let bytes = bytes.clone();
        async move {
            let asked_ms = now_ms();
            let reply = if member.id == node.id() {
                Some(local(node, question).await)
            } else if member.running {
                let asking = tokio::time::timeout(REPLY_TIMEOUT, node.ask(member.id, bytes));
                asking.await.ok().flatten().and_then(|bytes| unpack::<_, REPLY_BYTES_MAX>(&bytes))
            } else {
                None
            };
            if reply.is_none() {
                note_missing(&member.name);
            }
            (member.name.to_string(), reply, [asked_ms, now_ms()])
        }
    });
    join_all(asked).await
}

/// Sends `question` to all nodes, or only to the node `only`. Returns each node's name with its
/// decoded reply, and the nodes that did not respond.
pub(crate) async fn gather<T: DeserializeOwned>(
    node: &dyn Node,
    question: &Question,
    only: Option<&str>,
) -> (Vec<(String, T)>, Vec<String>) {
    let mut rows = Vec::new();
    let mut unreachable = Vec::new();
    for (name, reply) in ask_some(node, question, |name| only.is_none_or(|o| o == name)).await {
        match reply.and_then(Reply::into_rows::<T>) {
            Some(found) => rows.push((name, found)),
            None => unreachable.push(name),
        }
    }
    unreachable.iter().for_each(|name| note_missing(name));
    (rows, unreachable)
}

pub(crate) fn local_alarms(node: &dyn Node) -> Vec<AlarmView> {
    let view = |alarm: LocalAlarm| AlarmView {
        node: node.name().to_string(),
        name: alarm.name.to_owned(),
        message: alarm.message,
        details: serde_json::json!({ "resource_id": alarm.name, "reason": "limit" }),
        duration: now_ms().saturating_sub(alarm.since_ms),
        activate_at: rfc3339_ms(alarm.since_ms),
        deactivate_at: "infinity".to_owned(),
    };
    node.local_alarms().into_iter().map(view).collect()
}

/// The access rules in force on this node, in their REST form.
pub(crate) fn rules(node: &dyn Node) -> AccessRules {
    let view = node.access_rules();
    let file =
        |file: &RuleFileView| RuleFile { file: file.file.clone(), text: file.text.to_string() };
    AccessRules {
        node: node.name().to_string(),
        no_match: view.no_match.to_owned(),
        cluster_revision: view.cluster_revision,
        copied_from: node
            .get(|state| crate::copies::source_by_name(state, crate::records::ClusterRules::NAME)),
        files: view.files.iter().map(file).collect(),
        built_in_database: view.database,
        warnings: view.warnings,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_is_refused_if_truncated_or_of_another_version() {
        let read = unpack::<Question, QUESTION_BYTES_MAX>;
        let filter = ClientFilter { limit: 7, ..ClientFilter::default() };
        let mut bytes = pack(&Question::Clients(filter.clone())).unwrap();
        assert!(matches!(read(&bytes), Some(Question::Clients(found)) if found == filter));
        assert!((0..bytes.len()).all(|length| read(&bytes[..length]).is_none()));
        bytes[0] = VERSION + 1;
        assert!(read(&bytes).is_none());
    }
}
