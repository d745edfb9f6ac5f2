//! `/authentication/{id}/import_users`: adds or replaces many MQTT users in one request, or tells
//! what that would do. Both read the file in the same way, so a preview has the import's errors.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use actix_web::http::header::CONTENT_TYPE;
use actix_web::{FromRequest as _, HttpMessage as _, HttpRequest, HttpResponse, web};
use serde_json::{Value, json};
use spanmq_access::{ImportError, ImportKind, User, UserEntry, read_users, user_file_warning};
use spanmq_api_model::{
    ExactQuery, ImportPortion, ImportPreview, ImportUsersQuery, ImportedUsers, UserToImport,
};
use spanmq_state::command::AccessReply;
use spanmq_state::{AccessKind, Command, Reply, Revision, State};

use super::mqtt_users::{USER_ID_BYTES_MAX, check_id, check_password};
use super::{blocking, check_room};
use crate::audit::AuditBody;
use crate::body::{self, Body};
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, ask_all};
use crate::records::{mqtt_name, put_command};
use crate::revisions::Seen;
use crate::shared::Shared;
use crate::table::{Table, op};
use crate::{copies, padding};

/// Maximum number of plain passwords in a request. With argon2id, each takes about 20 ms.
const PASSWORDS_MAX: usize = 1_000;
/// The number of plain passwords that a preview recommends for one request, which then ends before
/// the usual timeouts of proxies.
const PASSWORDS_PER_PORTION: usize = 250;
/// Maximum number of errors that a preview lists; the rest are only counted.
const ERRORS_MAX: usize = 100;
/// Maximum size of each of the two lists of names in an audit record.
const AUDITED_NAMES_BYTES_MAX: usize = 7_500;

pub(super) fn endpoints(table: &mut Table) {
    let summary = "Adds or replaces MQTT users, and skips those that are copied from another cluster. \
                   In place of JSON, the body may be multipart/form-data \
                   with a CSV or JSON file in the field `filename`.";
    table.post(
        "/authentication/{id}/import_users",
        op("mqtt users", summary)
            .query::<ImportUsersQuery>()
            .query::<ImportPortion>()
            .query::<ExactQuery>()
            .conditional()
            .body_list::<UserToImport>()
            .json::<ImportedUsers>(200)
            .fails(&[404, 503]),
        import,
    );
    // A route of its own, because an older node would ignore a parameter and import the users.
    table.post(
        "/authentication/{id}/import_users/preview",
        op("mqtt users", "Lists the errors and effects of an import, and changes nothing.")
            .query::<ImportUsersQuery>()
            .query::<ExactQuery>()
            .body_list::<UserToImport>()
            .json::<ImportPreview>(200)
            .fails(&[404, 503]),
        preview,
    );
}

/// The content of a request: its valid users, and a sentence for each error.
struct Upload {
    kind: ImportKind,
    entries: Vec<UserEntry>,
    errors: Vec<String>,
    warning: Option<String>,
}

async fn import(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    (query, exact): (web::Query<ImportUsersQuery>, web::Query<ExactQuery>),
    (portion, seen): (web::Query<ImportPortion>, Seen),
    request: HttpRequest,
    payload: web::Payload,
) -> ApiResult<HttpResponse> {
    let Upload { entries, errors, warning, .. } =
        upload(&shared, &id, (&query, *exact), &request, payload).await?;
    if let Some(warning) = warning {
        tracing::warn!(warning, "a file of users to import is probably mistaken");
    }
    if let Some(first) = errors.first() {
        return Err(ApiError::bad_request(format!("Nothing was imported: {first}")));
    }
    let (skip, limit) = (portion.skip.unwrap_or(0), portion.limit.unwrap_or(usize::MAX));
    let mut users = hashed(&shared, entries.into_iter().skip(skip).take(limit).collect()).await?;
    let total = users.len();
    if seen.0.is_some() {
        // The preview may have come from a node that is ahead of this one.
        shared.node.barrier().await?;
    }
    let state = shared.node.get(State::clone);
    if seen.0.is_some_and(|seen| seen != revision_of_portion(&state, &users)) {
        return Err(changed_since_preview("Nothing of this portion was imported"));
    }
    users.retain(|user| !is_copy(&state, user));
    let replaced = users.iter().filter(|user| exists(&state, user)).count();
    check_room(&state, users.len() - replaced)?;
    let (success, skipped) = (users.len(), total - users.len());
    let result = ImportedUsers { total, success, replaced, skipped, failed: 0 };
    // Before the commit, because one that fails without a quorum may still take effect.
    request.extensions_mut().insert(audit_body(&users, &result));
    if !users.is_empty() {
        store(&shared, &users, seen.0.map(|_| &state)).await?;
    }
    Ok(HttpResponse::Ok().json(result))
}

/// With `over`, a user is stored only if its record is still as in that state.
async fn store(shared: &Shared, users: &[User], over: Option<&State>) -> ApiResult<()> {
    let put = |user: &User| {
        let expected = over.and_then(|state| revision_of(state, user));
        let (name, is_new) = (mqtt_name(&user.user_id), over.is_some() && expected.is_none());
        Command::Access(put_command(AccessKind::User, name, user.to_record(), is_new, expected))
    };
    let replies = shared.node.propose(users.iter().map(put).collect()).await?.replies;
    ask_all(&*shared.node, &Question::CatchUp).await;
    match replies.iter().all(|it| matches!(it, Reply::Access(AccessReply::Done { .. }))) {
        true => Ok(()),
        false => Err(changed_since_preview("Only the others of this portion were imported")),
    }
}

fn changed_since_preview(result: &str) -> ApiError {
    let message = format!(
        "A user of this file was changed, added or deleted after the preview. {result}. Preview the \
         file again."
    );
    ApiError::new(412, "PRECONDITION_FAILED", message)
}

/// A number that changes when one of `users` is changed, added or deleted.
fn revision_of_portion<'a>(state: &State, users: impl IntoIterator<Item = &'a User>) -> Revision {
    let mut hasher = DefaultHasher::new();
    for user in users {
        revision_of(state, user).hash(&mut hasher);
    }
    // JavaScript's numbers have 53 bits.
    hasher.finish() >> 11
}

async fn preview(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    (query, exact): (web::Query<ImportUsersQuery>, web::Query<ExactQuery>),
    request: HttpRequest,
    payload: web::Payload,
) -> ApiResult<HttpResponse> {
    let Upload { kind, entries, mut errors, warning } =
        upload(&shared, &id, (&query, *exact), &request, payload).await?;
    let state = shared.node.get(State::clone);
    let local = entries.iter().map(|entry| &entry.user).filter(|user| !is_copy(&state, user));
    let users = Vec::from_iter(local);
    let replaced = users.iter().filter(|user| exists(&state, user)).count();
    let added = users.len() - replaced;
    errors.extend(check_room(&state, added).err().map(|error| error.message));
    let in_files = users.iter().filter(|user| shared.node.has_file_user(&user.user_id)).count();
    let shadowed = (in_files > 0).then(|| {
        format!(
            "{in_files} of these names log in by a user file, until you remove them from the file \
             of each node"
        )
    });
    let (failed, is_plain) = (errors.len(), kind == ImportKind::Plain);
    errors.truncate(ERRORS_MAX);
    let portion = if is_plain { PASSWORDS_PER_PORTION } else { entries.len().max(1) };
    let revision = |part: &[UserEntry]| revision_of_portion(&state, part.iter().map(|it| &it.user));
    Ok(HttpResponse::Ok().json(ImportPreview {
        kind: if is_plain { "plain" } else { "hash" }.to_owned(),
        total: entries.len(),
        added,
        replaced,
        skipped: entries.len() - users.len(),
        superusers: users.iter().filter(|user| user.is_superuser).count(),
        failed,
        errors,
        warnings: warning.into_iter().chain(shadowed).collect(),
        portion,
        revisions: entries.chunks(portion).map(revision).collect(),
    }))
}

fn is_copy(state: &State, user: &User) -> bool {
    copies::source_by_name(state, &mqtt_name(&user.user_id)).is_some()
}

fn revision_of(state: &State, user: &User) -> Option<Revision> {
    state.access().get(AccessKind::User, &mqtt_name(&user.user_id)).map(|record| record.revision)
}

fn exists(state: &State, user: &User) -> bool {
    revision_of(state, user).is_some()
}

/// The counts of an import, and as many names as fit. Superusers have a list of their own, so that
/// the other names cannot hide them.
fn audit_body(users: &[User], result: &ImportedUsers) -> AuditBody {
    let names = |is_superuser: bool| {
        let mut bytes = 0;
        let chosen = users.iter().filter(|user| user.is_superuser == is_superuser);
        Vec::from_iter(chosen.map(|user| json!(user.user_id)).take_while(|name| {
            bytes += name.to_string().len() + 1;
            bytes <= AUDITED_NAMES_BYTES_MAX
        }))
    };
    let (superusers, others) = (names(true), names(false));
    let mut body = json!(result);
    body["superuser_count"] = users.iter().filter(|user| user.is_superuser).count().into();
    body["names_omitted"] = (users.len() - superusers.len() - others.len()).into();
    body["superusers"] = superusers.into();
    body["users"] = others.into();
    AuditBody::of(&body)
}

async fn upload(
    shared: &Shared,
    id: &str,
    (query, exact): (&ImportUsersQuery, ExactQuery),
    request: &HttpRequest,
    payload: web::Payload,
) -> ApiResult<Upload> {
    let text = read(request, payload).await;
    // Viewers read the audit log, and a JSON body has salts.
    request.extensions_mut().remove::<AuditBody>();
    let text = text?;
    check_id(id)?;
    let kind = match query.kind.as_deref() {
        None | Some("hash") => Some(ImportKind::Hash),
        Some("plain") => Some(ImportKind::Plain),
        Some("auto") => None,
        Some(_) => return Err(ApiError::bad_request("type: use hash, plain or auto")),
    };
    let (scheme, state) = (shared.node.import_scheme(), shared.node.get(State::clone));
    blocking(move || {
        let is_guessed = kind.is_none();
        let kind = kind.unwrap_or_else(|| ImportKind::of(&text));
        let (mut entries, mut errors) = (Vec::new(), Vec::new());
        for entry in read_users(&text, kind, &scheme, rand::random) {
            let entry = entry.map_err(|error| describe(&error, is_guessed));
            match entry.and_then(|entry| checked(entry, &state, exact)) {
                Ok(entry) => entries.push(entry),
                Err(error) => errors.push(error),
            }
        }
        Ok(Upload { kind, entries, errors, warning: user_file_warning(&text) })
    })
    .await
}

/// The text of the uploaded file, or of the JSON body.
async fn read(request: &HttpRequest, payload: web::Payload) -> ApiResult<String> {
    let mut payload = payload.into_inner();
    if !request.content_type().eq_ignore_ascii_case("multipart/form-data") {
        let Body(body) = Body::<Value>::from_request(request, &mut payload).await?;
        let text = body.to_string();
        return body::rows::<UserToImport>(body).map(|_| text);
    }
    let form = web::Bytes::from_request(request, &mut payload).await;
    let form = form.map_err(|error| body::too_large_or_broken(&error))?;
    let kind = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let file = only_file(kind.unwrap_or_default(), form).await.ok_or_else(|| {
        ApiError::bad_request("The body is not a complete form with one file; send it as `curl -F filename=@users.csv` does")
    })?;
    let text = spanmq_text::decode(&file)
        .map_err(|error| ApiError::bad_request(format!("filename: {error}")))?;
    body::check_values(request, body::count_values(text.as_bytes()).max(text.lines().count()))?;
    Ok(text)
}

async fn only_file(content_type: &str, form: web::Bytes) -> Option<web::Bytes> {
    let chunks = futures_util::stream::iter([Ok::<_, !>(form)]);
    let mut form = multer::Multipart::new(chunks, multer::parse_boundary(content_type).ok()?);
    let mut files = Vec::new();
    while let Some(field) = form.next_field().await.ok()? {
        if field.file_name().is_some() || field.name() == Some("filename") {
            files.push(field.bytes().await.ok()?);
        }
    }
    files.pop().filter(|_| files.is_empty())
}

/// Hashes the plain passwords one at a time, so that clients can log in meanwhile.
async fn hashed(shared: &Shared, entries: Vec<UserEntry>) -> ApiResult<Vec<User>> {
    let count = entries.iter().filter(|entry| entry.password.is_some()).count();
    if count > PASSWORDS_MAX {
        return Err(ApiError::bad_request(format!(
            "{count} passwords take too long to hash; send {PASSWORDS_MAX} at a time, or send hashes"
        )));
    }
    let mut users = Vec::with_capacity(entries.len());
    for UserEntry { mut user, password, .. } in entries {
        if let Some(password) = password {
            user.password = shared.passwords.hash_for_mqtt(password.expose()).await?;
        }
        users.push(user);
    }
    Ok(users)
}

fn checked(entry: UserEntry, state: &State, exact: ExactQuery) -> Result<UserEntry, String> {
    let place = entry.place;
    if entry.user.user_id.len() > USER_ID_BYTES_MAX {
        return Err(format!("{place}: user_id: use 1 to {USER_ID_BYTES_MAX} bytes"));
    }
    if let Some(problem) = padding::problem(&entry.user.user_id, exact)
        && !exists(state, &entry.user)
    {
        return Err(format!(
            "{place}: {problem}; remove that character, or add this user separately first"
        ));
    }
    if let Some(password) = &entry.password {
        check_password(password.expose()).map_err(|it| format!("{place}: {}", it.message))?;
    }
    Ok(entry)
}

/// With `is_guessed`, the caller has not chosen a type, so there is no advice about it.
fn describe(error: &ImportError, is_guessed: bool) -> String {
    let advice =
        if is_guessed { "" } else { "; use ?type=plain for passwords and ?type=hash for hashes" };
    match error {
        ImportError::MissingColumn { column } => {
            format!("the column {column} is missing in the header line{advice}")
        }
        ImportError::MissingValue { entry, field } => {
            format!("{entry}: {field} is missing or empty{advice}")
        }
        ImportError::BadHash { source, .. } => format!("{error}: {source}"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use spanmq_access::HashScheme;

    use super::*;

    #[test]
    fn audit_record_of_a_large_import_keeps_counts_and_superusers() {
        let user = |number: usize| User {
            user_id: format!("device\u{1}{number}"),
            password: HashScheme::Plain.decoy(),
            is_superuser: number >= 5_000,
            namespace: None,
        };
        let users = Vec::from_iter((0..10_000).map(user));
        let result =
            ImportedUsers { total: 10_000, success: 10_000, replaced: 0, skipped: 0, failed: 0 };
        let body = audit_body(&users, &result).0;
        let listed = |list: &str| body[list].as_array().unwrap().len();
        assert_eq!((&body["total"], &body["superuser_count"]), (&json!(10_000), &json!(5_000)));
        assert_eq!(body["superusers"][0], "device\u{1}5000");
        assert_eq!(body["names_omitted"], 10_000 - listed("users") - listed("superusers"));
    }
}
