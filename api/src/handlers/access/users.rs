//! `/users`: the users that can log in to the web UI and the API with a password.

use actix_web::{HttpRequest, HttpResponse, web};
use spanmq_access::Role;
use spanmq_api_model::{ChangePassword, ChangeUser, NewUser, ResetPassword, RoleName, UserView};
use spanmq_state::{AccessKind, Revision};

use super::{login, role, role_name};
use crate::body::Body;
use crate::error::{ApiError, ApiResult};
use crate::logins::Caller;
use crate::records::{DashboardUser, dashboard_name};
use crate::revisions::{Seen, retried, tagged};
use crate::shared::Shared;
use crate::table::{Table, op};

/// Maximum number of web UI users.
const USERS_MAX: usize = 1_000;
const PASSWORD_CHARS_MIN: usize = 8;
const PASSWORD_BYTES_MAX: usize = 1_024;

pub(super) fn endpoints(table: &mut Table) {
    table.get("/users", op("access", "Lists the users of the web UI.").list::<UserView>(200), list);
    table.post(
        "/users",
        op("access", "Adds a user of the web UI.")
            .body::<NewUser>()
            .json::<UserView>(200)
            .fails(&[409, 503]),
        add,
    );
    table.get(
        "/users/{username}",
        op("access", "Shows a user of the web UI.").json::<UserView>(200).fails(&[404]),
        one,
    );
    table.put(
        "/users/{username}",
        op("access", "Changes the role or description of a user.")
            .conditional()
            .body::<ChangeUser>()
            .json::<UserView>(200)
            .fails(&[404, 409, 503]),
        change,
    );
    table.delete(
        "/users/{username}",
        op("access", "Removes a user and ends its logins.")
            .conditional()
            .empty(204)
            .fails(&[400, 404, 503]),
        remove,
    );
    table.post(
        "/users/{username}/change_pwd",
        op("access", "Sets a new password and ends all logins of the user.")
            .conditional()
            .body::<ChangePassword>()
            .empty(204)
            .fails(&[404, 409, 429, 503]),
        change_password,
    );
    table.post(
        "/users/{username}/reset_pwd",
        op("access", "Sets the password of another user and ends all of its logins.")
            .conditional()
            .body::<ResetPassword>()
            .empty(204)
            .fails(&[404, 409, 429, 503]),
        reset_password,
    );
}

async fn list(shared: web::Data<Shared>) -> HttpResponse {
    let users = all(&shared).into_iter().filter_map(|it| get(&shared, &it.username).ok());
    HttpResponse::Ok().json(Vec::from_iter(users.map(|(user, revision)| view(&user, revision))))
}

async fn one(shared: web::Data<Shared>, username: web::Path<String>) -> ApiResult<HttpResponse> {
    let (user, revision) = get(&shared, &username)?;
    Ok(tagged(revision, view(&user, revision)))
}

fn all(shared: &Shared) -> Vec<DashboardUser> {
    shared.node.get(DashboardUser::all)
}

fn view(user: &DashboardUser, revision: Revision) -> UserView {
    UserView {
        username: user.username.clone(),
        role: role_name(user.role),
        description: user.description.clone(),
        revision,
    }
}

fn get(shared: &Shared, username: &str) -> ApiResult<(DashboardUser, Revision)> {
    let found = shared.node.get(|state| DashboardUser::find(state, username));
    found.ok_or_else(|| ApiError::not_found(format!("User not found: {username}")))
}

async fn add(shared: web::Data<Shared>, body: Body<NewUser>) -> ApiResult<HttpResponse> {
    let NewUser { username, password, role, description } = body.0;
    check_name(&username)?;
    check_role(role)?;
    check_password("password", password.reveal())?;
    if all(&shared).len() >= USERS_MAX {
        return Err(ApiError::bad_request(format!("There are {USERS_MAX} users already")));
    }
    let user = DashboardUser {
        password: shared.passwords.hash(password.reveal()).await?,
        username,
        role: super::role(role),
        description,
        generated: false,
        initial: false,
    };
    let name = dashboard_name(&user.username);
    let revision = super::create(&*shared.node, AccessKind::User, name, user.to_record()).await?;
    Ok(tagged(revision, view(&user, revision)))
}

fn check_name(name: &str) -> ApiResult<()> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    if !name.is_empty() && name.len() <= 64 && name.chars().all(plain) {
        return Ok(());
    }
    Err(ApiError::bad_request("username: use 1 to 64 letters, digits, '.', '_', '-', '@'"))
}

fn check_role(role: RoleName) -> ApiResult<()> {
    match role {
        RoleName::Publisher => Err(ApiError::bad_request(
            "role: users are administrator or viewer; publisher is for keys",
        )),
        _ => Ok(()),
    }
}

pub(super) fn check_password(field: &str, password: &str) -> ApiResult<()> {
    if password.chars().count() < PASSWORD_CHARS_MIN || password.len() > PASSWORD_BYTES_MAX {
        let message = format!(
            "{field}: use at least {PASSWORD_CHARS_MIN} characters, at most {PASSWORD_BYTES_MAX} bytes"
        );
        return Err(ApiError::bad_request(message));
    }
    Ok(())
}

async fn change(
    shared: web::Data<Shared>,
    username: web::Path<String>,
    seen: Seen,
    body: Body<ChangeUser>,
) -> ApiResult<HttpResponse> {
    let attempt = async || {
        let (mut user, revision) = get(&shared, &username)?;
        seen.check("user", revision)?;
        if let Some(new) = body.0.role {
            check_role(new)?;
            if role(new) != Role::Administrator {
                check_not_last_admin(&shared, &user)?;
            }
            user.role = role(new);
        }
        user.description = body.0.description.clone().unwrap_or(user.description);
        let new = store(&shared, &user, revision).await?;
        Ok(tagged(new, view(&user, new)))
    };
    retried(&*shared.node, attempt).await
}

async fn store(shared: &Shared, user: &DashboardUser, revision: Revision) -> ApiResult<Revision> {
    let name = dashboard_name(&user.username);
    super::put(&*shared.node, AccessKind::User, name, user.to_record(), Some(revision)).await
}

/// Fails if `user` is the last administrator, because the cluster could not be managed without one.
fn check_not_last_admin(shared: &Shared, user: &DashboardUser) -> ApiResult<()> {
    let other = |other: &DashboardUser| {
        other.role == Role::Administrator && other.username != user.username
    };
    if user.role != Role::Administrator || all(shared).iter().any(other) {
        return Ok(());
    }
    Err(ApiError::bad_request("This is the last administrator; create another one first"))
}

async fn remove(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    username: web::Path<String>,
    seen: Seen,
) -> ApiResult<HttpResponse> {
    let (user, _) = get(&shared, &username)?;
    if user.username == caller.name {
        return Err(ApiError::bad_request("Users cannot remove themselves"));
    }
    check_not_last_admin(&shared, &user)?;
    let name = dashboard_name(&user.username);
    super::revoke_seen(&*shared.node, seen, ("user", AccessKind::User, &name)).await?;
    login::end_all(&shared, &user.username).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Users can change only their own password, and must give the current one.
async fn change_password(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    request: HttpRequest,
    username: web::Path<String>,
    seen: Seen,
    body: Body<ChangePassword>,
) -> ApiResult<HttpResponse> {
    let (mut user, revision) = get(&shared, &username)?;
    if user.username != caller.name {
        return Err(ApiError::new(
            403,
            "UNAUTHORIZED_ROLE",
            "Users can change only their own password; an administrator can reset that of another",
        ));
    }
    seen.check("user", revision)?;
    let ChangePassword { old_pwd, new_pwd } = body.0;
    check_password("new_pwd", new_pwd.reveal())?;
    let (from, hash) = (login::address(&request), Some(user.password.clone()));
    if !shared.passwords.check(&username, from, hash, old_pwd.reveal()).await? {
        return Err(ApiError::new(400, "BAD_USERNAME_OR_PWD", "old_pwd: wrong password"));
    }
    (user.generated, user.initial) = (false, false);
    user.password = shared.passwords.hash(new_pwd.reveal()).await?;
    store(&shared, &user, revision).await?;
    login::end_all(&shared, &user.username).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Not for the caller's own password: a token alone must not be enough to replace that.
async fn reset_password(
    shared: web::Data<Shared>,
    caller: web::ReqData<Caller>,
    username: web::Path<String>,
    seen: Seen,
    Body(ResetPassword { new_pwd }): Body<ResetPassword>,
) -> ApiResult<HttpResponse> {
    let (mut user, revision) = get(&shared, &username)?;
    if user.username == caller.name {
        let message = "Users cannot reset their own password; change it with the current one";
        return Err(ApiError::bad_request(message));
    }
    seen.check("user", revision)?;
    check_password("new_pwd", new_pwd.reveal())?;
    // The administrator knows this password, so the web UI asks the user to replace it.
    (user.generated, user.initial) = (true, false);
    user.password = shared.passwords.hash(new_pwd.reveal()).await?;
    store(&shared, &user, revision).await?;
    login::end_all(&shared, &user.username).await?;
    Ok(HttpResponse::NoContent().finish())
}
