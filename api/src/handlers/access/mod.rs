//! Web UI users and their logins, API keys, MQTT users, access rules and backups.

mod backup;
mod backup_body;
mod backup_messages;
mod backup_revocations;
mod backup_sessions;
mod check;
mod cold_start;
mod first;
mod import_users;
mod keys;
pub(crate) mod login;
mod mqtt_users;
mod oidc;
mod rule_sets;
mod rules;
mod setup;
mod users;

pub use first::{BootstrapError, FirstAdmin, bootstrap_admin};
pub(crate) use oidc::Oidc;

use spanmq_access::Role;
use spanmq_api_model::RoleName;
use spanmq_state::command::{AccessCommand, AccessReply};
use spanmq_state::{AccessKind, Applied, Command, Reply, Revision, State, Subject, markers};

use crate::error::{ApiError, ApiResult};
use crate::ports::Node;
use crate::records::{RECORDS_MAX, put_command};
use crate::revisions::{Seen, collided};
use crate::table::Table;

pub(crate) fn endpoints(table: &mut Table) {
    login::endpoints(table);
    oidc::endpoints(table);
    users::endpoints(table);
    keys::endpoints(table);
    mqtt_users::endpoints(table);
    import_users::endpoints(table);
    cold_start::endpoints(table);
    rule_sets::endpoints(table);
    check::endpoints(table);
    rules::endpoints(table);
    setup::endpoints(table);
    backup::endpoints(table);
}

/// Adds or replaces an access record. With `expected`, it fails unless the stored record still has
/// that revision. Returns the new revision.
async fn put(
    node: &dyn Node,
    kind: AccessKind,
    name: String,
    record: String,
    expected: Option<Revision>,
) -> ApiResult<Revision> {
    propose(node, put_command(kind, name, record, false, expected)).await
}

/// Adds a record, and fails if it already exists.
async fn create(
    node: &dyn Node,
    kind: AccessKind,
    name: String,
    record: String,
) -> ApiResult<Revision> {
    propose(node, put_command(kind, name, record, true, None)).await
}

/// Deletes a record, and leaves a marker that keeps a restore from bringing it back.
pub(crate) async fn revoke(node: &dyn Node, kind: AccessKind, name: &str) -> ApiResult<()> {
    revoke_seen(node, Seen::default(), ("record", kind, name)).await
}

/// Like [`revoke`], unless the record has changed since it was seen. `what` names it in errors.
pub(crate) async fn revoke_seen(
    node: &dyn Node,
    seen: Seen,
    (what, kind, name): (&str, AccessKind, &str),
) -> ApiResult<()> {
    let subject = (what, Subject::Record(kind, name.into()));
    result_of(seen.commit(node, subject, markers::delete(kind, name)).await?).map(drop)
}

/// Returns the revision of the change.
pub(crate) async fn propose(node: &dyn Node, command: AccessCommand) -> ApiResult<Revision> {
    result_of(node.propose(vec![Command::Access(command)]).await?)
}

/// The result of the first command.
fn result_of(applied: Applied) -> ApiResult<Revision> {
    match applied.replies.into_iter().next() {
        Some(Reply::Access(AccessReply::Done { revision })) => Ok(revision),
        Some(Reply::Access(AccessReply::AlreadyExists)) => {
            Err(ApiError::new(409, "ALREADY_EXISTS", "It already exists; update it instead"))
        }
        Some(Reply::Access(AccessReply::NotFound)) => Err(ApiError::not_found("Not found")),
        Some(Reply::Access(AccessReply::Conflict { .. })) => Err(collided()),
        _ => Err(ApiError::internal("Unexpected reply from the replicated state")),
    }
}

/// Checks that `new` more records fit.
fn check_room(state: &State, new: usize) -> ApiResult<()> {
    if new > 0 && state.access().iter().len() + new > RECORDS_MAX {
        return Err(ApiError::bad_request(format!(
            "The cluster holds at most {RECORDS_MAX} users, rule sets and bans; delete some"
        )));
    }
    Ok(())
}

/// Runs CPU-heavy work off the HTTP workers.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> ApiResult<T> + Send + 'static,
) -> ApiResult<T> {
    actix_web::web::block(work).await.map_err(|error| ApiError::internal(error.to_string()))?
}

fn role_name(role: Role) -> RoleName {
    match role {
        Role::Administrator => RoleName::Administrator,
        Role::Viewer => RoleName::Viewer,
        Role::Publisher => RoleName::Publisher,
    }
}

fn role(name: RoleName) -> Role {
    match name {
        RoleName::Administrator => Role::Administrator,
        RoleName::Viewer => Role::Viewer,
        RoleName::Publisher => Role::Publisher,
    }
}

/// URL-safe Base64 of `bytes` random bytes.
fn random_text(bytes: usize) -> String {
    use base64::Engine as _;
    let random: Vec<u8> = (0..bytes).map(|_| rand::random()).collect();
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(random)
}
