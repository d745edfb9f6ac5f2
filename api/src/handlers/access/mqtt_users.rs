//! MQTT users of the built-in database, under EMQX's path. These users are replicated. Users from
//! the bootstrap file are not managed here.

use actix_web::{HttpResponse, web};
use spanmq_access::User;
use spanmq_api_model::{
    ChangeMqttUser, ExactQuery, MqttUser, MqttUsersQuery, NewMqttUser, Page, PageQuery,
};
use spanmq_state::{AccessKind, AccessRecord, Revision, State};

use crate::body::Body;
use crate::copies;
use crate::error::{ApiError, ApiResult};
use crate::paging::Paging;
use crate::records::{mqtt_name, mqtt_user_count, mqtt_users};
use crate::revisions::{Seen, etag, retried, tagged};
use crate::shared::Shared;
use crate::table::{Table, op};

pub(super) const ID: &str = "password_based:built_in_database";
const USERS: &str = "/authentication/{id}/users";
const USER: &str = "/authentication/{id}/users/{user_id}";
pub(super) const USER_ID_BYTES_MAX: usize = 1_024;

pub(super) fn endpoints(table: &mut Table) {
    table.get(
        USERS,
        op("mqtt users", "Lists MQTT users, sorted by ID.")
            .query::<MqttUsersQuery>()
            .query::<PageQuery>()
            .page::<MqttUser>()
            .fails(&[400, 404]),
        list,
    );
    table.post(
        USERS,
        op("mqtt users", "Adds an MQTT user.")
            .query::<ExactQuery>()
            .body::<NewMqttUser>()
            .json::<MqttUser>(201)
            .fails(&[404, 409, 503]),
        add,
    );
    table.get(
        USER,
        op("mqtt users", "Shows an MQTT user.").json::<MqttUser>(200).fails(&[404]),
        one,
    );
    table.put(
        USER,
        op("mqtt users", "Changes an MQTT user.")
            .conditional()
            .body::<ChangeMqttUser>()
            .json::<MqttUser>(200)
            .fails(&[404, 409, 503]),
        change,
    );
    table.delete(
        USER,
        op("mqtt users", "Removes an MQTT user and ends its connections.")
            .conditional()
            .empty(204)
            .fails(&[404, 409, 503]),
        remove,
    );
}

pub(super) fn check_id(id: &str) -> ApiResult<()> {
    match id {
        ID => Ok(()),
        _ => Err(ApiError::not_found(format!("Authenticator not found: {id}; use {ID}"))),
    }
}

fn view(user: &User, revision: Revision, copied_from: Option<String>) -> MqttUser {
    MqttUser {
        user_id: user.user_id.clone(),
        is_superuser: user.is_superuser,
        copied_from,
        revision,
    }
}

fn check_is_local(shared: &Shared, user_id: &str) -> ApiResult<()> {
    let (name, what) = (mqtt_name(user_id), format!("User {user_id:?}"));
    shared.node.get(|state| copies::check_is_local(state, &name, &what))
}

/// Fails after a change that a user file keeps from taking effect. The change itself is made, so that the
/// former login does not return when the name leaves the file.
fn check_took_effect(shared: &Shared, user_id: &str, change: &str) -> ApiResult<()> {
    if !shared.node.has_file_user(user_id) {
        return Ok(());
    }
    let message = format!(
        "The cluster's user {user_id:?} is {change}, but that name still logs in by a user file of {}. \
         Edit the file of each node, and reload them.",
        shared.node.name()
    );
    Err(ApiError::new(409, "CONFLICT", message))
}

fn get(shared: &Shared, user_id: &str) -> ApiResult<(User, Revision)> {
    let found = shared.node.get(|state| {
        let record = state.access().get(AccessKind::User, &mqtt_name(user_id))?;
        Some((User::from_record(record.record.reveal()).ok()?, record.revision))
    });
    let hint = match shared.node.has_file_user(user_id) {
        true => ". That name logs in by a user file: edit the file of each node, and reload them.",
        false => "",
    };
    found.ok_or_else(|| ApiError::not_found(format!("User not found: {user_id}{hint}")))
}

async fn list(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    query: web::Query<MqttUsersQuery>,
    paging: web::Query<PageQuery>,
) -> ApiResult<HttpResponse> {
    check_id(&id)?;
    let (paging, state) = (Paging::of(&paging)?, shared.node.get(State::clone));
    let list = move || {
        let part = query.like_user_id.as_deref().unwrap_or_default();
        // Only the users on the page are decoded.
        let read = |it: &AccessRecord| {
            let user = User::from_record(it.record.reveal()).ok()?;
            Some(view(&user, it.revision, copies::source_of(state.access(), it)))
        };
        let rows = mqtt_users(&state, paging.cursor.as_deref()).filter(|(id, record)| {
            let has_flag = |flag| User::is_superuser_in(record.record.reveal()) == Some(flag);
            id.contains(part) && query.is_superuser.is_none_or(has_flag)
        });
        let is_unfiltered = part.is_empty() && query.is_superuser.is_none();
        let total = mqtt_user_count(&state).filter(|_| is_unfiltered);
        let Page { data, mut meta } = paging.with_total(rows, total, |_| Vec::new());
        // If there is a next page, use the last user ID, without encoding, as its cursor.
        meta.cursor = meta.cursor.and(data.last().map(|(id, _)| (*id).to_owned()));
        Page { data: data.into_iter().filter_map(|(_, record)| read(record)).collect(), meta }
    };
    Ok(HttpResponse::Ok()
        .json(web::block(list).await.map_err(|_| ApiError::internal("The users cannot be read"))?))
}

async fn add(
    shared: web::Data<Shared>,
    id: web::Path<String>,
    exact: web::Query<ExactQuery>,
    body: Body<NewMqttUser>,
) -> ApiResult<HttpResponse> {
    check_id(&id)?;
    let NewMqttUser { user_id, password, is_superuser } = body.0;
    if user_id.is_empty() || user_id.len() > USER_ID_BYTES_MAX {
        return Err(ApiError::bad_request("user_id: use 1 to 1024 bytes"));
    }
    crate::padding::check("user_id", &user_id, *exact)?;
    check_password(password.reveal())?;
    check_is_local(&shared, &user_id)?;
    let password = shared.passwords.hash_for_mqtt(password.reveal()).await?;
    let user = User { user_id, password, is_superuser, namespace: None };
    let name = mqtt_name(&user.user_id);
    let revision = super::create(&*shared.node, AccessKind::User, name, user.to_record()).await?;
    Ok(HttpResponse::Created().insert_header(etag(revision)).json(view(&user, revision, None)))
}

/// Validates an MQTT user's password by length only. Its strength is not checked, because devices
/// often have fixed passwords.
pub(super) fn check_password(password: &str) -> ApiResult<()> {
    match password.len() {
        1..=1_024 => Ok(()),
        _ => Err(ApiError::bad_request("password: use 1 to 1024 bytes")),
    }
}

async fn one(
    shared: web::Data<Shared>,
    path: web::Path<(String, String)>,
) -> ApiResult<HttpResponse> {
    check_id(&path.0)?;
    let source = shared.node.get(|state| copies::source_by_name(state, &mqtt_name(&path.1)));
    let (user, revision) = get(&shared, &path.1)?;
    Ok(tagged(revision, view(&user, revision, source)))
}

async fn change(
    shared: web::Data<Shared>,
    path: web::Path<(String, String)>,
    seen: Seen,
    Body(change): Body<ChangeMqttUser>,
) -> ApiResult<HttpResponse> {
    check_id(&path.0)?;
    get(&shared, &path.1)?;
    let mut hash = None;
    if let Some(password) = &change.password {
        check_password(password.reveal())?;
        hash = Some(shared.passwords.hash_for_mqtt(password.reveal()).await?);
    }
    let attempt = async || {
        let (mut user, revision) = get(&shared, &path.1)?;
        check_is_local(&shared, &path.1)?;
        seen.check("user", revision)?;
        user.password = hash.clone().unwrap_or(user.password);
        user.is_superuser = change.is_superuser.unwrap_or(user.is_superuser);
        let (name, record) = (mqtt_name(&user.user_id), user.to_record());
        let new = super::put(&*shared.node, AccessKind::User, name, record, Some(revision)).await?;
        check_took_effect(&shared, &path.1, "changed")?;
        Ok(tagged(new, view(&user, new, None)))
    };
    retried(&*shared.node, attempt).await
}

async fn remove(
    shared: web::Data<Shared>,
    path: web::Path<(String, String)>,
    seen: Seen,
) -> ApiResult<HttpResponse> {
    check_id(&path.0)?;
    get(&shared, &path.1)?;
    check_is_local(&shared, &path.1)?;
    let name = mqtt_name(&path.1);
    super::revoke_seen(&*shared.node, seen, ("user", AccessKind::User, &name)).await?;
    check_took_effect(&shared, &path.1, "removed")?;
    Ok(HttpResponse::NoContent().finish())
}
