//! `/backup`: links with their secrets and certificates, users, API keys, the cluster's access rules
//! and description, and retained messages, to be kept elsewhere and brought back.
//! Only users of the web UI who are administrators: whoever may restore can become anybody.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use actix_web::{HttpResponse, web};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spanmq_access::{Acl, Ban, User};
use spanmq_sites::Site;
use spanmq_state::command::{AccessCommand, AccessReply};
use spanmq_state::{AccessKind, Command, Reply, SecretText, State};
use utoipa::ToSchema;

use super::backup_messages::{self, BackupMessage, MessagesPage, MessagesRequest};
use super::login;
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::handlers::nodes;
use crate::records::{ClusterRules, DashboardUser, StoredKey};
use crate::shared::Shared;
use crate::table::{Table, op};

/// Format of a backup.
const VERSION: u32 = 1;
/// Records of one request; all of them are one entry of the log.
const RECORDS_MAX: usize = 500;
/// How PEM begins.
const PEM: &str = "-----BEGIN ";
const PEM_BYTES_MAX: u64 = 1 << 20;
const MQTT: &str = "mqtt/";
const DASHBOARD: &str = "dashboard/";

/// A user, an API key or the cluster's rules as they are stored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupRecord {
    /// `user`, `api_key` or `acl`.
    kind: String,
    /// Name in its table: `mqtt/…`, `dashboard/…`, `site/…`, `ban/…`, the key, or `rules`.
    name: String,
    /// Its stored form, with the hash of its secret. Never in the audit log.
    secret_record: String,
}

/// A file that a link names, as the answering node has it.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LinkCertificate {
    /// Name of the link.
    link: String,
    /// `cacertfile`, `certfile` or `keyfile`.
    field: String,
    /// Where it is on the nodes.
    path: String,
    /// Its text; absent when this node cannot read it or it is no PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_pem: Option<String>,
}

/// Everything that a backup holds, but for retained messages.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Backup {
    /// Format: 1.
    version: u32,
    /// The cluster that it is of.
    cluster: String,
    /// What PUT `/cluster` set.
    description: String,
    /// Links as they are created, with their secrets, and `paused`.
    links: Vec<Value>,
    /// What links name by path. Certificates that were given as text are in `links`.
    certificates: Vec<LinkCertificate>,
    /// Users, bans, API keys and access rules.
    records: Vec<BackupRecord>,
}

/// Records to bring back. Links are brought back by creating them.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Restore {
    /// Format: 1.
    version: u32,
    /// At most 500. Those that exist are replaced; logins of replaced users end.
    #[serde(default)]
    records: Vec<BackupRecord>,
    /// At most 500. Those of the same topics are replaced.
    #[serde(default)]
    retained: Vec<BackupMessage>,
}

pub(super) fn endpoints(table: &mut Table) {
    table.post(
        "/backup/export",
        op(
            "backup",
            "Gives links with their secrets, users and API keys with hashed ones, and access rules. \
             Users only, no keys.",
        )
        .json::<Backup>(200)
        .fails(&[503]),
        export,
    );
    table.post(
        "/backup/retained",
        op("backup", "Gives retained messages, a part at a time. Users only, no keys.")
            .body::<MessagesRequest>()
            .json::<MessagesPage>(200),
        backup_messages::export,
    );
    table.post(
        "/backup/import",
        op(
            "backup",
            "Brings users, API keys, access rules and retained messages back. Users only, no keys.",
        )
        .body::<Restore>()
        .empty(204)
        .fails(&[409, 503]),
        import,
    );
}

async fn export(shared: web::Data<Shared>) -> ApiResult<HttpResponse> {
    shared.node.barrier().await?;
    let (links, records) = shared.node.get(|state| {
        let links = state.links().list().map(|link| stored_link(link));
        (links.collect::<ApiResult<Vec<_>>>(), stored_records(state))
    });
    let links = links?;
    let named: Vec<_> = links.iter().flat_map(named_files).collect();
    // Disks may be slow; workers are few.
    let own = shared.config.own_secrets.clone();
    let certificates = web::block(move || read_all(named, &own)).await;
    let certificates = certificates.map_err(|error| ApiError::internal(error.to_string()))?;
    let cluster = shared.node.cluster_name().to_string();
    let description = nodes::description(&shared);
    let backup = Backup { version: VERSION, cluster, description, links, certificates, records };
    Ok(HttpResponse::Ok().insert_header(("cache-control", "no-store")).json(backup))
}

fn stored_link(link: &spanmq_state::Link) -> ApiResult<Value> {
    let broken = |_| ApiError::internal(format!("The stored link {} cannot be read", link.name));
    let mut config: Value = serde_json::from_str(link.config.reveal()).map_err(broken)?;
    config["enable"] = json!(link.enable);
    config["paused"] = json!(link.paused);
    Ok(config)
}

fn stored_records(state: &State) -> Vec<BackupRecord> {
    let of_kind = |kind: AccessKind, name: &str| match kind {
        AccessKind::User if name.starts_with(MQTT) || name.starts_with(DASHBOARD) => Some("user"),
        AccessKind::User => [Site::RECORD_PREFIX, Ban::RECORD_PREFIX]
            .iter()
            .any(|it| name.starts_with(it))
            .then_some("user"),
        AccessKind::ApiKey => Some("api_key"),
        AccessKind::Acl => Some("acl"),
    };
    let rows = state.access().iter().filter_map(|((kind, name), record)| {
        Some(BackupRecord {
            kind: of_kind(*kind, name)?.to_owned(),
            name: name.to_string(),
            secret_record: record.record.reveal().to_owned(),
        })
    });
    rows.collect()
}

/// The files of a link that are named by path.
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

/// Only what is PEM, and no key of the node's `own`: whoever may make a link can name any file.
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
        let message = format!("version: {version} is not known; this node reads {VERSION}");
        return Err(ApiError::bad_request(message));
    }
    for (field, count) in [("records", records.len()), ("retained", retained.len())] {
        if count > RECORDS_MAX {
            let message = format!("{field}: {count} are too many; send {RECORDS_MAX} at a time");
            return Err(ApiError::bad_request(message));
        }
    }
    let mut commands = Vec::with_capacity(records.len() + retained.len());
    let mut users = Vec::new();
    for (index, record) in records.into_iter().enumerate() {
        let kind = understood(&record).ok_or_else(|| {
            ApiError::bad_request(format!("records[{index}]: this is no user, API key or rule"))
        })?;
        users.extend(record.name.strip_prefix(DASHBOARD).map(str::to_owned));
        commands.push(Command::Access(AccessCommand::Put {
            kind,
            name: record.name.into(),
            record: SecretText::new(record.secret_record),
            create_only: false,
            expected: None,
        }));
    }
    commands.extend(backup_messages::commands(retained)?);
    let applied = shared.node.propose(commands).await?;
    let failed =
        |reply: &Reply| matches!(reply, Reply::Access(r) if !matches!(r, AccessReply::Done { .. }));
    if applied.replies.iter().any(failed) {
        return Err(ApiError::internal("The change was answered in an unknown way"));
    }
    for user in users {
        login::end_all(&shared, &user).await?;
    }
    backup_messages::all_kept(&applied.replies)?;
    Ok(HttpResponse::NoContent().finish())
}

/// The table of a record that this version can read, under the name that its text says.
fn understood(record: &BackupRecord) -> Option<AccessKind> {
    let text = &record.secret_record;
    let (kind, same) = match record.kind.as_str() {
        "acl" => {
            let rules = ClusterRules::from_record(text)?;
            Acl::parse(ClusterRules::FILE, &rules).ok()?;
            (AccessKind::Acl, record.name == ClusterRules::NAME)
        }
        "api_key" => (AccessKind::ApiKey, StoredKey::from_record(text)?.key.key == record.name),
        "user" if record.name.starts_with(Site::RECORD_PREFIX) => {
            let name = record.name.strip_prefix(Site::RECORD_PREFIX)?;
            (AccessKind::User, Site::from_record(text)?.name == name)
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
    use super::*;

    #[test]
    fn only_users_and_keys_under_their_own_names_come_back() {
        let user = User {
            user_id: "u".into(),
            password: spanmq_access::HashScheme::Plain.decoy(),
            is_superuser: true,
            namespace: None,
        };
        let record = |kind: &str, name: &str, text: &str| BackupRecord {
            kind: kind.into(),
            name: name.into(),
            secret_record: text.into(),
        };
        let text = user.to_record();
        assert_eq!(understood(&record("user", "mqtt/u", &text)), Some(AccessKind::User));
        let rules = ClusterRules::to_record("{allow, all}.");
        assert_eq!(understood(&record("acl", "rules", &rules)), Some(AccessKind::Acl));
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
            assert_eq!(understood(&bad), None, "{bad:?}");
        }
    }
}
