//! What only a node itself knows, asked by the API of any node and answered by the API of that one.

pub(crate) mod clients;
pub(crate) mod drain;
pub(crate) mod links;
mod listeners;
pub(crate) mod numbers;

use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::ports::{Node, OwnAlarm, RuleFileView};
use crate::time::{now_ms, rfc3339_ms};
use clients::{ClientFilter, SubscriptionFilter};
use spanmq_api_model::{AccessRules, AlarmView, RuleFile};

/// A node that has not answered by then counts as unreachable.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Version of questions and answers.
const VERSION: u8 = 1;

/// A question to one node. New ones go to the end: the number of a question is its format.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Question {
    /// State of some links.
    LinkStates(Vec<String>),
    /// Metrics of one link.
    LinkMetrics(String),
    /// Zero the metrics of one link.
    ResetLinkMetrics(String),
    /// Clients, by client id.
    Clients(ClientFilter),
    /// Subscriptions, by client id and filter.
    Subscriptions(SubscriptionFilter),
    /// Disconnect a client, and end its session.
    Kick { client_id: String, purge: bool },
    /// Counters and gauges of the MQTT side.
    Numbers,
    /// Newest audit records.
    Audit { limit: usize, source: Option<String> },
    /// State changes of one link.
    LinkEvents(String),
    /// What a node says about itself.
    Facts,
    /// The rules in force.
    Rules,
    /// Whether the certificate files of a link can be used there; the link as it is stored.
    LinkFiles(String),
    /// How far it is drained.
    DrainState,
    /// Give up clients and leadership.
    Drain(spanmq_api_model::DrainNode),
    /// Take clients again.
    EndDrain,
    /// Alarms that the node keeps to itself.
    OwnAlarms,
    /// Its recent numbers, or those of one link.
    History { minutes: u64, link: Option<String> },
    /// The certificates that it presents or trusts.
    Certificates,
    /// Apply all that is committed.
    CatchUp,
    /// The same, and then act on one ban, or on all.
    UpdateBans(Option<String>),
    /// Its MQTT listeners.
    Listeners,
    /// Subscribe a client.
    Subscribe(String, spanmq_api_model::NewSubscription),
    /// Unsubscribe a client from a filter.
    Unsubscribe(String, String),
    /// Disconnect clients, and end their sessions.
    KickAll(Vec<String>),
}

/// What a node says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Facts {
    pub(crate) version: String,
    /// Absent from nodes before 0.3.0.
    #[serde(default)]
    pub(crate) commit: Option<String>,
    pub(crate) term: u64,
    pub(crate) applied: u64,
    pub(crate) connections: u64,
    pub(crate) memory_used: Option<u64>,
    pub(crate) uptime_ms: u64,
    /// Its clock; absent from older nodes.
    #[serde(default)]
    pub(crate) unix_ms: Option<u64>,
    /// How far the clock of its sessions, wills and retained messages is ahead of that.
    #[serde(default)]
    pub(crate) expiry_offset_ms: Option<i64>,
    /// How far its clock is from that of the node that asked. Worked out there.
    #[serde(skip)]
    pub(crate) clock_offset_ms: Option<i64>,
}

impl Facts {
    fn of(node: &dyn Node) -> Self {
        let view = node.cluster();
        let broker = node.broker();
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: Some(node.commit().to_owned()),
            term: view.term,
            applied: view.applied,
            connections: u64::try_from(broker.metrics().clients.get()).unwrap_or(0),
            memory_used: node.resident_memory(),
            uptime_ms: u64::try_from(broker.uptime().as_millis()).unwrap_or(u64::MAX),
            unix_ms: Some(now_ms()),
            expiry_offset_ms: Some(spanmq_mqtt::ahead_of_wall_ms()),
            clock_offset_ms: None,
        }
    }

    /// It was half-way between question and answer when the node looked at its clock.
    fn compared(mut self, asked_ms: u64, answered_ms: u64) -> Self {
        let middle = asked_ms / 2 + answered_ms / 2;
        let offset = |theirs: u64| {
            let (theirs, ours) = (i64::try_from(theirs).ok()?, i64::try_from(middle).ok()?);
            Some(theirs - ours)
        };
        self.clock_offset_ms = self.unix_ms.and_then(offset);
        self
    }
}

/// What the members whose name `wanted` takes say about themselves, as far as they answer.
pub(crate) async fn facts(
    node: &dyn Node,
    wanted: impl Fn(&str) -> bool,
) -> std::collections::BTreeMap<String, Facts> {
    let known = |(name, reply, [asked_ms, answered_ms]): Timed| {
        let facts: Facts = reply?.into_rows()?;
        Some((name, facts.compared(asked_ms, answered_ms)))
    };
    let replies = ask_timed(node, &Question::Facts, wanted).await;
    replies.into_iter().filter_map(known).collect()
}

/// Its answer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// In the order of the names; none for a link the node does not have (yet). JSON of
    /// `NodeReport`, because it has fields that are left out when empty.
    LinkStates(Vec<Option<String>>),
    /// JSON of `LinkMetrics`.
    LinkMetrics(Option<String>),
    /// Whether there was something to do.
    Done(bool),
    /// JSON of a list.
    Rows(String),
}

impl Reply {
    fn rows<T: Serialize>(rows: &T) -> Self {
        Self::Rows(serde_json::to_string(rows).unwrap_or_else(|_| "[]".to_owned()))
    }

    pub(crate) fn into_rows<T: serde::de::DeserializeOwned>(self) -> Option<T> {
        match self {
            Self::Rows(text) => serde_json::from_str(&text).ok(),
            _ => None,
        }
    }
}

/// Answers another node's question; nothing for bytes that are no question of this version.
pub async fn answer(node: &dyn Node, question: &[u8]) -> Option<Vec<u8>> {
    pack(&local(node, &read(question)?).await)
}

/// A question may grow by optional fields at its end. Older nodes ignore the extra bytes, and the zeros
/// that are added here read as `None` for what older nodes do not send.
fn read(question: &[u8]) -> Option<Question> {
    let (version, body) = question.split_first().filter(|(_, body)| !body.is_empty())?;
    let config = bincode::config::standard().with_limit::<{ 1 << 20 }>();
    let (question, _) =
        bincode::serde::decode_from_slice(&[body, &[0; 16]].concat(), config).ok()?;
    (*version == VERSION).then_some(question)
}

fn pack<T: Serialize>(value: &T) -> Option<Vec<u8>> {
    let mut out = vec![VERSION];
    bincode::serde::encode_into_std_write(value, &mut out, bincode::config::standard()).ok()?;
    Some(out)
}

fn unpack(bytes: &[u8]) -> Option<Reply> {
    let (version, body) = bytes.split_first()?;
    let config = bincode::config::standard().with_limit::<{ 16 << 20 }>();
    let (reply, _) = bincode::serde::decode_from_slice(body, config).ok()?;
    (*version == VERSION).then_some(reply)
}

async fn local(node: &dyn Node, question: &Question) -> Reply {
    match question {
        Question::LinkStates(names) => links::local_states(node, names),
        Question::LinkMetrics(link) => links::local_metrics(node, link),
        Question::ResetLinkMetrics(link) => links::local_reset(node, link),
        Question::Facts => Reply::rows(&Facts::of(node)),
        Question::DrainState => Reply::rows(&drain::state(node)),
        Question::Drain(wanted) => Reply::rows(&drain::drain(node, wanted)),
        Question::OwnAlarms => Reply::rows(&own_alarms(node)),
        Question::EndDrain => Reply::rows(&drain::end_drain(node)),
        Question::Rules => Reply::rows(&rules(node)),
        Question::LinkEvents(link) => links::local_events(node, link),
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
        Question::Listeners => Reply::rows(&listeners::local(node)),
        Question::Subscribe(client_id, new) => {
            Reply::rows(&clients::subscribe(node, client_id, new).await)
        }
        Question::Unsubscribe(client_id, filter) => {
            Reply::rows(&node.broker().unsubscribe_client(client_id, filter.clone()).await)
        }
        Question::KickAll(ids) => {
            let broker = node.broker();
            Reply::Done(
                join_all(ids.iter().map(|id| broker.kick(id.as_str().into(), true)))
                    .await
                    .contains(&true),
            )
        }
        Question::CatchUp => Reply::Done(node.barrier().await.is_ok()),
        Question::UpdateBans(name) => {
            let is_current = node.barrier().await.is_ok();
            node.update_bans(name.clone()).await;
            Reply::Done(is_current)
        }
        Question::Audit { limit, source } => {
            let wanted = |entry: &spanmq_api_model::AuditEntry| {
                source.as_ref().is_none_or(|source| *source == entry.source)
            };
            Reply::rows(&node.audit().newest(*limit, wanted))
        }
    }
}

/// Asks all running members at once. Members that are known to be down are not asked; they and
/// those that do not answer in time have no reply.
pub(crate) async fn ask_all(node: &dyn Node, question: &Question) -> Vec<(String, Option<Reply>)> {
    ask_some(node, question, |_| true).await
}

/// The same for the members whose name `wanted` takes.
pub(crate) async fn ask_some(
    node: &dyn Node,
    question: &Question,
    wanted: impl Fn(&str) -> bool,
) -> Vec<(String, Option<Reply>)> {
    let replies = ask_timed(node, question, wanted).await;
    replies.into_iter().map(|(name, reply, _)| (name, reply)).collect()
}

/// A node's name, its reply, and when it was asked and had answered by our clock.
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
                let asking = tokio::time::timeout(ANSWER_LIMIT, node.ask(member.id, bytes));
                asking.await.ok().flatten().and_then(|bytes| unpack(&bytes))
            } else {
                None
            };
            (member.name.to_string(), reply, [asked_ms, now_ms()])
        }
    });
    join_all(asked).await
}

/// Rows of all nodes with their node's name, and the nodes that did not answer.
pub(crate) async fn gather<T: serde::de::DeserializeOwned>(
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
    (rows, unreachable)
}

pub(crate) fn own_alarms(node: &dyn Node) -> Vec<AlarmView> {
    let view = |alarm: OwnAlarm| AlarmView {
        node: node.name().to_string(),
        name: alarm.name.to_owned(),
        message: alarm.message.to_owned(),
        details: serde_json::json!({ "resource_id": alarm.name, "reason": "limit" }),
        duration: now_ms().saturating_sub(alarm.since_ms),
        activate_at: rfc3339_ms(alarm.since_ms),
        deactivate_at: "infinity".to_owned(),
    };
    node.own_alarms().into_iter().map(view).collect()
}

/// The rules of this node; asked by others too.
pub(crate) fn rules(node: &dyn Node) -> AccessRules {
    let view = node.access_rules();
    let file =
        |file: &RuleFileView| RuleFile { file: file.file.clone(), text: file.text.to_string() };
    AccessRules {
        node: node.name().to_string(),
        no_match: view.no_match.to_owned(),
        cluster_revision: view.cluster_revision,
        files: view.files.iter().map(file).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_about_clients_are_understood_from_and_by_version_0_1_0() {
        let released = [1, 3, 0, 0, 0, 0, 0, 0, 7];
        let filter = ClientFilter { limit: 7, ..ClientFilter::default() };
        assert!(matches!(read(&released), Some(Question::Clients(found)) if found == filter));
        let ours = Question::Clients(ClientFilter { links: Some(false), ..filter });
        assert!(pack(&ours).unwrap().starts_with(&released));
        let found = read(&[1, 4, 0, 0, 0, 0, 7]);
        assert!(matches!(found, Some(Question::Subscriptions(found)) if found.limit == 7));
    }
}
