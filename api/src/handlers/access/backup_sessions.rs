//! Backup and restore of the subscriptions of persistent sessions (decision 91).

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::{HttpResponse, web};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use spanmq_mqtt::query::is_link_id;
use spanmq_mqtt::{RestoreOutcome, SavedSession, is_restored};
use spanmq_session::{QoS, SubscriptionOptions};
use spanmq_sites::{Invitee, Site};
use spanmq_state::deleted_users::{self, built_in_user};
use spanmq_state::{AccessKind, State, markers};
use spanmq_topic::Subscription;
use utoipa::ToSchema;

use super::backup_messages::PageRequest;
use super::blocking;
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::paging;
use crate::ports::Node;
use crate::question::{self, Question};
use crate::shared::Shared;

/// The number of directory entries that one page covers.
const PAGE_SESSIONS: usize = 2_000;
/// A page ends with the session whose texts reach this size.
const PAGE_BYTES: usize = 2 << 20;
/// A session is offered to each member, and at least this often.
const ATTEMPTS_MIN: usize = 3;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);

/// A persistent session without its messages.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupSession {
    /// The client ID.
    clientid: String,
    /// The login that owns the session, with its mountpoint, in stored form.
    owner: String,
    /// The session expiry interval in seconds. It starts again at the restore.
    expiry_interval: u32,
    /// The subscriptions, except those that the access rules deny.
    subscriptions: Vec<BackupSubscription>,
}

/// A subscription of a session in a backup.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupSubscription {
    /// The topic filter, including any mountpoint and `$share/…` prefix.
    topic: String,
    /// Maximum QoS.
    qos: u8,
    /// Option "no local".
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    no_local: bool,
    /// Option "retain as published".
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    retain_as_published: bool,
}

/// One page of exported sessions.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SessionsPage {
    /// The sessions of this page. It may have none although further pages follow.
    sessions: Vec<BackupSession>,
    /// Cursor for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

/// What has become of the sessions of a request.
#[derive(Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct RestoredSessions {
    /// Sessions that were added.
    restored: usize,
    /// Sessions whose client ID has a session already, which stays as it is.
    existing: usize,
    /// Sessions of deleted users and revoked sites.
    revoked: usize,
    /// Sessions of which the nodes' settings allow nothing. A dry run does not find them.
    not_allowed: usize,
}

impl BackupSession {
    fn of(saved: &SavedSession) -> Self {
        let row = |(filter, options): &(Subscription, SubscriptionOptions)| BackupSubscription {
            topic: filter.to_string(),
            qos: options.qos.as_u8(),
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
        };
        Self {
            clientid: saved.client_id.to_string(),
            owner: saved.owner.to_string(),
            expiry_interval: saved.expiry_s,
            subscriptions: saved.subscriptions.iter().map(row).collect(),
        }
    }

    fn bytes(&self) -> usize {
        let filters = self.subscriptions.iter().map(|it| size_of_val(it) + it.topic.len());
        self.clientid.len() + self.owner.len() + filters.sum::<usize>()
    }

    /// Checks the session. The error names the field that is wrong.
    fn parse(self, state: &State) -> Result<SavedSession, String> {
        if self.clientid.is_empty() || self.clientid.len() > usize::from(u16::MAX) {
            return Err("clientid: use 1 to 65535 bytes".to_owned());
        }
        let parse = |(index, it): (usize, &BackupSubscription)| {
            it.parse().ok_or_else(|| format!("subscriptions[{index}]: not a valid subscription"))
        };
        Ok(SavedSession {
            subscriptions: self
                .subscriptions
                .iter()
                .enumerate()
                .map(parse)
                .collect::<Result<_, _>>()?,
            precedes_user: built_in_user(&self.owner)
                .is_some_and(|it| crate::records::mqtt_user(state, it).is_none()),
            client_id: self.clientid.into(),
            owner: self.owner.into(),
            expiry_s: self.expiry_interval,
        })
    }
}

impl BackupSubscription {
    fn parse(&self) -> Option<(Subscription, SubscriptionOptions)> {
        let Self { no_local, retain_as_published, .. } = *self;
        let (filter, qos) = (Subscription::parse(&self.topic).ok()?, QoS::from_u8(self.qos)?);
        let options =
            SubscriptionOptions { qos, no_local, retain_as_published, ..Default::default() };
        (!no_local || filter.group().is_none()).then_some((filter, options))
    }
}

pub(super) async fn export(
    shared: web::Data<Shared>,
    body: Body<PageRequest>,
) -> ApiResult<HttpResponse> {
    let after = paging::decode::<1>(body.0.cursor.as_deref())?.map(|[client_id]| client_id);
    let state = shared.node.get(State::clone);
    let page = blocking(move || Ok(page(&state, after.as_deref()))).await?;
    Ok(HttpResponse::Ok().insert_header(("cache-control", "no-store")).json(page))
}

fn page(state: &State, after: Option<&str>) -> SessionsPage {
    let (mut sessions, mut bytes) = (Vec::new(), 0);
    for (index, (client_id, entry)) in
        state.sessions().page(after, PAGE_SESSIONS).into_iter().enumerate()
    {
        // The connections of a cluster link have other IDs in each cluster.
        let saved = SavedSession::of(client_id, entry).filter(|_| !is_link_id(client_id));
        let session = saved.as_ref().map(BackupSession::of);
        bytes += session.as_ref().map_or(0, BackupSession::bytes);
        sessions.extend(session);
        if index + 1 == PAGE_SESSIONS || bytes >= PAGE_BYTES {
            return SessionsPage { sessions, cursor: Some(paging::encode(&[&**client_id])) };
        }
    }
    SessionsPage { sessions, cursor: None }
}

/// What a restore does with the sessions of a request.
pub(super) struct SessionPlan {
    /// The result, as far as it is known without the nodes.
    counts: RestoredSessions,
    /// The sessions for the nodes. Those that an earlier restore has added are among them, because it may
    /// have been interrupted before their nodes had them.
    pending: Vec<SavedSession>,
    /// How many of `pending` the directory has.
    repeated: usize,
}

impl SessionPlan {
    /// # Errors
    /// 400 if a session is invalid.
    pub(super) fn new(
        state: &State,
        sessions: Vec<BackupSession>,
        undo_revocations: bool,
    ) -> ApiResult<Self> {
        let mut plan =
            Self { counts: RestoredSessions::default(), pending: Vec::new(), repeated: 0 };
        for (index, session) in sessions.into_iter().enumerate() {
            let invalid = |what| ApiError::bad_request(format!("sessions[{index}].{what}"));
            let saved = session.parse(state).map_err(invalid)?;
            match state.sessions().get(&saved.client_id) {
                Some(live) if !is_restored(live.subscriptions()) => plan.counts.existing += 1,
                None if !undo_revocations && is_revoked(state, &saved) => plan.counts.revoked += 1,
                live => {
                    plan.repeated += usize::from(live.is_some());
                    plan.pending.push(saved);
                }
            }
        }
        Ok(plan)
    }

    /// The result that [`Self::perform`] is expected to have.
    pub(super) fn preview(self) -> RestoredSessions {
        let (restored, existing) =
            (self.pending.len() - self.repeated, self.counts.existing + self.repeated);
        RestoredSessions { restored, existing, ..self.counts }
    }

    /// Spreads the sessions over the running members, and waits until all nodes route to them.
    ///
    /// # Errors
    /// 503 if no member has taken some of them.
    pub(super) async fn perform(self, node: &dyn Node) -> ApiResult<RestoredSessions> {
        let Self { mut counts, pending, .. } = self;
        let mut pending = Vec::from_iter(pending.into_iter().enumerate());
        let mut why = "a node is unreachable or cannot write";
        for attempt in 0..node.cluster().members.len().max(ATTEMPTS_MIN) {
            for (numbered, outcome) in offer(node, std::mem::take(&mut pending), attempt).await {
                match outcome {
                    RestoreOutcome::Restored => counts.restored += 1,
                    RestoreOutcome::Exists => counts.existing += 1,
                    RestoreOutcome::NotAllowed => counts.not_allowed += 1,
                    RestoreOutcome::Unavailable => pending.push(numbered),
                    RestoreOutcome::LowMemory => {
                        why = "memory is above limits.memory_high_percent";
                        pending.push(numbered);
                    }
                }
            }
            if pending.is_empty() {
                return Ok(counts);
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
        Err(ApiError::unavailable(format!(
            "{} sessions were not restored: {why}; restore again",
            pending.len()
        )))
    }
}

/// A session with its position in the plan.
type Numbered = (usize, SavedSession);

/// Sends each session to one member: the primary of its home if it has one, and else another one at each
/// attempt.
async fn offer(
    node: &dyn Node,
    sessions: Vec<Numbered>,
    attempt: usize,
) -> Vec<(Numbered, RestoreOutcome)> {
    let members = Vec::from_iter(node.cluster().members.into_iter().filter(|it| it.running));
    let mut shares = BTreeMap::<_, Vec<Numbered>>::new();
    for (index, saved) in sessions {
        let primary = node.get(|state| {
            Some(state.cluster().primary_of(state.sessions().get(&saved.client_id)?.owner.node))
        });
        let next = || members.iter().cycle().nth(index + attempt);
        let member = members.iter().find(|it| Some(it.id) == primary).or_else(next);
        shares
            .entry(member.map_or_else(|| node.name(), |it| it.name.clone()))
            .or_default()
            .push((index, saved));
    }
    let asked = shares.into_iter().map(|(name, share)| async move {
        let question = Question::RestoreSessions(share.iter().map(|it| it.1.clone()).collect());
        let (mut replies, _) =
            question::gather::<Vec<RestoreOutcome>>(node, &question, Some(&name)).await;
        let outcomes = replies.pop().into_iter().flat_map(|(_, outcomes)| outcomes);
        share.into_iter().zip(outcomes.chain(std::iter::repeat(RestoreOutcome::Unavailable)))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Whether the session's user was deleted, or its site revoked.
fn is_revoked(state: &State, saved: &SavedSession) -> bool {
    let Some((invitee, name)) = Invitee::of_login(&saved.client_id) else {
        return built_in_user(&saved.owner).is_some_and(|it| deleted_users::is_deleted(state, it));
    };
    let record = [invitee.record_prefix(), name].concat();
    Site::of(state, invitee, name).is_none()
        && markers::deleted_at(state.access(), AccessKind::User, &record).is_some()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use serde_json::json;
    use spanmq_state::command::{SessionCommand, Subscription as StoredSubscription};
    use spanmq_state::{Batch, Changes, Command};

    use super::*;

    fn apply(state: &mut State, commands: Vec<Command>) {
        state.apply(state.applied() + 1, &Batch::new(commands), &mut Changes::default());
    }

    fn live(client_id: &str, is_suspended: bool) -> Command {
        let subscription = StoredSubscription { filter: "t".into(), options: 1, id: Some(3) };
        Command::Session(SessionCommand::Restore {
            client_id: client_id.into(),
            node: 1,
            principal: "user:ann".into(),
            expiry_s: 60,
            at_ms: 0,
            subscriptions: vec![subscription.suspended(is_suspended)],
        })
    }

    fn saved(client_id: &str, owner: &str, topic: &str) -> BackupSession {
        let session = json!({ "clientid": client_id, "owner": owner, "expiry_interval": 60,
                              "subscriptions": [{ "topic": topic, "qos": 1 }] });
        serde_json::from_value(session).unwrap()
    }

    #[test]
    fn pages_hold_each_session_that_queues_messages_once() {
        let (mut state, count) = (State::default(), 2 * PAGE_SESSIONS + 1);
        apply(&mut state, (0..count).map(|it| live(&it.to_string(), false)).collect());
        apply(&mut state, vec![live("denied", true)]);
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let SessionsPage { sessions, cursor } = page(&state, after.as_deref());
            found.extend(sessions.into_iter().map(|it| it.clientid));
            after = paging::decode::<1>(cursor.as_deref()).ok().flatten().map(|[it]| it);
            if after.is_none() {
                break;
            }
        }
        assert_eq!((found.len(), HashSet::<_>::from_iter(&found).len()), (count, count));
    }

    #[test]
    fn plan_keeps_live_sessions_and_revocations() {
        let mut state = State::default();
        apply(&mut state, vec![live("live", false)]);
        apply(&mut state, deleted_users::delete("gone"));
        apply(&mut state, markers::delete(AccessKind::User, "site/a"));
        let preview = |undo| {
            let all = [
                ("live", "user:bob"),
                ("new", "user:bob"),
                ("old", "user:gone"),
                ("spanmq-site:a", ""),
            ];
            let all = all.map(|(client_id, owner)| saved(client_id, owner, "t"));
            SessionPlan::new(&state, all.into(), undo).ok().map(SessionPlan::preview)
        };
        let counts = |restored, revoked| {
            Some(RestoredSessions { restored, existing: 1, revoked, not_allowed: 0 })
        };
        assert_eq!([preview(false), preview(true)], [counts(1, 2), counts(3, 0)]);
        for invalid in [saved("", "", "t"), saved("c", "", "#/t")] {
            assert!(SessionPlan::new(&state, vec![invalid], false).is_err());
        }
    }
}
