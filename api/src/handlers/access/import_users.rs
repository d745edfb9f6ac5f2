//! `/authentication/{id}/import_users`: adds or replaces many MQTT users in one request.

use actix_web::http::header::CONTENT_TYPE;
use actix_web::{FromRequest as _, HttpMessage as _, HttpRequest, HttpResponse, web};
use serde_json::Value;
use spanmq_access::{
    ImportError, ImportKind, User, import_csv, import_json, import_passwords, user_file_warning,
};
use spanmq_api_model::{ImportUsersQuery, ImportedUsers, UserToImport};
use spanmq_state::{AccessKind, Command};

use super::mqtt_users::{USER_ID_BYTES_MAX, check_id, check_password};
use super::{blocking, check_room};
use crate::body::{self, Body};
use crate::copies;
use crate::error::{ApiError, ApiResult};
use crate::question::{Question, ask_all};
use crate::records::{mqtt_name, put_command};
use crate::shared::Shared;
use crate::table::{Table, op};

/// Maximum number of plain passwords in a request. With argon2id, each takes about 20 ms.
const PASSWORDS_MAX: usize = 1_000;

pub(super) fn endpoints(table: &mut Table) {
    let summary = "Adds or replaces MQTT users, and skips those that are copied from another cluster. \
                   In place of JSON, the body may be multipart/form-data \
                   with a CSV or JSON file in the field `filename`.";
    table.post(
        "/authentication/{id}/import_users",
        op("mqtt users", summary)
            .query::<ImportUsersQuery>()
            .body_list::<UserToImport>()
            .json::<ImportedUsers>(200)
            .fails(&[404, 503]),
        import,
    );
}

async fn import(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    query: web::Query<ImportUsersQuery>,
    request: HttpRequest,
    payload: web::Payload,
) -> ApiResult<HttpResponse> {
    let text = read(&request, payload).await?;
    check_id(&id)?;
    let is_json = text.trim_start().starts_with(['[', '{']);
    let mut users = match query.kind.as_deref() {
        None | Some("hash") => with_hashes(&shared, text, is_json).await?,
        Some("plain") => with_passwords(&shared, text, is_json).await?,
        Some(_) => return Err(ApiError::bad_request("type: use hash or plain")),
    };
    let total = users.len();
    users.retain(|user| {
        let name = mqtt_name(&user.user_id);
        shared.node.get(|state| copies::source_by_name(state, &name)).is_none()
    });
    let replaced = shared.node.get(|state| {
        let stored = |user: &User| state.access().get(AccessKind::User, &mqtt_name(&user.user_id));
        let replaced = users.iter().filter_map(stored).count();
        check_room(state, users.len() - replaced).map(|()| replaced)
    })?;
    let put = |user: &User| {
        put_command(AccessKind::User, mqtt_name(&user.user_id), user.to_record(), false, None)
    };
    if !users.is_empty() {
        shared.node.propose(users.iter().map(put).map(Command::Access).collect()).await?;
        ask_all(&*shared.node, &Question::CatchUp).await;
    }
    Ok(HttpResponse::Ok().json(ImportedUsers {
        total,
        success: users.len(),
        replaced,
        skipped: total - users.len(),
        failed: 0,
    }))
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
    if let Some(warning) = user_file_warning(&text) {
        tracing::warn!(warning, "a file of users to import is probably mistaken");
    }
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

async fn with_hashes(shared: &Shared, text: String, is_json: bool) -> ApiResult<Vec<User>> {
    let (scheme, import) =
        (shared.node.import_scheme(), if is_json { import_json } else { import_csv });
    let users =
        blocking(move || import(&text, ImportKind::Hash, &scheme, rand::random).map_err(invalid))
            .await?;
    (1..).zip(&users).try_for_each(|(number, user)| check_user(user).map_err(at(number)))?;
    Ok(users)
}

async fn with_passwords(shared: &Shared, text: String, is_json: bool) -> ApiResult<Vec<User>> {
    let plain = blocking(move || import_passwords(&text, is_json).map_err(invalid)).await?;
    if plain.len() > PASSWORDS_MAX {
        return Err(ApiError::bad_request(format!(
            "{} passwords take too long to hash; send {PASSWORDS_MAX} at a time, or send hashes",
            plain.len()
        )));
    }
    for (number, (user, password)) in (1..).zip(&plain) {
        check_user(user).and(check_password(password.expose())).map_err(at(number))?;
    }
    // Hash one at a time, so that clients can log in meanwhile.
    let mut users = Vec::with_capacity(plain.len());
    for (user, password) in plain {
        let password = shared.passwords.hash_for_mqtt(password.expose()).await?;
        users.push(User { password, ..user });
    }
    Ok(users)
}

fn check_user(user: &User) -> ApiResult<()> {
    match user.user_id.len() {
        ..=USER_ID_BYTES_MAX => Ok(()),
        _ => Err(ApiError::bad_request(format!("user_id: use 1 to {USER_ID_BYTES_MAX} bytes"))),
    }
}

fn at(number: usize) -> impl Fn(ApiError) -> ApiError {
    move |error| {
        ApiError::bad_request(format!("Nothing was imported: user {number}: {}", error.message))
    }
}

fn invalid(error: ImportError) -> ApiError {
    let advice = "use ?type=plain for passwords and ?type=hash for hashes";
    let why = match &error {
        ImportError::MissingColumn { column } => {
            format!("the column {column} is missing; {advice}")
        }
        ImportError::MissingValue { entry, field } => {
            format!("{entry}: {field} is missing or empty; {advice}")
        }
        ImportError::BadHash { source, .. } => format!("{error}: {source}"),
        _ => error.to_string(),
    };
    ApiError::bad_request(format!("Nothing was imported: {why}"))
}
