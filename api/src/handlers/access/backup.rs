//! `/backup`: exports and restores links with their secrets and certificates, users, API keys, the
//! cluster's access rules, join tokens and description, retained messages, and the subscriptions of
//! persistent sessions. `spanmq_state::backup` lists what is left out.
//!
//! Only web UI administrators may use it, because a restore can create credentials for any user.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use actix_web::{HttpResponse, web};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spanmq_access::{Acl, Ban, RuleOwner, User};
use spanmq_sites::{SelfSigned, Site};
use spanmq_state::command::AccessReply;
use spanmq_state::joining::Tokens;
use spanmq_state::region::logins::LoginSource;
use spanmq_state::{AccessKind, AccessRecord, Command, Reply, SecretText, State};
use utoipa::ToSchema;

use super::backup_body::{BackupRecord, Chunks};
use super::backup_messages::{self, BackupMessage, MessagesPage, PageRequest};
use super::backup_revocations::{self, RevocationReason, is_invitation};
use super::backup_sessions::{self, BackupSession, RestoredSessions, SessionPlan, SessionsPage};
use super::{blocking, login};
use crate::body::Body;
use crate::copies;
use crate::error::{ApiError, ApiResult};
use crate::handlers::nodes;
use crate::records::{ClusterRules, DashboardUser, StoredKey, put_command};
use crate::rule_sets;
use crate::shared::Shared;
use crate::table::{Table, op};

/// Version of the backup format.
const VERSION: u32 = 1;
/// Maximum number of records in one import request. They are committed as one Raft entry.
const RECORDS_MAX: usize = 500;
/// The prefix of PEM text.
const PEM: &str = "-----BEGIN ";
const PEM_BYTES_MAX: u64 = 1 << 20;
const MQTT: &str = "mqtt/";
const DASHBOARD: &str = "dashboard/";
/// The kind and name of the record that holds the join tokens.
const JOIN_TOKENS: (&str, &str) = ("cluster", "join_tokens");

/// A certificate or key file that a link refers to, as read on the responding node.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LinkCertificate {
    /// Name of the link.
    link: String,
    /// `cacertfile`, `certfile` or `keyfile`.
    field: String,
    /// Path of the file on the nodes.
    path: String,
    /// The file's content. Absent if this node cannot read it or it is not PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_pem: Option<String>,
}

/// The content of a backup, except for retained messages and sessions.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Backup {
    /// Version of the backup format: 1.
    version: u32,
    /// Name of the cluster that was backed up.
    cluster: String,
    /// The cluster's description, as set with PUT `/cluster`.
    description: String,
    /// The configuration of each link as used to create it, including secrets and the `paused`
    /// flag.
    links: Vec<Value>,
    /// The files that links refer to by path. Inline certificates are part of `links`.
    certificates: Vec<LinkCertificate>,
    /// Users, bans, API keys, access rules and the records of join tokens.
    // `Chunks` appends to this field, so it must be the last one.
    records: Vec<BackupRecord>,
}

/// Records, sessions and retained messages to restore. To restore links, create them through the
/// links endpoint.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Restore {
    /// Version of the backup format: 1.
    version: u32,
    /// At most 500 records. Existing records are replaced, and replaced web UI users are logged out.
    /// A record that would undo a revocation is skipped, and listed in the response.
    /// Copies are skipped while this cluster copies the logins of another.
    /// Join tokens are merged: a token stays valid only if neither side has revoked it.
    #[serde(default)]
    records: Vec<BackupRecord>,
    /// At most 500 retained messages. A topic keeps a value or deletion that is later.
    #[serde(default)]
    retained: Vec<BackupMessage>,
    /// At most 500 sessions. They are added as offline sessions, for client IDs that have none. Send them
    /// before the users, invitations and links, which let buffered messages in. Send those of sites
    /// after their invitations.
    #[serde(default)]
    sessions: Vec<BackupSession>,
    /// Also restore the records and sessions that undo a revocation.
    #[serde(default)]
    undo_revocations: bool,
    /// Also restore the retained messages whose topics have a later write. They count as new writes.
    #[serde(default)]
    overwrite_retained: bool,
    /// Change nothing, and only list the revocations and count the sessions and later retained writes.
    #[serde(default)]
    dry_run: bool,
}

/// The response to a restore that has sessions or meets revocations or later retained writes, or to a dry run.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Restored {
    /// They stay in force, unless the request has `undo_revocations`.
    revocations: Vec<Revocation>,
    /// Present if the request has sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    sessions: Option<RestoredSessions>,
    /// The number of retained messages that are left out because their topics have a later write, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    newer_retained: Option<usize>,
}

/// A record of the backup that gives back what the cluster has revoked.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Revocation {
    /// The record's `kind`.
    kind: String,
    /// The record's `name`.
    name: String,
    reason: RevocationReason,
}

/// What a restore does with the records of a request.
#[derive(Default)]
struct Plan {
    commands: Vec<Command>,
    revocations: Vec<Revocation>,
    /// The web UI users that are written.
    web_users: Vec<String>,
}

pub(super) fn endpoints(table: &mut Table) {
    table.post(
        "/backup/export",
        op(
            "backup",
            "Exports links with their secrets, users and API keys with hashed secrets, and access \
             rules. Needs a login, not an API key.",
        )
        .json::<Backup>(200)
        .fails(&[503]),
        export,
    );
    table.post(
        "/backup/retained",
        op("backup", "Exports retained messages in pages. Needs a login, not an API key.")
            .body::<PageRequest>()
            .json::<MessagesPage>(200),
        backup_messages::export,
    );
    table.post(
        "/backup/sessions",
        op(
            "backup",
            "Exports the owners and subscriptions of persistent sessions in pages. Needs a login, not \
             an API key.",
        )
        .body::<PageRequest>()
        .json::<SessionsPage>(200),
        backup_sessions::export,
    );
    table.post(
        "/backup/import",
        op(
            "backup",
            "Restores users, API keys, access rules, sessions and retained messages, but keeps the \
             cluster's revocations and later retained writes. Answers 200 if it meets any, for sessions, and for a dry run. \
             Needs a login, not an API key.",
        )
        .body::<Restore>()
        .json::<Restored>(200)
        .empty(204)
        .fails(&[409, 503]),
        import,
    );
}

async fn export(shared: web::Data<Shared>) -> ApiResult<HttpResponse> {
    shared.node.barrier().await?;
    let state = shared.node.get(State::clone);
    let links =
        state.links().list().map(|link| stored_link(link)).collect::<ApiResult<Vec<_>>>()?;
    let access = state.access().clone();
    let records = blocking(move || Ok(cluster_records(&state))).await?;
    let named: Vec<_> = links.iter().flat_map(named_files).collect();
    // Read the files on the blocking pool, so that a slow disk does not stall an HTTP worker.
    let own = shared.config.own_secrets.clone();
    let certificates = web::block(move || read_all(named, &own)).await;
    let certificates = certificates.map_err(|error| ApiError::internal(error.to_string()))?;
    let cluster = shared.node.cluster_name().to_string();
    let description = nodes::description(&shared);
    let backup = Backup { version: VERSION, cluster, description, links, certificates, records };
    let body = Chunks::new(&backup, access)?.into_body().await?;
    let mut response = HttpResponse::Ok();
    response.content_type("application/json").insert_header(("cache-control", "no-store"));
    Ok(response.body(body))
}

fn stored_link(link: &spanmq_state::Link) -> ApiResult<Value> {
    let broken = |_| ApiError::internal(format!("The stored link {} cannot be read", link.name));
    let mut config: Value = serde_json::from_str(link.config.reveal()).map_err(broken)?;
    config["enable"] = json!(link.enable);
    config["paused"] = json!(link.paused);
    Ok(config)
}

/// The records of kind `cluster`, which precede the access records.
fn cluster_records(state: &State) -> Vec<BackupRecord> {
    let tokens = Some(Tokens::of(state)).filter(|tokens| *tokens != Tokens::default());
    let of_cluster = |(kind, name): (&str, &str), content: Value| BackupRecord {
        kind: kind.to_owned(),
        name: name.to_owned(),
        secret_record: content.to_string(),
    };
    let tokens = tokens.map(|tokens| of_cluster(JOIN_TOKENS, json!(tokens)));
    let sources = copies::saved_sources(state).map(|(key, content)| of_cluster(key, content));
    tokens.into_iter().chain(sources).collect()
}

/// The certificate and key files that a link refers to by path.
fn named_files(link: &Value) -> Vec<LinkCertificate> {
    let file = |field: &&str| {
        let path = link["ssl"][*field].as_str().filter(|text| !text.contains(PEM))?;
        let (link, field) = (link["name"].as_str().unwrap_or_default(), (*field).to_owned());
        Some(LinkCertificate {
            link: link.to_owned(),
            field,
            path: path.to_owned(),
            secret_pem: None,
        })
    };
    ["cacertfile", "certfile", "keyfile"].iter().filter_map(file).collect()
}

/// Reads the files, but skips non-PEM content and the node's own keys (`own`), because anyone who
/// may create a link can point it at any file.
fn read_all(mut files: Vec<LinkCertificate>, own: &[PathBuf]) -> Vec<LinkCertificate> {
    let own: Vec<_> = own.iter().filter_map(|path| path.canonicalize().ok()).collect();
    let is_own = |path: &str| {
        let path = Path::new(path).canonicalize();
        path.is_ok_and(|path| own.iter().any(|own| path.starts_with(own)))
    };
    for file in &mut files {
        if is_own(&file.path) {
            continue;
        }
        let text = File::open(&file.path).and_then(|open| {
            let mut text = String::new();
            open.take(PEM_BYTES_MAX).read_to_string(&mut text).map(|_| text)
        });
        file.secret_pem = text.ok().filter(|text| text.trim_start().starts_with(PEM));
    }
    files
}

impl Restore {
    fn check(&self) -> ApiResult<()> {
        let Self { version, records, retained, sessions, .. } = self;
        if *version != VERSION {
            let message = format!("version: {version} is not supported; this node reads {VERSION}");
            return Err(ApiError::bad_request(message));
        }
        for (field, count) in
            [("records", records.len()), ("retained", retained.len()), ("sessions", sessions.len())]
        {
            if count > RECORDS_MAX {
                let message =
                    format!("{field}: {count} are too many; send {RECORDS_MAX} at a time");
                return Err(ApiError::bad_request(message));
            }
        }
        Ok(())
    }
}

async fn import(shared: web::Data<Shared>, body: Body<Restore>) -> ApiResult<HttpResponse> {
    body.0.check()?;
    let Restore {
        records, retained, sessions, undo_revocations, overwrite_retained, dry_run, ..
    } = body.0;
    let has_records = !records.is_empty();
    // A stale state could lack a revocation, which the restore would then undo.
    shared.node.barrier().await?;
    let state = shared.node.get(State::clone);
    let planning = move || {
        let sessions = Some(sessions).filter(|it| !it.is_empty());
        let sessions = sessions.map(|it| SessionPlan::new(&state, it, undo_revocations));
        let messages = backup_messages::plan(state.retained(), retained, overwrite_retained)?;
        Ok((plan(&state, records, undo_revocations)?, sessions.transpose()?, messages))
    };
    let (Plan { mut commands, revocations, web_users }, sessions, messages) =
        blocking(planning).await?;
    commands.extend(messages.commands);
    let if_any = |count| Some(count).filter(|it| *it > 0);
    if dry_run {
        let sessions = sessions.map(SessionPlan::preview);
        let newer_retained = if_any(messages.newer);
        return Ok(HttpResponse::Ok().json(Restored { revocations, sessions, newer_retained }));
    }
    let sessions = match sessions {
        Some(sessions) => Some(sessions.perform(&*shared.node).await?),
        None => None,
    };
    let applied = shared.node.propose(commands).await?;
    if has_records {
        super::rule_sets::enforce(&shared).await;
    }
    for user in web_users {
        login::end_all(&shared, &user).await?;
    }
    let failed =
        |reply: &Reply| matches!(reply, Reply::Access(r) if !matches!(r, AccessReply::Done { .. }));
    if applied.replies.iter().any(failed) {
        let message = "A record was changed during the restore, and was skipped; restore again";
        return Err(ApiError::new(409, "CONFLICT", message));
    }
    let newer_retained = if_any(messages.newer + backup_messages::all_kept(&applied.replies)?);
    Ok(match revocations.is_empty() && sessions.is_none() && newer_retained.is_none() {
        true => HttpResponse::NoContent().finish(),
        false => HttpResponse::Ok().json(Restored { revocations, sessions, newer_retained }),
    })
}

/// Decides how records are restored into `state`.
fn plan(state: &State, records: Vec<BackupRecord>, undo_revocations: bool) -> ApiResult<Plan> {
    let mut plan = Plan::default();
    let mut restores_copies = LoginSource::dormant(state.access()).is_some();
    for (index, record) in records.into_iter().enumerate() {
        let invalid = || {
            ApiError::bad_request(format!("records[{index}]: not a valid user, API key or rule"))
        };
        if (&*record.kind, &*record.name) == JOIN_TOKENS {
            let tokens: Tokens =
                serde_json::from_str(&record.secret_record).map_err(|_| invalid())?;
            plan.commands.extend(tokens.restore(state));
            continue;
        }
        if let key @ (copies::SOURCE | copies::FORMER_SOURCES) = (&*record.kind, &*record.name) {
            let more = copies::restore(state, key, &record.secret_record).ok_or_else(invalid)?;
            restores_copies |= key == copies::SOURCE && !more.is_empty();
            plan.commands.extend(more);
            continue;
        }
        let kind = validated_kind(&record).ok_or_else(invalid)?;
        if !restores_copies && is_left_to_source(state, &record) {
            continue;
        }
        let BackupRecord { name, secret_record: text, .. } = &record;
        if let Some(reason) = backup_revocations::find(state, (kind, name), text) {
            plan.revocations.push(Revocation {
                kind: record.kind.clone(),
                name: name.clone(),
                reason,
            });
            if !undo_revocations {
                continue;
            }
        }
        let web_user = name.strip_prefix(DASHBOARD).filter(|_| kind == AccessKind::User);
        plan.web_users.extend(web_user.map(str::to_owned));
        // Do not overwrite a revocation that is committed after `state`.
        let expected = state.access().get(kind, name).map(|it| it.revision);
        let text = merged(state, kind, &record, undo_revocations);
        plan.commands.push(Command::Access(put_command(kind, record.name, text, false, expected)));
    }
    Ok(plan)
}

/// Whether a record would replace a copy, or bring back one that its source may have deleted. A
/// cluster without a source restores copies with their marker, so that a later source updates them.
fn is_left_to_source(state: &State, record: &BackupRecord) -> bool {
    let saved = AccessRecord { record: SecretText::new(&*record.secret_record), revision: 0 };
    state.access().copied_from(&saved).is_some()
        || copies::source_by_name(state, &record.name).is_some()
}

/// The text to store for a record. A restore does not undo the rotation of a certificate.
fn merged(state: &State, kind: AccessKind, record: &BackupRecord, is_forced: bool) -> String {
    let BackupRecord { name, secret_record: text, .. } = record;
    let merged = match kind {
        _ if state.access().get(kind, name).is_none() => None,
        AccessKind::User if name == SelfSigned::RECORD => {
            SelfSigned::from_record(text).map(|it| it.restored_into(state).to_record())
        }
        _ if is_invitation(kind, name) => {
            let restored = if is_forced { Site::forced_into } else { Site::restored_into };
            Site::from_record(text).map(|it| restored(it, state).to_record())
        }
        _ => None,
    };
    merged.unwrap_or_else(|| text.clone())
}

/// Validates a backup record and returns its table. Returns `None` if this version cannot parse the
/// record, or if its name does not match its content.
fn validated_kind(record: &BackupRecord) -> Option<AccessKind> {
    let text = &record.secret_record;
    let (kind, same) = match record.kind.as_str() {
        "acl" if record.name != ClusterRules::NAME => {
            rule_sets::compile(RuleOwner::parse(&record.name)?, text)?;
            (AccessKind::Acl, rule_sets::rules(text).is_some())
        }
        "acl" => {
            let rules = ClusterRules::from_record(text)?;
            Acl::parse(ClusterRules::FILE, &rules).ok()?;
            (AccessKind::Acl, true)
        }
        "api_key" => (AccessKind::ApiKey, StoredKey::from_record(text)?.key.key == record.name),
        "user" if is_invitation(AccessKind::User, &record.name) => {
            (AccessKind::User, Site::from_record(text)?.record_name() == record.name)
        }
        "user" if record.name == SelfSigned::RECORD => {
            (AccessKind::User, SelfSigned::from_record(text).is_some())
        }
        "user" if record.name.starts_with(Ban::RECORD_PREFIX) => {
            (AccessKind::User, Ban::from_record(text)?.checked().ok()?.name() == record.name)
        }
        "user" => {
            let same = match record.name.strip_prefix(MQTT) {
                Some(id) => User::from_record(text).ok()?.user_id == id,
                None => {
                    let name = record.name.strip_prefix(DASHBOARD)?;
                    DashboardUser::from_record(text)?.username == name
                }
            };
            (AccessKind::User, same)
        }
        _ => return None,
    };
    same.then_some(kind)
}

#[cfg(test)]
mod tests;
