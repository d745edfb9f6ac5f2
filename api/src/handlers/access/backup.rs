//! `/backup`: exports and restores links with their secrets and certificates, users, API keys, the
//! cluster's access rules, join tokens and description, and retained messages. `spanmq_state::backup`
//! lists what is left out.
//!
//! Only web UI administrators may use it, because a restore can create credentials for any user.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use actix_web::{HttpResponse, web};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spanmq_access::{Acl, Ban, RuleOwner, User};
use spanmq_sites::{Invitee, SelfSigned, Site};
use spanmq_state::command::{AccessCommand, AccessReply};
use spanmq_state::joining::Tokens;
use spanmq_state::region::logins::LoginSource;
use spanmq_state::{AccessKind, AccessRecord, Command, Reply, SecretText, State};
use utoipa::ToSchema;

use super::backup_body::{BackupRecord, Chunks};
use super::backup_messages::{self, BackupMessage, MessagesPage, MessagesRequest};
use super::{blocking, login};
use crate::body::Body;
use crate::copies;
use crate::error::{ApiError, ApiResult};
use crate::handlers::nodes;
use crate::records::{ClusterRules, DashboardUser, StoredKey};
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

/// The content of a backup, except for retained messages.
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

/// Records and retained messages to restore. To restore links, create them through the links
/// endpoint.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Restore {
    /// Version of the backup format: 1.
    version: u32,
    /// At most 500 records. Existing records are replaced, and replaced users are logged out.
    /// Copies are skipped while this cluster copies the logins of another.
    /// Join tokens are merged: a token stays valid only if neither side has revoked it.
    #[serde(default)]
    records: Vec<BackupRecord>,
    /// At most 500 retained messages. They replace existing messages with the same topic.
    #[serde(default)]
    retained: Vec<BackupMessage>,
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
            .body::<MessagesRequest>()
            .json::<MessagesPage>(200),
        backup_messages::export,
    );
    table.post(
        "/backup/import",
        op(
            "backup",
            "Restores users, API keys, access rules and retained messages. Needs a login, not an \
             API key.",
        )
        .body::<Restore>()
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

async fn import(shared: web::Data<Shared>, body: Body<Restore>) -> ApiResult<HttpResponse> {
    let Restore { version, records, retained } = body.0;
    if version != VERSION {
        let message = format!("version: {version} is not supported; this node reads {VERSION}");
        return Err(ApiError::bad_request(message));
    }
    for (field, count) in [("records", records.len()), ("retained", retained.len())] {
        if count > RECORDS_MAX {
            let message = format!("{field}: {count} are too many; send {RECORDS_MAX} at a time");
            return Err(ApiError::bad_request(message));
        }
    }
    let users = records.iter().filter_map(|record| record.name.strip_prefix(DASHBOARD));
    let (users, has_records) = (Vec::from_iter(users.map(str::to_owned)), !records.is_empty());
    // A stale state could lack a revocation, which the merge of join tokens would then undo.
    shared.node.barrier().await?;
    let state = shared.node.get(State::clone);
    let mut commands = blocking(move || record_commands(&state, records)).await?;
    commands.extend(backup_messages::commands(retained)?);
    let applied = shared.node.propose(commands).await?;
    let failed =
        |reply: &Reply| matches!(reply, Reply::Access(r) if !matches!(r, AccessReply::Done { .. }));
    if applied.replies.iter().any(failed) {
        return Err(ApiError::internal("Unexpected reply from the replicated state"));
    }
    if has_records {
        super::rule_sets::enforce(&shared).await;
    }
    for user in users {
        login::end_all(&shared, &user).await?;
    }
    backup_messages::all_kept(&applied.replies)?;
    Ok(HttpResponse::NoContent().finish())
}

/// The commands that restore records into `state`.
fn record_commands(state: &State, records: Vec<BackupRecord>) -> ApiResult<Vec<Command>> {
    let mut commands = Vec::with_capacity(records.len());
    let mut restores_copies = LoginSource::dormant(state.access()).is_some();
    for (index, record) in records.into_iter().enumerate() {
        let invalid = || {
            ApiError::bad_request(format!("records[{index}]: not a valid user, API key or rule"))
        };
        if (&*record.kind, &*record.name) == JOIN_TOKENS {
            let tokens: Tokens =
                serde_json::from_str(&record.secret_record).map_err(|_| invalid())?;
            commands.extend(tokens.restore(state));
            continue;
        }
        if let key @ (copies::SOURCE | copies::FORMER_SOURCES) = (&*record.kind, &*record.name) {
            let more = copies::restore(state, key, &record.secret_record).ok_or_else(invalid)?;
            restores_copies |= key == copies::SOURCE && !more.is_empty();
            commands.extend(more);
            continue;
        }
        let kind = validated_kind(&record).ok_or_else(invalid)?;
        if !restores_copies && is_left_to_source(state, &record) {
            continue;
        }
        commands.push(Command::Access(AccessCommand::Put {
            kind,
            record: SecretText::new(merged(state, kind, &record)),
            name: record.name.into(),
            create_only: false,
            expected: None,
        }));
    }
    Ok(commands)
}

/// Whether a record would replace a copy, or bring back one that its source may have deleted. A
/// cluster without a source restores copies with their marker, so that a later source updates them.
fn is_left_to_source(state: &State, record: &BackupRecord) -> bool {
    let saved = AccessRecord { record: SecretText::new(&*record.secret_record), revision: 0 };
    state.access().copied_from(&saved).is_some()
        || copies::source_by_name(state, &record.name).is_some()
}

/// The text to store for a record. A restore does not bring back a rotated key or login.
fn merged(state: &State, kind: AccessKind, record: &BackupRecord) -> String {
    let BackupRecord { name, secret_record: text, .. } = record;
    let merged = match kind {
        _ if state.access().get(kind, name).is_none() => None,
        AccessKind::User if name == SelfSigned::RECORD => {
            SelfSigned::from_record(text).map(|it| it.restored_into(state).to_record())
        }
        AccessKind::User if Invitee::ALL.iter().any(|it| name.starts_with(it.record_prefix())) => {
            Site::from_record(text).map(|it| it.restored_into(state).to_record())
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
        "user" if Invitee::ALL.iter().any(|it| record.name.starts_with(it.record_prefix())) => {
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
mod tests {
    use spanmq_access::{ApiKey, ApiSecretHash, BanKind, HashScheme, Role};
    use spanmq_state::backup::{Coverage, RECORDS, SETTINGS};
    use spanmq_state::joining::TokenRecord;
    use spanmq_state::{Batch, Changes};

    use super::*;
    use crate::records::put_command;

    /// A valid record of a kind in `RECORDS`, as the text for its `*` and its content.
    fn sample(pattern: &str) -> (&'static str, String) {
        let (password, role) = (HashScheme::Plain.decoy(), Role::Viewer);
        let record = match pattern {
            "mqtt/*" => {
                User { user_id: "a".into(), password, is_superuser: false, namespace: None }
                    .to_record()
            }
            "dashboard/*" => DashboardUser {
                username: "a".into(),
                password,
                role,
                description: String::new(),
                generated: false,
            }
            .to_record(),
            "tls/self_signed" => json!({ "certificate": "", "key": "" }).to_string(),
            "site/*" | "link/*" => json!({
                "v": 1, "name": "a", "terms": { "is_cluster": pattern == "link/*" },
                "issued_ms": 1, "expires_ms": 2, "secret_digest": "",
            })
            .to_string(),
            "ban/*" => {
                let [who, by, reason] = ["a"; 3].map(String::from);
                let ban = Ban { kind: BanKind::Username, who, by, reason, at_s: 1, until_s: None };
                return ("username/a", ban.to_record());
            }
            "*" => {
                let secret = ApiSecretHash::new(&"s".into(), [0; 16]);
                ApiKey { key: "a".into(), secret, role, scopes: None }.to_record()
            }
            "rules" => ClusterRules::to_record("{deny, all}."),
            "built_in_database/*" => {
                return ("users/a", json!({ "v": 1, "rules": [] }).to_string());
            }
            _ => panic!("make the backup restore {pattern}, and add a sample here"),
        };
        ("a", record)
    }

    fn state_after(commands: Vec<Command>) -> State {
        let mut state = State::default();
        state.apply(1, &Batch::new(commands), &mut Changes::default());
        state
    }

    #[test]
    fn every_covered_kind_of_record_and_setting_is_restored() {
        let is_covered = |coverage| !matches!(coverage, Coverage::Omitted(_));
        let mut commands = Vec::new();
        for (kind, pattern, _) in RECORDS.iter().filter(|it| is_covered(it.2)) {
            let (name, record) = sample(pattern);
            let put = put_command(*kind, pattern.replace('*', name), record, true, None);
            commands.push(Command::Access(put));
        }
        for (pattern, _) in SETTINGS.iter().filter(|it| is_covered(it.1)) {
            commands.extend(match *pattern {
                "join.token.*" => {
                    vec![TokenRecord { serial: 7, expires_s: 0, is_revoked: true }.put()]
                }
                "join.only_recorded" => TokenRecord::revoke_all(&State::default()),
                // `spanmq restore` sets it through PUT `/cluster`.
                "cluster.description" => Vec::new(),
                _ => panic!("make the backup restore {pattern}, and add a sample here"),
            });
        }
        let saved = state_after(commands);
        let start = json!({ "records": cluster_records(&saved) });
        let text = Vec::from_iter(Chunks::new(&start, saved.access().clone()).unwrap().flatten());
        let records = serde_json::from_slice::<Value>(&text).unwrap()["records"].take();
        let records = serde_json::from_value(records).unwrap();
        let restored = state_after(record_commands(&State::default(), records).unwrap());
        assert_eq!((restored.access(), restored.cluster()), (saved.access(), saved.cluster()));
    }

    #[test]
    fn import_accepts_only_valid_records_with_matching_names() {
        let user = User {
            user_id: "u".into(),
            password: HashScheme::Plain.decoy(),
            is_superuser: true,
            namespace: None,
        };
        let record = |kind: &str, name: &str, text: &str| BackupRecord {
            kind: kind.into(),
            name: name.into(),
            secret_record: text.into(),
        };
        let text = user.to_record();
        assert_eq!(validated_kind(&record("user", "mqtt/u", &text)), Some(AccessKind::User));
        let rules = ClusterRules::to_record("{allow, all}.");
        assert_eq!(validated_kind(&record("acl", "rules", &rules)), Some(AccessKind::Acl));
        for bad in [
            record("user", "mqtt/other", &text),
            record("user", "dashboard/u", &text),
            record("user", "token/u", &text),
            record("acl", "mqtt/u", &text),
            record("acl", "rules", &text),
            record("acl", "rules", &ClusterRules::to_record("")),
            record("api_key", "u", &text),
            record("user", "mqtt/u", "{}"),
        ] {
            assert_eq!(validated_kind(&bad), None, "{bad:?}");
        }
    }
}
